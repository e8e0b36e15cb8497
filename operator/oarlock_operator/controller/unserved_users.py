"""Reconciles RaftUsers whose RaftCluster is missing, has no `spec.auth`, or is not available yet.

A cluster's own reconcile loop writes the status of its RaftUsers only while the operator can reach a leader. The loop
in this module handles all other RaftUsers. Each of its writes has the resourceVersion as a precondition, so it never
overwrites a newer status from a cluster's loop.

This loop also gives a new endpoint and token to client Secrets that were copied from another namespace. Such a Secret
holds the original cluster's endpoint and a valid token for that cluster. If these values were not replaced,
applications in the new namespace would write to the original cluster until the copied cluster has a leader.
"""

import asyncio
from collections.abc import Callable
from datetime import datetime
from functools import partial

import structlog
from pydantic import ValidationError

from .. import names
from ..api.base import Manifest
from ..api.security import effective_spec
from ..k8s.caching_client import poll
from ..k8s.client import Kube, KubeError
from ..resources.client_secrets import build_detach_patch, generate_token, is_copy
from ..state.users import Key, User, parse_user
from ..status import kstatus, user_status
from ..status.condition_metrics import ConditionCollector, ObjectConditions
from ..status.conditions import ConditionValue

log = structlog.get_logger(__name__)

POLL_SECONDS = 30.0
BATCH_SECONDS = 1.0  # batches a burst of changes into one list request
MAX_USERS_PER_RECONCILE = 100  # each reconcile writes at most this many statuses, and reads at most this many Secrets
WITHOUT_CLUSTER = ("ClusterNotFound", "AuthNotConfigured", "ClusterNotWatched", "ClusterStalled")


def report_ready(user: User, cluster: Manifest | None, watched: str) -> ConditionValue | None:
    """Returns the RaftUser's `Ready` condition, or None to keep the existing condition.

    If a paused or hibernated cluster postpones the token, the result is a False condition Reconciling instead. The
    RaftUser is not ready then, but a False condition Ready would make deployment tools wait.

    `watched` has the managed namespaces, separated by commas. It is empty if the operator manages all namespaces.
    """
    make_condition, where = partial(ConditionValue, "Ready"), "/".join(user.cluster)
    condition = kstatus.find_condition(user.status.conditions, "Ready")
    current = condition is not None and condition.observed_generation == user.generation
    if watched and user.cluster[0] not in watched.split(","):
        why = f"This operator manages only namespace {watched}, so it cannot issue a token for RaftCluster {where}."
        # Another operator may manage the cluster.
        return None if current else make_condition(None, "ClusterNotWatched", why)
    if cluster is None or _is_deleted(cluster):
        return make_condition(
            False, "ClusterNotFound", f"RaftCluster {where} does not exist. Create it, or correct spec.cluster."
        )
    is_issued = _is_bootstrapped(cluster) and current and user_status.is_ready(user)
    if _is_bootstrapped(cluster) and effective_spec(cluster).get("auth") is None:  # A new cluster gets it by default.
        return None if is_issued else user_status.report_unconfigured(user)  # The cluster's loop checks a kept token.
    if not is_issued and (reason := _explain_inactive(cluster)):
        why = f"The token will be issued or updated when RaftCluster {where} resumes."
        return ConditionValue(kstatus.RECONCILING, False, reason, why)
    if not _is_bootstrapped(cluster) and _is_stalled(cluster):  # Helm waits as long as any object is reconciling.
        why = f"RaftCluster {where} cannot start, so no token is issued. See that cluster's condition Stalled."
        return make_condition(False, "ClusterStalled", why)
    if _is_bootstrapped(cluster) and current and condition is not None and condition.reason not in WITHOUT_CLUSTER:
        return None
    why = (
        f"The token will be issued once RaftCluster {where} is available and not paused. Check that cluster's "
        "conditions."
    )
    return make_condition(False, "TokenPending", why)


def _explain_inactive(cluster: Manifest) -> str:
    if names.is_paused(cluster["metadata"].get("annotations")):
        return "ClusterPaused"
    return "ClusterHibernated" if cluster["spec"].get("hibernated") else ""


def _is_stalled(cluster: Manifest) -> bool:
    return any(
        (condition["type"], condition["status"], condition["observedGeneration"])
        == (kstatus.STALLED, "True", cluster["metadata"]["generation"])
        for condition in (cluster.get("status") or {}).get("conditions") or ()
    )


