"""Implements membership changes, one at a time. Any change to the voters uses joint consensus (thesis 4.3).

    old ──append──> joint (majorities of old and new) ──committed──> final (majority of new) ──committed──> done
                      │ active when appended, rolled back when truncated
                      └ any leader continues from here once its own no-op and the joint entry are committed

Invariants:
* A change can start only when the latest configuration is committed.
* Every step is derived from the log alone, so that any later leader can continue the change.
* The ID of a removed member becomes a tombstone and can never be added again.

Details of safety rules 12 (conditional membership changes), 13 (unique peer URLs and promotion), 14 (joint consensus)
and 15 (IDs are never reused):

* A learner without the flag `promote` may share the URL of the voter that it replaces. Two existing voters may share a
  URL temporarily, so that swapped addresses can be updated one at a time.
* The flag `promote` is replicated, so it survives leader changes. The leader promotes all flagged learners in one joint
  change, so a cluster that grows from three to five voters never has four.
* A membership request returns when the final configuration is committed, or with 504 and the outcome `unknown`.
* A leader that is not among the new voters does not count toward their majority, for commits or for reads. After the
  final commit, it sends `TimeoutNow` to the most up-to-date reachable voter, and steps down.
* The ID in `if_config` is `<term>.<index>`, because entries of different terms can have the same index. A change fails
  with 412 if that ID is outdated, the configuration is uncommitted or joint, or the leader's no-op is uncommitted.
* The configuration keeps the latest 4,096 tombstones.
"""

import re
from collections.abc import Iterable, Sequence
from itertools import combinations

import msgspec

from oarlock.raft import quorum, transfer
from oarlock.raft.configurations import encode
from oarlock.raft.errors import Busy, ConfigurationRefused, NotLeader
from oarlock.raft.replication import append_entry, in_contact, is_working
from oarlock.raft.state import RaftState, Role
from oarlock.raft.types import NOBODY, Configuration, EntryKind, Member, NodeId

MAX_TOMBSTONES = 4096
_ID = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*-[0-9a-f]{16}")


# -- computing the next configuration (pure functions) ----------------------------------------------------------------


def first_step(old: Configuration, voters: Sequence[Member], learners: Sequence[Member]) -> Configuration:
    """Returns the configuration that starts a membership change. `old` is the configuration before the change.

    If the voters change, the result is a joint configuration. Otherwise the change needs no further step.

    Removed learners become tombstones immediately, because no majority needs their votes. Removed voters are listed in
    `outgoing`, and become tombstones in the final configuration.
    """
    new_voters = tuple(msgspec.structs.replace(voter, promote=False) for voter in voters)
    same_voters = sorted(_ids(new_voters)) == sorted(_ids(old.voters))
    present = _ids((*new_voters, *learners))
    dropped = [id for id in _ids(old.learners) if id not in present]
    return Configuration(
        voters=new_voters,
        learners=tuple(learners),
        outgoing=() if same_voters else old.voters,
        tombstones=_add_tombstones(old.tombstones, dropped),
        min_voters=0 if len(new_voters) >= old.min_voters else old.min_voters,
    )


def last_step(joint: Configuration) -> Configuration:
    """Returns the final configuration that follows a joint configuration."""
    present = _ids((*joint.voters, *joint.learners))
    dropped = [id for id in _ids(joint.outgoing) if id not in present]
    return msgspec.structs.replace(joint, outgoing=(), tombstones=_add_tombstones(joint.tombstones, dropped))


def _add_tombstones(tombstones: tuple[NodeId, ...], dropped: Iterable[NodeId]) -> tuple[NodeId, ...]:
    return tuple(dict.fromkeys((*tombstones, *dropped)))[-MAX_TOMBSTONES:]


def _ids(members: Iterable[Member]) -> list[NodeId]:
    return [member.id for member in members]


# -- handling a request -----------------------------------------------------------------------------------------------


