"""Moves the clients and the leadership away from a member before the member is removed.

Every step is best effort, because a member that is down, damaged or blocked must still be removable.
"""

import contextlib
import time
from collections.abc import Iterator
from typing import Final

from oarlock.admin_client.client import SEARCH_SECONDS, AdminClient
from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.errors import CallError
from oarlock.wire.admin_models import Drain, DrainResponse, TransferResponse
from oarlock.wire.voters import choose_successor

DRAIN_SECONDS: Final = 10.0  # The removal waits at most this long for the member's clients to leave.
TTL_SECONDS: Final = 60.0  # If this process is killed, the member accepts clients again after this time.
RECENT_CONTACT_SECONDS: Final = 2.0  # twice the longest heartbeat interval that a RaftCluster allows


@contextlib.contextmanager
def drained(admin: AdminClient, node_id: str) -> Iterator[None]:
    """Drains the member, and cancels the drain if the block fails. Raises CallError if there is no leader."""
    leader_url, leader = admin.leader()
    url = leader_url if leader.node_id == node_id else dict(leader.peer_urls()).get(node_id)
    status = admin.try_status(url, SEARCH_SECONDS) if url is not None else None
    if url is None or status is None or status.node_id != node_id or status.drain is None:
        yield  # A blocked member reports no `drain`.
        return
    try:
        with contextlib.suppress(CallError):
            if leader.node_id == node_id and (target := choose_successor(leader, RECENT_CONTACT_SECONDS)) is not None:
                body = {"target": target, "reason": TransferReason.REMOVAL.value}
                admin.post(url, "/admin/transfer", body, TransferResponse, what="the leadership transfer")
        with contextlib.suppress(CallError):
            _request_drain(admin, url, node_id, TTL_SECONDS)
            deadline = time.monotonic() + min(DRAIN_SECONDS, (admin.deadline - time.monotonic()) / 2)
            while admin.status(url).drain is not Drain.DRAINED and time.monotonic() < deadline:
                admin.pause()
        yield
    except BaseException:
        with contextlib.suppress(CallError):
            _request_drain(admin, url, node_id, 0)
        raise


def _request_drain(admin: AdminClient, url: str, node_id: str, ttl_seconds: float) -> None:
    admin.post(url, "/admin/drain", {"node_id": node_id, "ttl_seconds": ttl_seconds}, DrainResponse, what="the drain")
