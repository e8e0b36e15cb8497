"""Whom a member talks to, and how it comes to belong to a cluster (rules 10 and 16).

Two rules: an Idle member takes the word of the first cluster that comes, durably, before it answers anything; it
belongs to one only when its log has a frame, so that one of a cluster without such a frame has lost it.
"""

from __future__ import annotations

from oarlock.event_logging import log
from oarlock.peers.handshake import Handshake, HandshakeKind, HandshakeResult
from oarlock.raft.types import NodeId
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node_state import NodeState
from oarlock.storage.errors import OutOfSpace


async def admit_peer(node: NodeState, handshake: Handshake) -> HandshakeResult:
    """Whether to talk to this opener."""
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
        node.auth.learn_of_switch(handshake.access_at)  # before anything of that cluster is applied here
    return HandshakeResult.OK


def is_removed(driver: Driver | None, node_id: NodeId) -> bool:
    """By a configuration that is committed (rule 10)."""
    return driver is not None and node_id in driver.core.committed_placed.configuration.tombstones


async def _join(node: NodeState, handshake: Handshake) -> None:
    """Durable when it returns; the first cluster to come wins. Raises RequestError, OutOfSpace: then nothing was
    joined."""
    while (identity := node.directory.identity).cluster_id is None:
        driver = node.driver
        if driver is None or driver.halted:
            raise RequestError("not_ready", "this member is stopping, or being reset")
        await driver.begin_log()
        joined = {"cluster_id": handshake.cluster_id, "access_at": handshake.access_at}
        with node.auth.joining():
            done = await node.identity_writer.update(identity, **joined)  # False: something came between
            if done:
                node.auth.learn_of_switch(handshake.access_at)
        if done:
            log.info("cluster_joined", cluster_id=handshake.cluster_id)
            node.announce()
