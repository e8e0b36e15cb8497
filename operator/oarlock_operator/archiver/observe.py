"""Reads a cluster's archiver, for the cluster's reconciler. That reconciler performs the writes.

* A cluster without an archive causes no requests. To make that safe, `status.archive` is written before the Deployment
  is created, and is removed only after the Deployment is gone.
* A failure here is only reported, so that it never blocks the repair of a cluster.
* The times and the message of a report change at most once a minute, because each change is a status write.
"""

import math
from collections.abc import Awaitable, Callable

import httpx
from pydantic import ValidationError

from oarlock.wire.archive_models import ArchiverStatus

from .. import names
from ..api.archive import Archive
from ..api.base import Manifest
from ..backups.jobs.admission import build_variants, find_admitted_variant
from ..backups.observe import read_kubernetes_identity
from ..k8s.client import Kube, KubeError
from ..resources.common import is_orphaned, is_owned
from ..resources.mutations import matches
from ..state.archiver import ArchiveReport, ObservedArchiver
from ..state.observed import Cluster, ObservedState
from .deployment import build_deployment, is_bootstrapped, should_run
from .report import build_report, find_current_pod, report_no_response, report_response

REFRESH_SECONDS = 60.0
POLL_SECONDS = 4.0  # A busy cluster is reconciled more often, and must not wait for an unreachable archiver each time.
TIMEOUT_SECONDS = 2.0
StatusFetcher = Callable[[str], Awaitable[ArchiverStatus | None]]


async def fetch_status_over_http(client: httpx.AsyncClient, ip: str) -> ArchiverStatus | None:
    url = httpx.URL(scheme="http", host=ip, port=names.PROGRESS_PORT, path="/status")
    try:
        response = await client.get(url, timeout=TIMEOUT_SECONDS, headers={"Connection": "close"})
        return ArchiverStatus.model_validate_json(response.raise_for_status().content)
    except httpx.HTTPError, ValidationError:
        return None


class ArchiverObserver:
    """Observes the archiver of one cluster. Its in-memory state is safe to lose."""

    def __init__(self, kube: Kube, image: str, fetch_status: StatusFetcher, monotonic: Callable[[], float]):
        self._kube, self._image, self._fetch_status, self._monotonic = kube, image, fetch_status, monotonic
        self._live: Manifest | None = None
        self._update: Manifest | None = None
        self._pod: Manifest | None = None
        self._response: ArchiverStatus | None = None
        self._report: ArchiveReport | None = None
        self._polled_at = self._reported_at = -math.inf

    async def __call__(self, world: ObservedState, fresh: bool) -> ObservedArchiver | None:
        """Returns None if the cluster has no archiver. Unless `fresh` is set, a working archiver is only polled."""
        cluster = world.cluster
        if cluster.deleting or (cluster.spec.archive is None and cluster.status.archive is None):
            return None
        is_settled = self._report is not None and self._report.reason not in ("Starting", "Disabled", "NotObserved")
        try:
            report = await self._examine(world, reread=fresh or not is_settled)
        except KubeError as error:
            self._live = self._update = None
            message = f"The operator cannot read the archiver's objects ({error}). Check its RBAC permissions."
            report = build_report(cluster, None, "NotObserved", message)
        if report is None:
            return None
        is_due = self._monotonic() - self._reported_at >= REFRESH_SECONDS
        if self._report is None or is_due or _summarize(report) != _summarize(self._report):
            self._report, self._reported_at = report, self._monotonic()
        return ObservedArchiver(self._report, self._live, self._update if cluster.status.archive is not None else None)

    async def _examine(self, world: ObservedState, *, reread: bool) -> ArchiveReport | None:
        cluster, archive, name = world.cluster, world.cluster.spec.archive, names.archiver(world.cluster.name)
        if reread or self._live is None:
            live = await self._kube.get("apps/v1", "Deployment", cluster.namespace, name)
            if live is not None and not (is_owned(live, cluster) or is_orphaned(live, cluster)):
                self._live = self._update = None
                message = f"The Deployment {name} does not belong to this RaftCluster. Delete or rename it."
                return build_report(cluster, False, "NameTaken", message) if archive else None
            self._live, self._update = live, await self._find_update(world, archive, live) if archive else None
        if archive is None:
            return build_report(cluster, False, "Disabled", "The archiver is being removed.") if self._live else None
        if not is_bootstrapped(cluster):
            message = "The archiver starts when the cluster has been bootstrapped, restored or detached."
            return build_report(cluster, False, "WaitingForCluster", message)
        if not should_run(world):
            return build_report(cluster, False, "Hibernated", "The archiver is stopped until the cluster resumes.")
        if self._live is None or (self._update is not None and not _is_frozen(cluster)):
            return build_report(cluster, False, "Starting", f"The Deployment {name} does not match the spec yet.")
        return await self._poll(cluster, self._live, reread=reread)

    async def _find_update(self, world: ObservedState, archive: Archive, live: Manifest | None) -> Manifest | None:
        namespace, secret_name = world.cluster.namespace, archive.destination.credentials_secret_name
        secret = await self._kube.get("v1", "Secret", namespace, secret_name) if secret_name else None
        kubernetes = await read_kubernetes_identity(self._kube, namespace)
        desired = build_deployment(world, self._image, kubernetes, (secret or {}).get("data") or {}, live)
        if any(matches(live, variant) for variant in build_variants(desired)):
            return None
        return await find_admitted_variant(self._kube, desired)

    async def _poll(self, cluster: Cluster, live: Manifest, *, reread: bool) -> ArchiveReport:
        previous_ip = _ip_of(self._pod)
        if reread or self._response is None:
            selector = f"{names.ARCHIVER_OF_LABEL}={cluster.name}"
            self._pod = find_current_pod(live, await self._kube.list("v1", "Pod", cluster.namespace, selector))
        if (ip := _ip_of(self._pod)) != previous_ip or self._monotonic() - self._polled_at >= POLL_SECONDS:
            self._response = await self._fetch_status(ip) if ip else None
            self._polled_at = self._monotonic()
        if self._response is None:
            return report_no_response(cluster, live, self._pod)
        return report_response(cluster, self._response)


def _is_frozen(cluster: Cluster) -> bool:
    """Returns True if a paused cluster keeps its outdated archiver, which still writes to the requested location."""
    return cluster.paused and build_report(cluster, None, "", "").status.latest_time is not None


def _ip_of(pod: Manifest | None) -> str:
    return str((pod or {}).get("status", {}).get("podIP", ""))


def _summarize(report: ArchiveReport) -> object:
    """Returns the parts of a report whose changes are published immediately."""
    return report.reason, report.status.location, report.status.timeline, report.status.gaps
