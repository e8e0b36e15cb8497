"""Resets a member: moves its data into a quarantine and restarts it as an Idle member with a new node ID.

Invariants:
* A reset renames the data and never deletes it. The quarantine records the reason (see storage/quarantine.py).
* The reset is rejected if the cluster may still depend on the member.
* If the disk fails partway through, the member may have neither its old data nor a new identity, so the process exits.
"""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING

from oarlock.base.event_logging import log
from oarlock.raft.types import NodeId
from oarlock.runtime.errors import FROZEN, AdminConflict, Disabled, RequestError, disk_error, stopping
from oarlock.storage.quarantine import QuarantineCause

if TYPE_CHECKING:
    from oarlock.runtime.node import Node


async def reset(node: Node, request_id: str, node_id: NodeId, recovered_as: str | None = None) -> tuple[NodeId, str]:
    """Quarantines this member's data, and restarts the member as Idle with a new node ID.

    Returns the new node ID and the name of the quarantine. Repeating a request returns the same result.

    Raises RequestError in these cases:
    * `node_id` is not this member's ID.
    * The latest configuration in the member's log lists the member, or the committed configuration lists it as a voter.
      This check is skipped for a member that is Corrupt, Stale or Removed.
    * The member is frozen, and `recovered_as` is missing or names the member's own cluster. To reset a frozen member,
      set `recovered_as` to the ID of the new cluster that the quorum recovery created.
    """
    async with node.admin.lifecycle:
        for record in node.directory.identity.reset_requests:
            if record.request_id == request_id:
                return record.node_id, record.quarantine
        if node_id != node.node_id:
            raise RequestError("wrong_node", f"this member is {node.node_id}, not {node_id}", retryable=False)
        if node.stopping:
            raise stopping()
        result = await _quarantine_and_restart(node, request_id, *_quarantine_cause(node, recovered_as))
        node.drain.cancel()  # The drain was requested for the previous node ID.
        return result


def _quarantine_cause(node: Node, recovered_as: str | None) -> tuple[QuarantineCause, str]:
    """Returns the reason why the member's data can be quarantined. Raises RequestError if the cluster may need it.

    The reason determines whether the quarantine may later be deleted automatically. If several reasons apply, this
    function prefers one that forbids automatic deletion.
    """
    if node.participation.disabled is FROZEN:
        if recovered_as is None:
            why = (
                "this member is frozen, and it may hold the last copy of its cluster's data; finish the recovery with"
                " `oarlock cluster recover`, which also resets this member"
            )
            raise AdminConflict("frozen", why, retryable=False)
        if recovered_as == node.cluster_id:
            why = (
                "this member is frozen, but it must not be reset, because it already belongs to the recovered cluster"
                " that the request names; run `oarlock cluster recover --cancel` to unfreeze it"
            )
            raise AdminConflict("frozen", why, retryable=False)
        return QuarantineCause.RECOVERED, f"its cluster lost its quorum and was recovered as {recovered_as}"
    if node.participation.disabled is not None and node.participation.disabled.state == "Corrupt":
        return QuarantineCause.CORRUPT, node.participation.disabled.why
    if node.participation.stale is not None:
        return QuarantineCause.STALE, node.participation.stale
    if node.participation.removed and node.participation.disabled is None:
        return QuarantineCause.REMOVED, "this member was removed from its cluster"
    if node.participation.removed:
        return (
            QuarantineCause.NOT_A_MEMBER,
            "this member was removed from its cluster, and a newer version wrote its data",
        )
    if node.driver is None:  # Without a driver, the member's configuration is not known.
        # An Outdated member's data is intact. Only a newer version can read the data and decide whether it is needed.
        if node.participation.disabled is not None:
            raise node.participation.disabled.rejection
        raise RequestError("replaying", "this member is still reading its log; try again shortly")
    if node.driver.replica.participant(node.node_id) is not None:
        why = (
            "this member is still listed in its own latest configuration; remove it from the cluster first, with"
            " `oarlock member remove`. Delete its data directory yourself only if the cluster's leader no longer lists"
            " this member in `oarlock member list`"
        )
        raise RequestError("still_a_member", why, retryable=False)
    committed = node.driver.core.committed_placed.configuration
    if any(voter.id == node.node_id for voter in (*committed.voters, *committed.outgoing)):
        why = (
            "this member's removal is not known to be committed, so its cluster may need its vote; try again shortly."
            " If none of the peers that it knows still exists, no peer can confirm the removal. In that case,"
            " make sure that the member was removed, and then delete its data instead"
        )
        raise RequestError("still_a_member", why, retry_after_seconds=1.0)
    return QuarantineCause.NOT_A_MEMBER, "the latest configuration in this member's log did not list this member"


async def _quarantine_and_restart(
    node: Node, request_id: str, cause: QuarantineCause, detail: str
) -> tuple[NodeId, str]:
    await stop_participating(node)
    previous_identity = node.directory.identity
    async with node.identity_writer.lock:  # A concurrent identity update would otherwise restore the old node ID.
        try:
            quarantine = await asyncio.to_thread(node.directory.quarantine, request_id, cause, detail)
        except OSError as e:
            error = disk_error("the data could not be quarantined", e)
            if error.code != "out_of_space" or node.directory.identity is not previous_identity:
                node.fatal(f"{error.message}; on restart, the member finishes or discards the partial reset")
                raise error from e
            disabled = (
                node.participation.disabled
                if node.participation.disabled is not None and node.participation.disabled.survives_restart
                else None
            )
            restart_participating(node, disabled)  # The member keeps its previous identity.
            raise error from e
    log.warning("member_reset", quarantine=quarantine.name, why=cause, node_id=node.node_id)
    restart_participating(node)
    return node.node_id, quarantine.name


async def stop_participating(node: Node) -> None:
    """Stops the member's work until `restart_participating` is called.

    The caller must hold the lock `admin.lifecycle`.
    """
    await node.stop_driver()
    node.transport.drop_all()
    node.driver = None


def restart_participating(node: Node, disabled: Disabled | None = None) -> None:
    """Restarts the member from the current contents of its data directory."""
    node.participation.log_summary, node.participation.stale, node.admin.received_digest = None, None, ""
    if node.participation.examined_id != node.node_id:  # A new node ID means that any copied data was quarantined.
        node.participation.copied_from, node.participation.examined_id = None, node.node_id
    node.participation.disabled = disabled if node.directory.identity.frozen is None else FROZEN
    node.auth.switched_at = node.directory.identity.access_at
    node.auth.refresh()
    node.participation.removed = False
    node.disk.quarantines, node.disk.quarantines_known = (), False
    node.reported.divergence = frozenset()
    node.start_driver()
    node.notify_changed()