def change(state: RaftState, voters: Sequence[Member], learners: Sequence[Member], if_config: str) -> tuple[int, int]:
    """Appends the first entry of a change and returns its (index, term).

    If the request changes nothing, returns the (index, term) of the active configuration instead.
    Raises NotLeader, ConfigurationRefused, or Busy during a leadership transfer.
    """
    if state.role is not Role.LEADER:
        raise NotLeader(state.leader)
    if state.transferring != NOBODY:
        raise Busy("a leadership transfer is in progress; retry shortly")
    _check_form(voters, learners)
    _check_precondition(state, if_config)
    latest = state.configurations.latest
    _check_members(state, latest.configuration, voters, learners)
    step = first_step(latest.configuration, voters, learners)
    if step == latest.configuration:
        return latest.index, latest.term
    entry = append_entry(state, EntryKind.CONFIGURATION, encode(step))
    return entry.index, entry.term


def _check_form(voters: Sequence[Member], learners: Sequence[Member]) -> None:
    ids = _ids((*voters, *learners))
    if not voters:
        raise ConfigurationRefused("bad_request", "a configuration must have at least one voter")
    for id in ids:
        if not _ID.fullmatch(id):
            raise ConfigurationRefused(
                "bad_request", f"the node ID {id!r} does not have the form <name>-<16 hex digits>"
            )
        if ids.count(id) > 1:
            raise ConfigurationRefused("bad_request", f"the node ID {id} is listed more than once")


def _check_precondition(state: RaftState, if_config: str) -> None:
    latest = state.configurations.latest
    if not state.noop_committed:
        raise ConfigurationRefused(
            "precondition_failed", "the leader has not yet committed an entry in its term; retry shortly"
        )
    if latest.index > state.commit or latest.configuration.outgoing:
        raise ConfigurationRefused(
            "precondition_failed", "another membership change is in progress; retry when it has finished"
        )
    if latest.id != if_config:
        raise ConfigurationRefused(
            "precondition_failed",
            f"the current configuration is {latest.id}, but the request expects {if_config}; read the"
            " configuration again and retry",
        )


def _shared_addresses(voters: Iterable[Member], learners: Iterable[Member]) -> set[frozenset[NodeId]]:
    """Returns the pairs of members that share a peer URL. Learners count only if they are marked for promotion.

    One process cannot serve as two voters. A replacement learner may share the URL of the voter that it will replace,
    as long as the learner is not marked for promotion.
    """
    ids_by_url: dict[str, list[NodeId]] = {}
    for member in (*voters, *(learner for learner in learners if learner.promote)):
        ids_by_url.setdefault(member.peer_url.lower(), []).append(member.id)
    return {frozenset(pair) for ids in ids_by_url.values() for pair in combinations(ids, 2)}


def _check_addresses(old: Configuration, voters: Sequence[Member], learners: Sequence[Member]) -> None:
    """Raises ConfigurationRefused if a new voter, or a learner newly marked for promotion, has a duplicate peer URL.

    Two kinds of duplicate are allowed. A duplicate that an older release accepted may remain, because rejecting it
    would block all further changes. Two existing voters may also share a URL, because swapping their addresses takes
    two changes, and both have the same URL in between.
    """
    present = {*_ids(old.voters), *(learner.id for learner in old.learners if learner.promote)}
    for pair in _shared_addresses(voters, learners) - _shared_addresses(old.voters, old.learners):
        if pair <= present:
            continue
        newcomer, existing = sorted(pair, key=lambda id: id in _ids(old.voters))
        url = next(member.peer_url for member in (*voters, *learners) if member.id == existing)
        why = (
            f"{existing} already has the peer URL {url}. If {newcomer} replaces that member, for example after a disk"
            f" failure, run: oarlock member replace {existing} {url}"
        )
        raise ConfigurationRefused("address_taken", why)


def _check_members(state: RaftState, old: Configuration, voters: Sequence[Member], learners: Sequence[Member]) -> None:
    for member in (*voters, *learners):
        if member.id in old.tombstones:
            raise ConfigurationRefused(
                "tombstoned",
                f"{member.id} was removed from the cluster and cannot rejoin with that ID; reset its data first",
            )
    _check_addresses(old, voters, learners)
    old_voters, new_voters = _ids(old.voters), _ids(voters)
    for id in new_voters:
        if id not in old_voters and not (id in _ids(old.learners) and is_caught_up(state, id)):
            raise ConfigurationRefused(
                "not_caught_up",
                f"{id} is neither a voter nor a caught-up learner; it must first join as a learner, receive the log and"
                " apply it to an intact state",
            )
    if sorted(old_voters) != sorted(new_voters) and not _would_keep_quorum(state, new_voters):
        raise ConfigurationRefused(
            "would_lose_quorum",
            "the change would lose quorum, because the leader is not in contact with a majority of the new voters"
            " that can store entries",
        )


