"""Reconciles RaftUsers whose RaftCluster is missing, has no `spec.auth`, or is not available yet.

A cluster's own reconcile loop writes the status of its RaftUsers only while the operator can reach a leader. The loop
in this module handles all other RaftUsers. Each of its writes has the resourceVersion as a precondition, so it never
overwrites a newer status from a cluster's loop.

This loop also gives a new endpoint and token to client Secrets that were copied from another namespace. Such a Secret
holds the original cluster's endpoint and a valid token for that cluster. If these values were not replaced,
applications in the new namespace would write to the original cluster until the copied cluster has a leader.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from datetime import datetime
from functools import partial

import structlog
from pydantic import ValidationError

from oarlock.wire.token import generate_client_token

from .. import names
from ..api.base import Manifest
from ..k8s.client import Kube, KubeError
from ..resources.client_secrets import detached, is_copy, token_name
from ..state.users import Key, User, user
from ..status import user_status
from ..status.conditions import ConditionValue

log = structlog.get_logger(__name__)

POLL_SECONDS = 30.0
GATHER_SECONDS = 1.0  # batches a burst of changes into one list request
MOST = 100  # each reconcile writes at most this many statuses, and reads at most this many Secrets
WITHOUT_CLUSTER = ("ClusterNotFound", "AuthNotConfigured", "ClusterNotWatched")


def ready(one: User, cluster: Manifest | None, watched: str) -> ConditionValue | None:
    """Returns the RaftUser's `Ready` condition, or None to keep the existing condition.

    `watched` is the namespace that the operator manages, or an empty string if it manages all namespaces.
    """
    say, where = partial(ConditionValue, "Ready"), "/".join(one.cluster)
    told = next(iter(one.status.conditions), None)
    current = told is not None and told.observed_generation == one.generation
    if watched not in ("", one.cluster[0]):
        why = f"This operator manages only namespace {watched}, so it cannot issue a token for RaftCluster {where}."
        return None if current else say(None, "ClusterNotWatched", why)  # Another operator may manage the cluster.
    if cluster is None or _is_deleted(cluster):
        return say(False, "ClusterNotFound", f"RaftCluster {where} does not exist. Create it, or correct spec.cluster.")
    if (cluster.get("spec") or {}).get("auth") is None:
        why = f"RaftCluster {where} has no spec.auth, so the operator issues no tokens for it. Set spec.auth there."
        return say(False, "AuthNotConfigured", why)
    if _is_bootstrapped(cluster) and current and told is not None and told.reason not in WITHOUT_CLUSTER:
        return None
    why = (
        f"The token will be issued once RaftCluster {where} is available and not paused. Check that cluster's "
        "conditions."
    )
    return say(False, "TokenPending", why)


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
        self, kube: Kube, namespace: str, wall: Callable[[], datetime], gather_seconds: float = GATHER_SECONDS
    ):
        self._kube, self._namespace, self._wall, self._gather_seconds = kube, namespace, wall, gather_seconds
        self._turn = 0

    async def one_pass(self, *, woken: bool) -> float | None:
        """Runs one reconcile and returns the seconds until the next. Raises KubeError."""
        await asyncio.sleep(self._gather_seconds)
        users = await self._users()  # Users are listed first, so that no user is newer than the list of clusters.
        listed = await self._kube.list(names.API_VERSION, names.KIND, self._namespace)
        clusters = {(one["metadata"]["namespace"], one["metadata"]["name"]): one for one in listed}
        secrets: list[tuple[Key, User | None]] = [
            (key, None)
            for key, one in clusters.items()
            if (one.get("spec") or {}).get("auth") is not None and not _is_bootstrapped(one)
        ]
        secrets += [(one.cluster, one) for one, _ in users if all(c.status != "True" for c in one.status.conditions)]
        start = self._turn % len(secrets) if secrets else 0
        self._turn += MOST
        for cluster, whose in (secrets[start:] + secrets[:start])[:MOST]:
            await self._detach(cluster, whose)
        written = 0
        for one, version in users:
            written += await self._tell(one, version, clusters.get(one.cluster))
            if written == MOST:
                return 0.0
        return POLL_SECONDS

    async def close(self) -> None:
        """There is nothing to release."""

    async def _users(self) -> list[tuple[User, str]]:
        """Returns each RaftUser with its resourceVersion."""
        found = []
        for raw in await self._kube.list(names.API_VERSION, names.USER_KIND, self._namespace):
            try:
                found.append((user(raw), raw["metadata"]["resourceVersion"]))
            except ValidationError:
                continue  # The RaftUser was written for a newer operator version. The clusters' loops log this.
        return [(one, version) for one, version in found if not one.deleting]

    async def _tell(self, one: User, version: str, cluster: Manifest | None) -> bool:
        """Writes the user's status if it has changed. Returns True if it was written."""
        found = ready(one, cluster, self._namespace)
        if found is None or (wanted := user_status.of(one, found, self._wall())) == one.status:
            return False
        manifest = user_status.manifest(one, wanted)
        manifest["metadata"]["resourceVersion"] = version
        try:
            await self._kube.apply(manifest, manager=names.STATUS_MANAGER, subresource="status")
        except KubeError as error:
            if error.status not in (404, 409):  # The RaftUser was deleted or changed in the meantime.
                log.warning("users_not_told", user="/".join(one.key), why=str(error))
            return False
        return True

    async def _detach(self, cluster: Key, whose: User | None) -> None:
        key = whose.key if whose is not None else (cluster[0], names.client_admin(cluster[1]))
        try:
            live = await self._kube.get("v1", "Secret", *key)
            if live is not None and is_copy(live, whose):
                await self._kube.merge(detached(live, cluster, generate_client_token(token_name(whose))))
                log.info("object_applied", what=f"gave the copied Secret {'/'.join(key)} a new endpoint and token")
        except KubeError as error:
            log.warning("users_not_told", secret="/".join(key), why=str(error))
