"""Repairs a member whose state is damaged, or has diverged because of a bug in a user-defined state machine.

A damaged member rebuilds its state from its own snapshot and log if it can. Otherwise it asks an intact peer, which
need not be the leader. See safety rule 51 (damage never spreads).

    peer                                       damaged member
      | <-- Report(is_damaged) ----------------- |  An earlier release ignores the flag, and so
      | --- StateCondition --------------------> |  never receives a message that it cannot decode.
      | <-- WantState(index) ------------------- |
      | --- TakeState(snapshot) ---------------> |

When a new version of the state machine class becomes active, each member records its state hash. If a member's hash at
that point differs from the leader's, the member replaces its state with the leader's state.

    leader                                     member
      | <-- Report(hash at the activation) ----- |
      | --- TakeState(snapshot) ---------------> |  fetches the snapshot as usual, and rebuilds
      |                                          |  its state from it and the later log entries

Only the state is wrong, so the member keeps its log and the votes that it has cast. Readers see either the complete old
state or the complete new state.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple, Protocol

from oarlock.base.event_logging import log
from oarlock.cluster.transfer_target import choose_transfer_target
from oarlock.machine.errors import StateDamaged, damage_reason, is_damage
from oarlock.peers.messages import Fitness, Report, StateCondition, TakeState, WantState
from oarlock.peers.snapshot_fetch import SnapshotFetchFailed
from oarlock.raft.errors import Busy
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, EntryKind, NodeId, SnapshotMeta
from oarlock.runtime.replacement import rebuild as state_rebuild
from oarlock.runtime.replica.peer_reports import remember
from oarlock.runtime.replica.replica import members_of
from oarlock.storage.errors import LogUnavailable

PAUSE_SECONDS = 10.0  # the delay before the leader offers a snapshot again, in case a member was too busy to accept it
TICK_SECONDS = 0.2
# These durations are multiples of the election timeout.
REPLY_TIMEOUTS = 2  # how long a damaged member waits for its peers' conditions, and how long a condition is valid
OFFER_TIMEOUTS = 6  # how long it waits for a peer to start a snapshot, and how long the peer pauses after a failure
ABSTAIN_TIMEOUTS = 4  # Without a leader for this long, it campaigns, because no other voter may be able to win.
HANDOVER_TIMEOUTS = 4  # the interval between attempts to transfer the leadership, each of which delays writes

RETRY_SECONDS = 5.0
MAX_RETRY_SECONDS = 600.0


class Source(NamedTuple):
    """A peer, or a snapshot of this member. With neither, the state is rebuilt from the whole log."""

    peer: NodeId = NOBODY
    snapshot: SnapshotMeta | None = None

    def __str__(self) -> str:
        return self.peer or (f"the snapshot at index {self.snapshot.index}" if self.snapshot else "the log")


def list_sources(
    snapshots: Sequence[SnapshotMeta],
    log_start: int,
    commit: int,
    peers: Mapping[NodeId, StateCondition],
    leader: NodeId,
) -> list[Source]:
    """Returns the sources from which the log continues, best first. The log has the entries after `log_start`."""
    own = [Source(snapshot=meta) for meta in reversed(snapshots) if log_start <= meta.index <= commit]
    intact = [c for c in peers.values() if c.fitness == Fitness.INTACT and c.applied_index >= max(1, log_start)]
    intact.sort(key=lambda condition: (condition.sender != leader, -condition.applied_index, condition.sender))
    return [*own, *([] if log_start else [Source()]), *(Source(condition.sender) for condition in intact)]


def fitter_voters(
    own: Fitness, voters: Iterable[NodeId], peers: Mapping[NodeId, StateCondition], *, has_waited: bool
) -> list[NodeId]:
    """Returns the best of the voters that should lead instead of this member.

    An earlier release does not report its condition, and counts as intact once this member `has_waited` for reports.
    """
    unknown = Fitness.INTACT if has_waited else own
    fitness = {voter: peers[voter].fitness if voter in peers else unknown for voter in voters}
    return [voter for voter, value in fitness.items() if own > value == min(fitness.values())]


class Failures:
    """Remembers the sources that have failed, so that the member serves clients between ever rarer attempts."""

    def __init__(self) -> None:
        self._delays: dict[str, float] = {}
        self._retry_at: dict[str, float] = {}

    def record(self, source: Source, now: float, *, is_final: bool) -> None:
        delay = self._delays.get(str(source), RETRY_SECONDS)
        self._delays[str(source)] = min(2 * delay, MAX_RETRY_SECONDS)
        self._retry_at[str(source)] = math.inf if is_final else now + delay

    def first_usable(self, sources: Iterable[Source], now: float) -> Source | None:
        return next((source for source in sources if now >= self._retry_at.get(str(source), now)), None)


class StateRepairOwner(state_rebuild.RebuildOwner, Protocol):
    """The part of the driver that StateRepair uses."""

    loop: asyncio.AbstractEventLoop

    def wake(self) -> None: ...
    def fetch(self, source: NodeId, meta: SnapshotMeta) -> None: ...
    def replace_state(self, meta: SnapshotMeta) -> None: ...


class StateRepair:
    def __init__(self, owner: StateRepairOwner) -> None:
        self._owner = owner
        self._wanted: SnapshotMeta | None = None  # the snapshot that will replace this member's state
        self._is_fetched = False
        self._offered_from: int | None = None  # on the leader, the lowest index that an offered snapshot may have
        self._not_before = self._copy_not_before = self._handover_not_before = 0.0
        self._supervising: asyncio.Task[None] | None = None  # runs while the state is damaged
        self._attempt: asyncio.Task[None] | None = None
        self._conditions: dict[NodeId, tuple[float, StateCondition]] = {}  # with the time of arrival
        self._offers: dict[NodeId, SnapshotMeta] = {}

    def receive(self, message: TakeState | WantState | StateCondition | Report) -> None:
        owner, core = self._owner, self._owner.replica.core
        if isinstance(message, Report):
            index, is_copying = owner.environment.applied.index, owner.snapshots.is_taking
            owner.replica.outputs.send(StateCondition(core.node_id, message.sender, self._fitness, index, is_copying))
        elif isinstance(message, StateCondition):
            remember(self._conditions, message.sender, (owner.host.monotonic(), message))
        elif isinstance(message, WantState):
            self._on_request(message)
        elif message.is_requested:
            remember(self._offers, message.sender, message.meta)
        elif not owner.integrity.damaged:
            self.on_offer(message)

    async def close(self) -> None:
        for task in filter(None, (self._supervising, self._attempt)):
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    # -- a damaged state --------------------------------------------------------------------------------------------

    def start(self) -> None:
        """Starts to repair the damaged state, unless a repair is in progress."""
        if self._supervising is None or self._supervising.done():
            self._supervising = self._owner.loop.create_task(self._supervise())

    @property
    def _fitness(self) -> Fitness:
        integrity = self._owner.integrity
        if integrity.is_out_of_service:
            return Fitness.OUT_OF_SERVICE
        return Fitness.DAMAGED if integrity.damaged else Fitness.INTACT

    def _timeouts_since(self, time: float) -> float:
        return (self._owner.host.monotonic() - time) / self._owner.settings.election_timeout_seconds

    def _peers(self) -> dict[NodeId, StateCondition]:
        return {peer: c for peer, (at, c) in self._conditions.items() if self._timeouts_since(at) <= REPLY_TIMEOUTS}

    async def _supervise(self) -> None:
        owner, core, integrity = self._owner, self._owner.replica.core, self._owner.integrity
        started_at = led_at = owner.host.monotonic()
        failures = Failures()
        while integrity.damaged and not owner.halted:
            now, configuration = owner.host.monotonic(), core.placed.configuration
            voters = [m for m in members_of(configuration.voters, configuration.outgoing) if m != core.node_id]
            others = [*voters, *(m.id for m in configuration.learners if m.id != core.node_id)]
            for peer in others:
                owner.replica.outputs.send(owner.replica.reports.damage_report(peer))
            has_waited = self._timeouts_since(started_at) > REPLY_TIMEOUTS or self._peers().keys() >= set(others)
            if self._attempt is None or self._attempt.done():
                self._start_attempt(failures, has_waited=has_waited)
            led_at = now if core.leader else led_at
            core.abstain(
                integrity.is_out_of_service and bool(voters) and self._timeouts_since(led_at) < ABSTAIN_TIMEOUTS
            )
            if core.role is Role.LEADER and now >= self._handover_not_before:
                self._hand_over(has_waited=has_waited)
            owner.wake()
            await asyncio.sleep(TICK_SECONDS)
        core.abstain(False)

    def _hand_over(self, *, has_waited: bool) -> None:
        owner, core, now = self._owner, self._owner.replica.core, self._owner.host.monotonic()
        responding = [m.id for m in core.placed.configuration.voters if core.contacts().get(m.id)]
        fitter = fitter_voters(self._fitness, responding, self._peers(), has_waited=has_waited)
        peers = [(p.id, p.match, None if p.contact_at is None else now - p.contact_at) for p in core.peers.values()]
        if (target := choose_transfer_target(peers, fitter)) is not None:
            self._handover_not_before = now + HANDOVER_TIMEOUTS * owner.settings.election_timeout_seconds
            core.transfer(target, now)

    def _start_attempt(self, failures: Failures, *, has_waited: bool) -> None:
        owner, core = self._owner, self._owner.replica.core
        if core.awaited_snapshot is not None or core.installed_index > owner.replica.applied_index:
            owner.integrity.set_repairable(True)  # The leader's snapshot is about to replace the state.
            return
        metas, log_start = owner.snapshots.inventory.metas, owner.log_tail.first_index - 1
        sources = list_sources(metas, log_start, core.commit_index, self._peers(), core.leader)
        source = failures.first_usable(sources, owner.host.monotonic())
        if source is not None:
            self._attempt = owner.loop.create_task(self._repair_from(source, failures))
        if source is not None or has_waited:
            owner.integrity.set_repairable(source is not None)

    async def _repair_from(self, source: Source, failures: Failures) -> None:
        owner, snapshots = self._owner, self._owner.snapshots
        log.warning("state_repair_started", source=str(source))
        try:
            with owner.log_tail.hold(owner.log_tail.first_index - 1):
                if source.peer:
                    await self._repair_from_peer(source.peer)
                else:
                    await state_rebuild.from_own_data(owner, source.snapshot)
        except state_rebuild.Superseded:
            return
        except Exception as error:
            is_final = not source.peer and (is_damage(error) or isinstance(error, LogUnavailable))
            failures.record(source, owner.host.monotonic(), is_final=is_final)
            log.warning("state_repair_failed", source=str(source), why=damage_reason(error) or repr(error))
            return
        if snapshots.newest is not None and snapshots.newest != source.snapshot and not owner.halted:
            snapshots.reverify(snapshots.newest)  # It could not repair the state, so it may have to be replaced.

    async def _repair_from_peer(self, peer: NodeId) -> None:
        owner, own_id = self._owner, self._owner.replica.core.node_id
        request = WantState(own_id, peer, min(owner.replica.applied_index, self._conditions[peer][1].applied_index))
        self._offers.clear()
        asked_at = copying_at = owner.host.monotonic()
        while (meta := self._offers.get(peer)) is None or meta.index < request.index:
            condition = self._peers().get(peer)
            if condition is None or condition.fitness != Fitness.INTACT:
                raise ConnectionError("the peer has stopped responding, or its state is damaged too")
            copying_at = owner.host.monotonic() if condition.is_copying else copying_at
            if self._timeouts_since(asked_at) > OFFER_TIMEOUTS and self._timeouts_since(copying_at) > REPLY_TIMEOUTS:
                raise TimeoutError("the peer cannot take a snapshot; see its log")
            owner.replica.outputs.send(request)
            owner.wake()
            await asyncio.sleep(TICK_SECONDS)
        try:
            await state_rebuild.from_peer(owner, peer, meta)
        except (StateDamaged, SnapshotFetchFailed):
            owner.replica.outputs.send(WantState(own_id, peer, meta.index, is_rejected=True))
            raise

    def _on_request(self, request: WantState) -> None:
        """Offers a snapshot to a damaged peer, or starts to take one. The peer repeats its request."""
        owner, snapshots, core = self._owner, self._owner.snapshots, self._owner.replica.core
        newest, now = snapshots.newest, owner.host.monotonic()
        if request.is_rejected:
            if newest is not None and newest.index == request.index:
                snapshots.reverify(newest)
        elif newest is not None and newest.index >= request.index and snapshots.file_for(newest.digest) is not None:
            snapshots.record_transfer(request.sender, newest.digest)
            owner.replica.outputs.send(TakeState(core.node_id, request.sender, core.term, newest, is_requested=True))
        elif not snapshots.is_taking and (snapshots.failure is None or now >= self._copy_not_before):
            self._copy_not_before = now + OFFER_TIMEOUTS * owner.settings.election_timeout_seconds
            snapshots.take_in_background()

    # -- a diverged state -------------------------------------------------------------------------------------------

    def offer(self) -> None:
        """On the leader, offers a snapshot to the members that must replace their state. Called once a second."""
        owner, core = self._owner, self._owner.replica.core
        diverged = owner.replica.reports.peers_with_other_origin if core.role is Role.LEADER else []
        peers = [peer for peer in diverged if not owner.snapshots.is_serving(peer)]
        now, newest = owner.host.monotonic(), owner.snapshots.newest
        if not peers or now < self._not_before:
            self._offered_from = None
        elif self._offered_from is None:  # Propose a no-op, so that even an idle cluster can take a newer snapshot.
            with suppress(Busy):
                self._offered_from, _ = core.propose(core.node_id.encode(), now, EntryKind.NOOP)
                owner.wake()
        elif newest is not None and newest.index >= self._offered_from:
            self._offered_from, self._not_before = None, now + PAUSE_SECONDS
            for peer in peers:
                owner.replica.outputs.send(TakeState(core.node_id, peer, core.term, newest))
            owner.wake()
        elif owner.environment.applied.index >= self._offered_from:
            owner.snapshots.take_in_background()

    def on_offer(self, message: TakeState) -> None:
        """Handles the leader's offer of a snapshot.

        The snapshot is accepted only if it is newer than all local snapshots. A member starts from its newest snapshot,
        so if one of the local snapshots remained the newest, a restart would bring back the wrong state.
        """
        owner, snapshots, core = self._owner, self._owner.snapshots, self._owner.replica.core
        newest, meta = snapshots.newest, message.meta
        is_later = newest is None or newest.index < meta.index
        is_free = self._wanted is None and core.awaited_snapshot is None and not snapshots.is_taking
        if is_later and is_free and (message.sender, message.term) == (core.leader, core.term):
            log.warning("state_replacement_started", leader=message.sender, index=meta.index)
            self._wanted, snapshots.suspended = meta, True
            owner.fetch(message.sender, meta)
        elif newest is not None and newest.index == meta.index:
            snapshots.pause(2 * PAUSE_SECONDS)  # Pause local snapshots, so that the next offer can be newer.

    def fetched(self, meta: SnapshotMeta) -> bool:
        """Handles a fetched snapshot. Returns False if it was not fetched for a repair."""
        if meta != self._wanted:
            return False
        self._is_fetched = True
        self.applied()
        return True

    def applied(self) -> None:
        """Replaces the state once this member has applied the log up to the index of the fetched snapshot."""
        owner, meta = self._owner, self._wanted
        if not self._is_fetched or meta is None or owner.environment.applied.index < meta.index:
            return
        self._is_fetched = False
        if owner.log_tail.first_index <= meta.index + 1:
            owner.replace_state(meta)
        else:
            self.finish()  # The entries after the snapshot have been compacted. The leader will offer a newer snapshot.

    def finish(self) -> None:
        """Ends the repair, because the state was replaced or the snapshot could not be fetched or used."""
        self._wanted, self._is_fetched = None, False
        self._owner.snapshots.suspended = False
