"""Manages the Lease `oarlock-<cluster>`. See safety rule 44 (one operator per cluster).

The safety of the data does not depend on the Lease. A membership change is a compare-and-set in the Raft log, and other
changes have preconditions such as a UID or a resourceVersion (see `controller/act.py`).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from .. import names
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
        self._leadership, self._in_background = leadership, in_background
        self._renewals: asyncio.Task[None] | None = None

    @property
    def held(self) -> bool:
        return self._lease.held and self._is_leader()

    @property
    def acquisitions(self) -> int:
        return self._lease.acquisitions

    async def ensure(self) -> bool:
        """Acquires or renews the Lease if necessary. Returns True if this process holds the Lease.

        If a renewal fails, this process still holds the Lease until its last successful renewal expires.

        Raises KubeError if the request is forbidden (403) and this process does not hold the Lease. If the method only
        returned False, the cluster would stay unmanaged and nothing would report the missing permission.
        """
        if not self._is_leader():
            return False
        try:
            await self._lease.acquire(RENEW_SECONDS, self._leadership.predecessor if self._leadership else "")
        except KubeError as error:
            if error.status == 403 and not self.held:
                raise
        if self._in_background and self.held and (self._renewals is None or self._renewals.done()):
            self._renewals = asyncio.create_task(self._lease.keep_renewed(RENEW_SECONDS), name="Lease renewals")
        return self.held

    async def release(self) -> None:
        """Releases the Lease so that another process can take over immediately. Errors are ignored."""
        if self._renewals is not None:
            self._renewals.cancel()
        await self._lease.release()

    def _is_leader(self) -> bool:
        return self._leadership is None or self._leadership.held