def is_caught_up(state: RaftState, node: NodeId) -> bool:
    """Returns whether `node` is responding, has a recent log, and has applied a state that it can serve.

    The log must have all entries that were committed one heartbeat interval ago. The current commit index would be too
    strict a target. Under load, it advances all the time, so even a healthy learner might never reach it. The log alone
    is not enough, because a learner acknowledges a snapshot before it has installed it. See safety rule 13 (unique peer
    URLs and promotion).
    """
    peer = state.peers.get(node)
    if peer is None or not state.within_election_timeout(peer.contact_at):
        return False
    return peer.match >= state.caught_up_from and peer.has_state


def _would_keep_quorum(state: RaftState, voters: Sequence[NodeId]) -> bool:
    """Returns whether a majority of `voters` responded recently, and is not impaired.

    Unlike `in_contact`, this function does not count a new peer that has never responded.
    """
    return quorum.agreed(
        (tuple(voters),),
        lambda node: (
            node == state.id
            or (is_working(state, node) and state.within_election_timeout(state.peers[node].contact_at))
        ),
    )


# -- steps that the leader takes automatically ------------------------------------------------------------------------


def advance(state: RaftState) -> bool:
    """Continues a membership change on the leader. Returns whether an entry was appended.

    The next step is to leave a joint configuration, to transfer leadership if the leader is no longer a voter, or to
    promote learners.

    The core calls this function after every input, so that a blocked step is retried. The calls stop when this function
    sets `membership_is_stable`, which means that no step remains.
    """
    latest = state.configurations.latest
    _drop_removed_peers(state)
    if not state.noop_committed or latest.index > state.commit or state.transferring != NOBODY:
        return False
    configuration = latest.configuration
    if configuration.outgoing:
        append_entry(state, EntryKind.CONFIGURATION, encode(last_step(configuration)))
        return True
    if transfer.leads_from_outside(state):
        transfer.begin(state, _best_voter(state), "removal")
        return False
    awaited = any(learner.promote for learner in configuration.learners)
    state.membership_is_stable = not awaited and not any(peer.leaving for peer in state.peers.values())
    return awaited and _promote(state, configuration)


def _promote(state: RaftState, old: Configuration) -> bool:
    """Promotes all learners that have `promote` set.

    Nothing happens until all of these learners have caught up. They are promoted in one change, so that the cluster
    does not pass through an even number of voters. See safety rule 13 (unique peer URLs and promotion).
    """
    ready = tuple(learner for learner in old.learners if learner.promote)
    if not ready or not all(is_caught_up(state, learner.id) for learner in ready):
        return False
    voters = (*old.voters, *ready)
    if not _would_keep_quorum(state, _ids(voters)):
        return False
    learners = tuple(learner for learner in old.learners if not learner.promote)
    append_entry(state, EntryKind.CONFIGURATION, encode(first_step(old, voters, learners)))
    return True


def _best_voter(state: RaftState) -> NodeId:
    voters = _ids(state.configurations.latest.configuration.voters)
    return max(voters, key=lambda node: (is_working(state, node), in_contact(state, node), state.peers[node].match))


def _drop_removed_peers(state: RaftState) -> None:
    """Stops tracking a removed member once it knows of its removal.

    If the member does not respond, the leader gives up one election timeout after the removal is committed.
    """
    for node, peer in list(state.peers.items()):
        if not peer.leaving or peer.leaving > state.commit:
            continue
        if peer.leave_at is None:
            peer.leave_at = state.now + state.options.election_timeout_seconds
        if 0 < peer.removal_round <= peer.acked_round or state.now >= peer.leave_at:
            del state.peers[node]
