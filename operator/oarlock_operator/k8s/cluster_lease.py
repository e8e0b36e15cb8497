"""Manages the Lease `oarlock-<cluster>`. See safety rule 44 (one operator per cluster).

The safety of the data does not depend on the Lease. A membership change is a compare-and-set in the Raft log, and other
changes have preconditions such as a UID or a resourceVersion (see `controller/act.py`).

Details of safety rule 44 (one operator per cluster):

* The holder keeps the Lease while idle and between retries, so that operators never take turns. The Lease has the same
  name, duration and meaning in every release.
* A renewal is a compare-and-set, and never acquires a Lease that another process has held in between. An acquisition
  discards all earlier observations and timers.
* A write of the StatefulSet has no resourceVersion as a precondition, because its status changes at any time. If it is
  delayed until another operator holds the Lease, it can restore an outdated size until the next reconcile. That can
  stop members, but keeps their volumes.
* Without the Lease, a reconcile writes only the report of its own failure.
* Only the elected replica reconciles, and its cluster Leases are valid only while its leader Lease is. A replica that
  has seen the leader Lease expire may therefore take them without a second wait.
"""

import asyncio
from collections.abc import Callable

from .. import names
from ..api.base import Manifest
from ..api.common_metadata import read_common
from .client import Kube, KubeError
from .lease import Lease

RENEW_SECONDS = 10.0


class ClusterLease:
    """The Lease of one cluster. Call `ensure` before each reconcile, and check `held` before each write.

    `leadership` is the Lease with which the operator's replicas elected this process. With `in_background`, a task also
    renews the cluster's Lease during long actions and between reconciles, until `release` is called.
    """

    def __init__(
        self,
        kube: Kube,
        namespace: str,
        cluster: str,
        uid: str,
        identity: str,
        monotonic: Callable[[], float],
        *,
        leadership: Lease | None = None,
        in_background: bool = False,
    ):
        owners = [names.owner(cluster, uid)]  # The Lease is garbage-collected with the RaftCluster.
        metadata = {"name": names.lease(cluster), "namespace": namespace, "ownerReferences": owners}
        self._lease = Lease(kube, metadata, identity, monotonic)
        self._kube, self._namespace, self._cluster = kube, namespace, cluster
        self._leadership, self._in_background = leadership, in_background
        self._renewals: asyncio.Task[None] | None = None

    @property
    def held(self) -> bool:
        return self._lease.held and self._is_leader()

    @property
    def acquisitions(self) -> int:
        return self._lease.acquisitions

    def set_common_metadata(self, common: Manifest) -> None:
        """Sets the labels and annotations that the next renewal writes."""
        self._lease.common_metadata = common

    async def ensure(self) -> bool:
        """Acquires or renews the Lease if necessary. Returns True if this process holds the Lease.

        If a renewal fails, this process still holds the Lease until its last successful renewal expires.

        Raises KubeError if the request is rejected and this process does not hold the Lease. If the method only
        returned False, the cluster would stay unmanaged and nothing would report the cause.
        """
        if not self._is_leader():
            return False
        try:
            await self._acquire()
        except KubeError as error:
            if error.is_rejection and not self.held:
                raise
        if self._in_background and self.held and (self._renewals is None or self._renewals.done()):
            self._renewals = asyncio.create_task(self._lease.keep_renewed(RENEW_SECONDS), name="Lease renewals")
        return self.held

    async def release(self) -> None:
        """Releases the Lease so that another process can take over immediately. Errors are ignored."""
        if self._renewals is not None:
            self._renewals.cancel()
        await self._lease.release()

    async def _acquire(self) -> None:
        """After a rejection, reads the common labels, because a reconcile reads them only once it has the Lease."""
        predecessor = self._leadership.predecessor if self._leadership else ""
        try:
            await self._lease.acquire(RENEW_SECONDS, predecessor)
        except KubeError as error:
            if not error.is_rejection:
                raise
            raw = await self._kube.get(names.API_VERSION, names.KIND, self._namespace, self._cluster) or {}
            if (common := read_common(raw.get("spec", {}))) == (self._lease.common_metadata or {}):
                raise
            self.set_common_metadata(common)
            await self._lease.acquire(RENEW_SECONDS, predecessor)

    def _is_leader(self) -> bool:
        return self._leadership is None or self._leadership.held
