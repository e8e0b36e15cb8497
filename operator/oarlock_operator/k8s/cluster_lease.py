"""Manages the Lease `oarlock-<cluster>`, which lets only one operator process act on a cluster at a time.

The Lease avoids duplicate work, but safety does not depend on it. A membership change is a compare-and-set in the Raft
log, and other changes have preconditions such as a UID or a resourceVersion (see `controller/act.py`).

Invariants:

* If another process holds the Lease, this process measures how long the Lease stays unchanged. The Lease counts as
  expired once that time reaches the Lease's duration. The time is measured on the local monotonic clock. The timestamps
  in the Lease are ignored.
* This process considers itself the holder for `DURATION_SECONDS` after each renewal. That time counts from the start of
  the renewal request.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime

from .. import names
from ..api.base import Manifest
from .client import Kube, KubeError

DURATION_SECONDS = 15.0
RENEW_SECONDS = 5.0


@dataclass(slots=True)
class _ForeignHolder:
    """The resourceVersion of a Lease that another process holds, and the time when that version was first seen."""

    resource_version: str
    since: float


class ClusterLease:
    """The Lease of one cluster. Call `ensure` before each action."""

    def __init__(
        self, kube: Kube, namespace: str, cluster: str, uid: str, identity: str, monotonic: Callable[[], float]
    ):
        self._kube = kube
        self._namespace = namespace
        self._name = names.lease(cluster)
        self._owner = names.owner(cluster, uid)  # the Lease is garbage-collected with the RaftCluster
        self._identity = identity
        self._monotonic = monotonic
        self._held_since: float | None = None
        self._foreign: _ForeignHolder | None = None

    @property
    def held(self) -> bool:
        return self._held_since is not None and self._monotonic() - self._held_since < DURATION_SECONDS

    async def ensure(self) -> bool:
        """Acquires or renews the Lease if necessary. Returns True if this process holds the Lease.

        If a renewal fails, this process still holds the Lease until its last successful renewal expires.

        Raises KubeError if the request is forbidden (403) and this process does not hold the Lease. If the method only
        returned False, the cluster would stay unmanaged and nothing would report the missing permission.
        """
        began = self._monotonic()
        if self._held_since is not None and began - self._held_since < RENEW_SECONDS:
            return True
        try:
            live = await self._kube.get("coordination.k8s.io/v1", "Lease", self._namespace, self._name)
            if live is None:
                await self._kube.create(self._manifest({}))
            elif self._may_take(live, began):
                await self._kube.replace(self._manifest(live))
            else:
                self._held_since = None
                return False
        except KubeError as error:
            if error.status == 403 and not self.held:
                raise
            return self.held
        self._held_since, self._foreign = began, None
        return True

    async def release(self) -> None:
        """Releases the Lease so that another process can take over immediately. Errors are ignored."""
        if not self.held:
            return
        self._held_since = None
        try:
            live = await self._kube.get("coordination.k8s.io/v1", "Lease", self._namespace, self._name)
            if live is not None and live["spec"].get("holderIdentity") == self._identity:
                spec = {**live["spec"], "holderIdentity": ""}
                await self._kube.replace({**live, "spec": spec})
        except KubeError:
            return

    def _may_take(self, live: Manifest, now: float) -> bool:
        holder = live["spec"].get("holderIdentity", "")
        if holder in ("", self._identity):
            return True
        version = live["metadata"]["resourceVersion"]
        if self._foreign is None or self._foreign.resource_version != version:
            self._foreign = _ForeignHolder(version, now)
        return now - self._foreign.since > float(live["spec"].get("leaseDurationSeconds", DURATION_SECONDS))

    def _manifest(self, live: Manifest) -> Manifest:
        now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")
        before = live.get("spec", {})
        same = before.get("holderIdentity") == self._identity
        spec = {
            "holderIdentity": self._identity,
            "leaseDurationSeconds": int(DURATION_SECONDS),
            "renewTime": now,
            "acquireTime": before.get("acquireTime", now) if same else now,
            "leaseTransitions": int(before.get("leaseTransitions", 0)) + (0 if same or not before else 1),
        }
        meta = {"name": self._name, "namespace": self._namespace, "ownerReferences": [self._owner]}
        if live:
            meta["resourceVersion"] = live["metadata"]["resourceVersion"]
        return {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": meta, "spec": spec}
