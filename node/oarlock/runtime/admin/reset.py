"""A member whose data nobody needs any more sets it aside and begins anew (design of the API).

Rules of this module: it renames, and never deletes; what it sets aside says why (storage/quarantine.py); a member that
its cluster still counts is refused; where the disk refuses in the middle, the process ends rather than go on with
neither data nor a beginning.
"""

from __future__ import annotations

import asyncio
from typing import Protocol

from oarlock.event_logging import log
from oarlock.raft.types import NodeId
from oarlock.runtime.errors import FROZEN, AdminConflict, Disabled, RequestError, disk_error, stopping
from oarlock.runtime.node_state import NodeState
from oarlock.storage.quarantine import QuarantineCause


class Lifecycle(Protocol):
    """Of the member's work: how it ends, and begins again."""

    async def end_work(self) -> bool: ...
    def begin(self) -> None: ...


async def reset(
    node: NodeState, life: Lifecycle, request_id: str, node_id: NodeId, recovered_as: str | None = None
) -> tuple[NodeId, str]:
    """(new node id, quarantine). Sets this member's data aside, and starts as another incarnation, Idle.

    RequestError for another id, and for one that is in the latest configuration this member knows or votes in the
    committed one, unless it is out of order, another cluster's or removed; for a frozen one until somebody says as
    which cluster its own was recovered. The same request gets the same answer.
    """
    async with node.admin.lifecycle:
        for done in node.directory.identity.reset_requests:
            if done.request_id == request_id:
                return done.node_id, done.quarantine
        if node_id != node.node_id:
            raise RequestError("wrong_node", f"this member is {node.node_id}, not {node_id}", retryable=False)
        if node.stopping:
            raise stopping()
        return await _begin_anew(node, life, request_id, *_why_unneeded(node, recovered_as))


def _why_unneeded(node: NodeState, recovered_as: str | None) -> tuple[QuarantineCause, str]:
    """Where several are true, one that keeps the data comes first. Raises RequestError if its cluster may need it."""
    if node.participation.disabled is FROZEN:
        if recovered_as is None:
            why = "this member is frozen: its data may be the last of its cluster. `oarlock cluster recover` resets it"
            raise AdminConflict("frozen", why, retryable=False)
        if recovered_as == node.cluster_id:
            why = (
                "this member is frozen, and still one of that very cluster: `oarlock cluster recover --cancel` wakes it"
            )
            raise AdminConflict("frozen", why, retryable=False)
        return QuarantineCause.RECOVERED, f"its cluster lost its quorum, and was recovered as {recovered_as}"
    if node.participation.disabled is not None and node.participation.disabled.state == "Corrupt":
        return QuarantineCause.CORRUPT, node.participation.disabled.why
    if node.participation.stale is not None:
        return QuarantineCause.STALE, node.participation.stale
    if node.participation.removed and node.participation.disabled is None:
        return QuarantineCause.REMOVED, "its cluster removed this member"
    if node.participation.removed:
        return QuarantineCause.NOT_A_MEMBER, "its cluster removed this member, and a newer version wrote its data"
    if node.driver is None:  # and so nobody knows yet what configuration it is in
        if (
            node.participation.disabled is not None
        ):  # its data is sound: only a newer version may say that it is not needed
            raise node.participation.disabled.rejection
        raise RequestError("replaying", "this member is still reading its log: try again shortly")
    if node.driver.participant(node.node_id) is not None:
        why = (
            "this member is in the latest configuration it knows: remove it from the cluster first. If the cluster has"
            " removed it, and nobody whom it knows is left to tell it, delete its data instead"
        )
        raise RequestError("still_a_member", why, retryable=False)
    committed = node.driver.core.committed_placed.configuration
    if any(voter.id == node.node_id for voter in (*committed.voters, *committed.outgoing)):
        why = (
            "this member's removal is not known to be committed, so its cluster may need its vote: try again shortly."
            " If the cluster has removed it, and nobody whom it knows is left to tell it, delete its data instead"
        )
        raise RequestError("still_a_member", why, retry_after_seconds=1.0)
    return QuarantineCause.NOT_A_MEMBER, "the latest configuration that this member knew does not have it"


async def _begin_anew(
    node: NodeState, life: Lifecycle, request_id: str, why: QuarantineCause, detail: str
) -> tuple[NodeId, str]:
    await stop_participating(node, life)
    before = node.directory.identity
    async with node.identity_writer.lock:  # or a note that is being saved would bring the old id back
        try:
            quarantine = await asyncio.to_thread(node.directory.quarantine, request_id, why, detail)
        except OSError as e:
            refused = disk_error("the data could not be set aside", e)
            if refused.code != "out_of_space" or node.directory.identity is not before:
                node.fatal(f"{refused.message}; the next start goes on with it")
                raise refused from e
            verdict = (
                node.participation.disabled
                if node.participation.disabled is not None and node.participation.disabled.lasting
                else None
            )
            restart_participating(node, life, verdict)  # as what it was
            raise refused from e
    log.warning("member_reset", quarantine=quarantine.name, why=why, node_id=node.node_id)
    restart_participating(node, life)
    return node.node_id, quarantine.name


async def stop_participating(node: NodeState, life: Lifecycle) -> None:
    """The end of its work, until `restart_participating`. Holding `life`."""
    await life.end_work()
    node.transport.drop_all()
    node.driver = None


def restart_participating(node: NodeState, life: Lifecycle, broken: Disabled | None = None) -> None:
    """With what the directory holds now."""
    node.participation.log_summary, node.participation.stale, node.admin.received_digest = None, None, ""
    if node.participation.examined_id != node.node_id:  # The copied data is in a quarantine now.
        node.participation.copied_from, node.participation.examined_id = None, node.node_id
    node.participation.disabled = broken if node.directory.identity.frozen is None else FROZEN
    node.auth.switched_at = node.directory.identity.access_at
    node.auth.refresh()
    node.participation.removed = False
    node.disk.quarantines, node.disk.quarantines_known = (), False
    node.reported.divergence = frozenset()
    life.begin()
    node.announce()