def _is_deleted(cluster: Manifest) -> bool:
    """Returns True if the cluster is being deleted and is not waiting for a final backup.

    A cluster that is waiting for its final backup still serves its users.
    """
    meta = cluster["metadata"]
    return "deletionTimestamp" in meta and names.FINAL_FINALIZER not in (meta.get("finalizers") or ())


def _is_bootstrapped(cluster: Manifest) -> bool:
    return bool(((cluster.get("status") or {}).get("bootstrap") or {}).get("clusterID"))


class UnservedUsersReconciler:
    """Reconciles the RaftUsers that no cluster's loop handles. An empty `namespace` means all namespaces."""

    def __init__(
        self,
        kube: Kube,
        namespace: str,
        wall: Callable[[], datetime],
        gather_seconds: float = BATCH_SECONDS,
        conditions: ConditionCollector | None = None,
    ):
        self._kube, self._namespace, self._wall, self._gather_seconds = kube, namespace, wall, gather_seconds
        self._round = 0
        self._conditions = conditions or ConditionCollector()

    async def reconcile(self, *, woken: bool) -> float | None:
        """Runs one reconcile and returns the seconds until the next. Raises KubeError."""
        await asyncio.sleep(self._gather_seconds)
        delay = await (self._reconcile_users() if woken else poll(self._reconcile_users))
        self._round += MAX_USERS_PER_RECONCILE
        return delay

    async def _reconcile_users(self) -> float:
        users = await self._list_users()  # Users are listed first, so that no user is newer than the list of clusters.
        self._conditions.replace(
            (names.USER_KIND, self._namespace),
            (
                ObjectConditions(names.USER_KIND, *user.key, user.cluster[1], user.status.conditions)
                for user, _ in users
            ),
        )
        listed = await self._kube.list(names.API_VERSION, names.KIND, self._namespace)
        clusters = {(item["metadata"]["namespace"], item["metadata"]["name"]): item for item in listed}
        secrets: list[tuple[Key, User | None]] = [
            (key, None) for key, cluster_manifest in clusters.items() if not _is_bootstrapped(cluster_manifest)
        ]
        secrets += [(user.cluster, user) for user, _ in users if not user_status.is_ready(user)]
        start = self._round % len(secrets) if secrets else 0
        for cluster, raft_user in (secrets[start:] + secrets[:start])[:MAX_USERS_PER_RECONCILE]:
            await self._detach(cluster, raft_user)
        written = 0
        for user, version in users:
            written += await self._write_status(user, version, clusters.get(user.cluster))
            if written == MAX_USERS_PER_RECONCILE:
                return 0.0
        return POLL_SECONDS

    async def close(self) -> None:
        self._conditions.replace((names.USER_KIND, self._namespace), ())

    async def _list_users(self) -> list[tuple[User, str]]:
        """Returns each RaftUser with its resourceVersion."""
        users = []
        for raw in await self._kube.list(names.API_VERSION, names.USER_KIND, self._namespace):
            try:
                users.append((parse_user(raw), raw["metadata"]["resourceVersion"]))
            except ValidationError:
                continue  # The RaftUser was written for a newer operator version. The clusters' loops log this.
        return [(user, version) for user, version in users if not user.deleting]

    async def _write_status(self, user: User, version: str, cluster: Manifest | None) -> bool:
        """Writes the user's status if it has changed. Returns True if it was written."""
        condition = report_ready(user, cluster, self._namespace)
        if (
            condition is None
            or (desired := user_status.build_from_condition(user, condition, self._wall())) == user.status
        ):
            return False
        manifest = user_status.build_manifest(user, desired)
        manifest["metadata"]["resourceVersion"] = version
        try:
            await self._kube.apply(manifest, manager=names.STATUS_MANAGER, subresource="status")
        except KubeError as error:
            if error.status not in (404, 409):  # The RaftUser was deleted or changed in the meantime.
                log.warning("users_not_told", namespace=user.key[0], user="/".join(user.key), why=str(error))
            return False
        return True

    async def _detach(self, cluster: Key, user: User | None) -> None:
        key = user.key if user is not None else (cluster[0], names.client_admin(cluster[1]))
        try:
            live = await self._kube.get("v1", "Secret", *key)
            if live is not None and is_copy(live, user):
                await self._kube.merge(build_detach_patch(live, cluster, generate_token(user)))
                what = f"gave the copied Secret {'/'.join(key)} a new endpoint and token"
                log.info("object_applied", namespace=key[0], what=what)
        except KubeError as error:
            log.warning("users_not_told", namespace=key[0], secret="/".join(key), why=str(error))
