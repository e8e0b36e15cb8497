"""Whom a member talks to, and how it comes to belong to a cluster (rules 10 and 16).

Two rules: an Idle member takes the word of the first cluster that comes, durably, before it answers anything; it
belongs to one only when its log has a frame, so that one of a cluster without such a frame has lost it.
"""

from __future__ import annotations

from oarlock.logs import log
from oarlock.peers.handshake import Hello, HelloKind, Verdict
from oarlock.raft.types import NodeId
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node_state import NodeState
from oarlock.storage.errors import OutOfSpace


async def judge(node: NodeState, hello: Hello) -> Verdict:
    """Whether to talk to this opener."""
    driver = node.driver
    if driver is None or driver.halted or node.stopping:
        return Verdict.NOT_READY
    if is_removed(driver, hello.node_id):
        return Verdict.REMOVED
    if node.cluster_id is None and hello.kind in (HelloKind.CONTROL, HelloKind.DATA):
        try:
            await _join(node, hello)
        except (RequestError, OutOfSpace) as e:
            log.error("join_failed", cluster_id=hello.cluster_id, why=str(e))
            return Verdict.NOT_READY
    if node.cluster_id not in (None, hello.cluster_id):
        return Verdict.WRONG_CLUSTER
    if node.cluster_id is not None:
        node.auth.learn_of_switch(hello.access_at)  # before anything of that cluster is applied here
    return Verdict.OK


def is_removed(driver: Driver | None, node_id: NodeId) -> bool:
    """By a configuration that is committed (rule 10)."""
    return driver is not None and node_id in driver.core.committed_placed.configuration.tombstones


async def _join(node: NodeState, hello: Hello) -> None:
    """Durable when it returns; the first cluster to come wins. Raises RequestError, OutOfSpace: then nothing was
    joined."""
    while (identity := node.directory.identity).cluster_id is None:
        driver = node.driver
        if driver is None or driver.halted:
            raise RequestError("not_ready", "this member is stopping, or being reset")
        await driver.begin_log()
        joined = {"cluster_id": hello.cluster_id, "access_at": hello.access_at}
        with node.auth.joining():
            done = await node.identity_writer.update(identity, **joined)  # False: something came between
            if done:
                node.auth.learn_of_switch(hello.access_at)
        if done:
            log.info("cluster_joined", cluster_id=hello.cluster_id)
            node.announce()
