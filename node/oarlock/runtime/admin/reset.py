"""Resets a member: moves its data into a quarantine and restarts it as an Idle member with a new node ID.

Invariants:
* A reset renames the data and never deletes it. The quarantine records the reason (see storage/quarantine.py).
* The reset is rejected if the cluster may still depend on the member.
* If the disk fails partway through, the member may have neither its old data nor a new identity, so the process exits.
"""

from collections.abc import Callable
from functools import partial

from oarlock.base.event_logging import log
from oarlock.raft.types import NodeId
from oarlock.runtime.errors import FROZEN, AdminConflict, RequestError
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.storage.quarantine import QuarantineCause


async def reset(
    lifecycle: Lifecycle, request_id: str, node_id: NodeId, recovered_as: str | None, on_reset: Callable[[], None]
) -> tuple[NodeId, str]:
    """Quarantines this member's data, and restarts the member as Idle with a new node ID.

    Returns the new node ID and the name of the quarantine. Repeating a request returns the same result, without
    calling `on_reset` again.

    Raises RequestError in these cases:
    * `node_id` is not this member's ID.
    * The latest configuration in the member's log lists the member, or the committed configuration lists it as a voter.
      This check is skipped for a member that is Corrupt, Stale or Removed.
    * The member is frozen, and `recovered_as` is missing or names the member's own cluster. To reset a frozen member,
      set `recovered_as` to the ID of the new cluster that the quorum recovery created.
    """
    directory = lifecycle.parts.directory
    async with lifecycle.exclusive:
        identity = directory.identity
        for record in identity.reset_requests:
            if record.request_id == request_id:
                return record.node_id, record.quarantine
        if node_id != identity.node_id:
            raise RequestError("wrong_node", f"this member is {identity.node_id}, not {node_id}", retryable=False)
        lifecycle.check_alive()
        cause, detail = _quarantine_cause(lifecycle, recovered_as)
        async with lifecycle.restarting("for a reset"):
            move = partial(directory.quarantine, request_id, cause, detail)
            quarantine = await lifecycle.replace_data(move, "reset", "the data could not be quarantined")
            log.warning("member_reset", quarantine=quarantine.name, why=cause, node_id=directory.identity.node_id)
        on_reset()
        return directory.identity.node_id, quarantine.name


def _quarantine_cause(lifecycle: Lifecycle, recovered_as: str | None) -> tuple[QuarantineCause, str]:
    """Returns the reason why the member's data can be quarantined. Raises RequestError if the cluster may need it.

    The reason determines whether the quarantine may later be deleted automatically. If several reasons apply, this
    function prefers one that forbids automatic deletion.
    """
    identity, participation, driver = lifecycle.parts.directory.identity, lifecycle.participation, lifecycle.driver
    if participation.disabled is FROZEN:
        if recovered_as is None:
            why = (
                "this member is frozen, and it may hold the last copy of its cluster's data; finish the recovery with"
                " `oarlock cluster recover`, which also resets this member"
            )
            raise AdminConflict("frozen", why, retryable=False)
        if recovered_as == identity.cluster_id:
            why = (
                "this member is frozen, but it must not be reset, because it already belongs to the recovered cluster"
                " that the request names; run `oarlock cluster recover --cancel` to unfreeze it"
            )
            raise AdminConflict("frozen", why, retryable=False)
        return QuarantineCause.RECOVERED, f"its cluster lost its quorum and was recovered as {recovered_as}"
    if participation.disabled is not None and participation.disabled.state == "Corrupt":
        return QuarantineCause.CORRUPT, participation.disabled.why
    if participation.stale is not None:
        return QuarantineCause.STALE, participation.stale
    if participation.removed and participation.disabled is None:
        return QuarantineCause.REMOVED, "this member was removed from its cluster"
    if participation.removed:
        return (
            QuarantineCause.NOT_A_MEMBER,
            "this member was removed from its cluster, and a newer version wrote its data",
        )
    if driver is None:  # Without a driver, the member's configuration is not known.
        # An Outdated member's data is intact. Only a newer version can read the data and decide whether it is needed.
        if participation.disabled is not None:
            raise participation.disabled.rejection
        raise RequestError("replaying", "this member is still reading its log; try again shortly")
    if driver.replica.participant(identity.node_id) is not None:
        why = (
            "this member is still listed in its own latest configuration; remove it from the cluster first, with"
            " `oarlock member remove`. Delete its data directory yourself only if the cluster's leader no longer lists"
            " this member in `oarlock member list`"
        )
        raise RequestError("still_a_member", why, retryable=False)
    if identity.node_id in driver.core.committed_placed.configuration.voter_ids:
        why = (
            "this member's removal is not known to be committed, so its cluster may need its vote; try again shortly."
            " If none of the peers that it knows still exists, no peer can confirm the removal. In that case,"
            " make sure that the member was removed, and then delete its data instead"
        )
        raise RequestError("still_a_member", why, retry_after_seconds=1.0)
    return QuarantineCause.NOT_A_MEMBER, "the latest configuration in this member's log did not list this member"
