"""Computes the desired configuration for each kind of membership change. This module does no I/O."""

from collections.abc import Callable, Sequence

from oarlock.errors import CallError
from oarlock.wire.admin_models import ConfigurationModel, MemberModel, StatusResponse

Edit = Callable[[ConfigurationModel], tuple[list[MemberModel], list[MemberModel]] | None]
"""Maps the current configuration to the desired (voters, learners), or to None if no change is needed."""


def member_of(status: StatusResponse, *, promote: bool) -> MemberModel:
    """Returns the configuration entry for the member that reported `status`.

    Raises CallError if the member runs on a copied data directory.
    """
    if status.copied_from is not None:
        raise CallError(
            f"{status.node_id} at {status.peer_url} cannot join a cluster, because its data is a copy from"
            f" {status.copied_from}. If this member is actually the original, restart it with its previous --scope."
            " Otherwise, detach it with `oarlock cluster recover`, or start it with an empty data directory",
            reason="copied",
        )
    return MemberModel(id=status.node_id, peer_url=status.peer_url, client_url=status.client_url, promote=promote)


def add_learners(newcomers: Sequence[MemberModel]) -> Edit:
    """Adds members as learners. A learner that has `promote` set becomes a voter once it has caught up."""

    def edit(current: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        present = {m.id for m in (*current.voters, *current.learners)}
        missing = [m for m in newcomers if m.id not in present]
        return (current.voters, [*current.learners, *missing]) if missing else None

    return edit


def check_id(current: ConfigurationModel, node_id: str, kind: str = "member") -> None:
    """Raises CallError unless `node_id` is the node ID of a current or removed member.

    If `node_id` is a member's name or URL, the error suggests that member's node ID.
    """
    if node_id in current.tombstones or node_id in current.member_ids:
        return
    matching_ids = [
        m.id for m in current.members if node_id.rstrip("/") in (m.id.rpartition("-")[0], m.peer_url, m.client_url)
    ]
    if matching_ids:
        raise CallError(
            f"{node_id} is not a node ID: that member's node ID is {' or '.join(matching_ids)}", reason="unknown_member"
        )
    text = f"{node_id} is not a {kind} of this cluster: run `oarlock member list` to see the node IDs"
    raise CallError(text, reason="unknown_member")


def check_address(current: ConfigurationModel, old_id: str, new: MemberModel) -> None:
    """Raises CallError if `new` cannot replace `old_id`, because a different voter has its peer URL."""
    if any(m.id == new.id for m in current.voters):
        return
    for voter in current.voters:
        if voter.id != old_id and voter.peer_url.lower() == new.peer_url.lower():
            code = "address_taken"  # Scripts must see the same code as when the leader rejects the swap.
            raise CallError(
                f"{new.peer_url} is the peer URL of {voter.id}, not of {old_id} ({code}). Nothing was changed. If"
                f" {voter.id} has lost its data, run the command with that node ID instead",
                reason=code,
                problem={"code": code, "status": 409, "retryable": False},
            )


def promote_learner(node_id: str) -> Edit:
    def edit(current: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        if any(m.id == node_id for m in current.voters):
            return None
        if all(m.id != node_id for m in current.learners):
            check_id(current, node_id, "learner")
            raise CallError(
                f"{node_id} was removed, and its node ID cannot be reused: run `oarlock member reset` on that member,"
                " and then add it again",
                reason="unknown_member",
            )
        learners = [m.model_copy(update={"promote": True}) if m.id == node_id else m for m in current.learners]
        return None if learners == current.learners else (current.voters, learners)

    return edit


def update_urls(member: MemberModel) -> Edit:
    """Updates the URLs of a member. The member remains a voter or a learner as before."""

    def edit(current: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        check_id(current, member.id)
        update = {"peer_url": member.peer_url, "client_url": member.client_url}
        moved = [
            [m.model_copy(update=update) if m.id == member.id else m for m in group]
            for group in (current.voters, current.learners)
        ]
        return None if moved == [current.voters, current.learners] else (moved[0], moved[1])

    return edit


def remove_member(node_id: str) -> Edit:
    def edit(current: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        voters = [m for m in current.voters if m.id != node_id]
        learners = [m for m in current.learners if m.id != node_id]
        if len(voters) == len(current.voters) and len(learners) == len(current.learners):
            check_id(current, node_id)
            return None  # The member has already been removed.
        if not voters:
            raise CallError(
                f"{node_id} is the last voter and cannot be removed: to shut the cluster down, stop its members"
            )
        return voters, learners

    return edit


def swap_member(old_id: str, new: MemberModel) -> Edit:
    """Replaces `old_id` with the learner `new` in one joint consensus change.

    If the addition and the removal were separate changes, the cluster would have an even number of voters in between.
    """

    def edit(current: ConfigurationModel) -> tuple[list[MemberModel], list[MemberModel]] | None:
        if any(m.id == new.id for m in current.voters) and all(m.id != old_id for m in current.voters):
            return None
        voters = [m for m in current.voters if m.id not in (old_id, new.id)] + [new]
        return voters, [m for m in current.learners if m.id not in (old_id, new.id)]

    return edit
