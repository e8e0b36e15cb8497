"""Decides which peers a member accepts, and makes an Idle member join a cluster.

An Idle member joins the first cluster that contacts it, and stores the cluster ID durably before it responds. Before it
stores the ID, it writes a first record (a frame) to its log. A member with a cluster ID therefore always has at least
one record. If such a member finds its log empty, the log must have been lost. See safety rules 10 (membership never
blocks votes) and 16 (cluster ID binding).
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from oarlock.event_logging import log
from oarlock.peers.handshake import Handshake, HandshakeKind, HandshakeResult
from oarlock.raft.types import NodeId
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import RequestError
from oarlock.storage.errors import OutOfSpace

if TYPE_CHECKING:
    from oarlock.runtime.node import Node


async def admit_peer(node: Node, handshake: Handshake) -> HandshakeResult:
    """Decides whether to accept the peer that sent `handshake`."""
    driver = node.driver
    if driver is None or driver.halted or node.stopping:
        return HandshakeResult.NOT_READY
    if is_removed(driver, handshake.node_id):
        return HandshakeResult.REMOVED
    if node.cluster_id is None and handshake.kind in (HandshakeKind.CONTROL, HandshakeKind.DATA):
        try:
            await _join(node, handshake)
        except (RequestError, OutOfSpace) as e:
            log.error("join_failed", cluster_id=handshake.cluster_id, why=str(e))
            return HandshakeResult.NOT_READY
    if node.cluster_id not in (None, handshake.cluster_id):
        return HandshakeResult.WRONG_CLUSTER
    if node.cluster_id is not None:
        node.auth.record_switch(handshake.access_at)  # This must happen before any entry of that cluster is applied.
    return HandshakeResult.OK


def is_removed(driver: Driver | None, node_id: NodeId) -> bool:
    """Returns whether the committed configuration has a tombstone for `node_id`.

    See safety rule 10 (membership never blocks votes).
    """
    return driver is not None and node_id in driver.core.committed_placed.configuration.tombstones


async def _join(node: Node, handshake: Handshake) -> None:
    """Joins the peer's cluster by storing the cluster ID on disk. Does nothing if this member is already in a cluster.

    Raises RequestError or OutOfSpace, in which case the member has not joined.
    """
    while (identity := node.directory.identity).cluster_id is None:
        driver = node.driver
        if driver is None or driver.halted:
            raise RequestError("not_ready", "this member is stopping or being reset")
        await driver.initialize_log()
        changes = {"cluster_id": handshake.cluster_id, "access_at": handshake.access_at}
        with node.auth.joining():
            has_joined = await node.identity_writer.update(identity, **changes)  # False after a concurrent change
            if has_joined:
                node.auth.record_switch(handshake.access_at)
        if has_joined:
            log.info("cluster_joined", cluster_id=handshake.cluster_id)
            node.notify_changed()
