"""Repairs a member whose state is damaged.

A damaged member rebuilds its state from its own snapshot and log if it can. Otherwise it asks an intact peer, which
need not be the leader. See safety rule 51 (damage never spreads).

    peer                                       damaged member
      | <-- Report(is_damaged) ----------------- |  An earlier release ignores the flag, and so
      | --- StateCondition --------------------> |  never receives a message that it cannot decode.
      | <-- WantState(index) ------------------- |
      | --- TakeState(snapshot) ---------------> |

Only the state is wrong, so the member keeps its log and the votes that it has cast. Readers see either the complete old
state or the complete new state.

Details of safety rule 51 (damage never spreads):

* The member reports `Lagging`, because the operator would replace a `Corrupt` member.
* While a repair is possible, it serves no clients, transfers leadership and does not campaign. After four election
  timeouts without a leader, it campaigns anyway, because it may have the only complete log.
* Open watches end before every repair does, because they can have missed events, or be ahead of the new state. They end
  as compacted, because clients resume after any other error.
* If no intact copy exists, the member keeps the damaged file.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.cluster.transfer_target import choose_transfer_target
from oarlock.machine.errors import StateDamaged, StateOutOfSpace, damage_reason, is_damage
from oarlock.peers.messages import Fitness, Report, StateCondition, TakeState, WantState
from oarlock.peers.snapshot_fetch import SnapshotFetchFailed
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, NodeId, SnapshotMeta
from oarlock.runtime.context import Context
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.replacement.rebuild import Rebuild, Superseded
from oarlock.runtime.replacement.replacer import Replacer
from oarlock.runtime.replica.peer_reports import remember
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.snapshots.fetcher import Pace, download_pace
from oarlock.runtime.snapshots.snapshotter import Snapshotter
from oarlock.runtime.state.state_file import StateFile
from oarlock.storage.errors import LogUnavailable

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


def fitter_voters(own: Fitness, voters: Iterable[NodeId], peers: Mapping[NodeId, StateCondition]) -> list[NodeId]:
    """Returns the best of the voters that have reported their condition, and should lead instead of this member."""
    fitness = {voter: peers[voter].fitness for voter in voters if voter in peers}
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


class StateRepair:
    """`download` fetches a peer's snapshot into a file. `on_rebuilt` is called after the switch to an intact state."""

    def __init__(
        self,
        context: Context,
        replica: Replica,
        state: StateFile,
        log_tail: LogTail,
        snapshots: Snapshotter,
        replacer: Replacer,
        download: Callable[[NodeId, SnapshotMeta, Path, Pace], Awaitable[None]],
        on_rebuilt: Callable[[], None],
    ) -> None:
        self._context, self._replica, self._state = context, replica, state
        self._log_tail, self._snapshots, self._replacer = log_tail, snapshots, replacer
        self._download, self._on_rebuilt = download, on_rebuilt
        self._copy_not_before = self._handover_not_before = 0.0
        self._supervising: asyncio.Task[None] | None = None  # runs while the state is damaged
        self._attempt: asyncio.Task[None] | None = None
        self._conditions: dict[NodeId, tuple[float, StateCondition]] = {}  # with the time of arrival
        self._offers: dict[NodeId, SnapshotMeta] = {}

    def receive(self, message: TakeState | WantState | StateCondition | Report) -> None:
        core = self._replica.core
        if isinstance(message, Report):
            index, is_copying = self._state.environment.applied.index, self._snapshots.is_taking
            self._replica.outputs.send(StateCondition(core.node_id, message.sender, self._fitness, index, is_copying))
        elif isinstance(message, StateCondition):
            remember(self._conditions, message.sender, (self._context.now(), message))
        elif isinstance(message, WantState):
            self._on_request(message)
        else:
            remember(self._offers, message.sender, message.meta)

    async def close(self) -> None:
        for task in filter(None, (self._supervising, self._attempt)):
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)

    def start(self) -> None:
        """Starts to repair the damaged state, unless a repair is in progress."""
        if self._supervising is None or self._supervising.done():
            self._supervising = self._context.loop.create_task(self._supervise())

    @property
    def _fitness(self) -> Fitness:
        integrity = self._state.integrity
        if integrity.is_out_of_service:
            return Fitness.OUT_OF_SERVICE
        return Fitness.DAMAGED if integrity.damaged else Fitness.INTACT

    def _timeouts_since(self, time: float) -> float:
        return (self._context.now() - time) / self._context.settings.election_timeout_seconds

    def _peers(self) -> dict[NodeId, StateCondition]:
        return {peer: c for peer, (at, c) in self._conditions.items() if self._timeouts_since(at) <= REPLY_TIMEOUTS}

    async def _supervise(self) -> None:
        context, core, integrity = self._context, self._replica.core, self._state.integrity
        started_at = led_at = context.now()
        failures = Failures()
        while integrity.damaged and not context.halted:
            now, configuration = context.now(), core.placed.configuration
            voters = [m for m in configuration.voter_ids if m != core.node_id]
            others = [*voters, *(m.id for m in configuration.learners if m.id != core.node_id)]
            for peer in others:
                self._replica.outputs.send(self._replica.reports.damage_report(peer))
            has_waited = self._timeouts_since(started_at) > REPLY_TIMEOUTS or self._peers().keys() >= set(others)
            if self._attempt is None or self._attempt.done():
                self._start_attempt(failures, has_waited=has_waited)
            led_at = now if core.leader else led_at
            core.abstain(
                integrity.is_out_of_service and bool(voters) and self._timeouts_since(led_at) < ABSTAIN_TIMEOUTS
            )
            if core.role is Role.LEADER and now >= self._handover_not_before:
                self._hand_over()
            context.wake()
            await asyncio.sleep(TICK_SECONDS)
        core.abstain(False)

    def _hand_over(self) -> None:
        core, now = self._replica.core, self._context.now()
        responding = [m.id for m in core.placed.configuration.voters if core.contacts().get(m.id)]
        fitter = fitter_voters(self._fitness, responding, self._peers())
        peers = [
            (p.id, p.match, None if p.contact_at is None else now - p.contact_at, p.is_impaired)
            for p in core.peers.values()
        ]
        if (target := choose_transfer_target(peers, fitter)) is not None:
            self._handover_not_before = now + HANDOVER_TIMEOUTS * self._context.settings.election_timeout_seconds
            core.transfer(target, now, TransferReason.DAMAGE)

    def _start_attempt(self, failures: Failures, *, has_waited: bool) -> None:
        core = self._replica.core
        if core.awaited_snapshot is not None or core.installed_index > self._replica.applied_index:
            self._state.integrity.set_repairable(True)  # The leader's snapshot is about to replace the state.
            return
        metas, log_start = self._snapshots.inventory.metas, self._log_tail.first_index - 1
        sources = list_sources(metas, log_start, core.commit_index, self._peers(), core.leader)
        source = failures.first_usable(sources, self._context.now())
        if source is not None:
            self._attempt = self._context.loop.create_task(self._repair_from(source, failures))
        if source is not None or has_waited:
            self._state.integrity.set_repairable(source is not None)

    async def _repair_from(self, source: Source, failures: Failures) -> None:
        snapshots = self._snapshots
        log.warning("state_repair_started", source=str(source))
        try:
            with self._log_tail.hold(self._log_tail.first_index - 1):
                if source.peer:
                    await self._repair_from_peer(source.peer)
                else:
                    await self._rebuild(partial(self._copy_own_snapshot, source.snapshot), NOBODY)
        except Superseded:
            return
        except Exception as error:
            is_final = not source.peer and (is_damage(error) or isinstance(error, LogUnavailable))
            failures.record(source, self._context.now(), is_final=is_final)
            log.warning("state_repair_failed", source=str(source), why=damage_reason(error) or repr(error))
            return
        if snapshots.newest is not None and snapshots.newest != source.snapshot and not self._context.halted:
            snapshots.reverify(snapshots.newest)  # It could not repair the state, so it may have to be replaced.

    async def _repair_from_peer(self, peer: NodeId) -> None:
        context, own_id = self._context, self._replica.core.node_id
        request = WantState(own_id, peer, min(self._replica.applied_index, self._conditions[peer][1].applied_index))
        self._offers.clear()
        asked_at = copying_at = context.now()
        while (meta := self._offers.get(peer)) is None or meta.index < request.index:
            condition = self._peers().get(peer)
            if condition is None or condition.fitness != Fitness.INTACT:
                raise ConnectionError("the peer has stopped responding, or its state is damaged too")
            copying_at = context.now() if condition.is_copying else copying_at
            if self._timeouts_since(asked_at) > OFFER_TIMEOUTS and self._timeouts_since(copying_at) > REPLY_TIMEOUTS:
                raise TimeoutError("the peer cannot take a snapshot; see its log")
            self._replica.outputs.send(request)
            context.wake()
            await asyncio.sleep(TICK_SECONDS)
        try:
            await self._rebuild(partial(self._download_state, peer, meta), peer)
        except StateDamaged, SnapshotFetchFailed:
            self._replica.outputs.send(WantState(own_id, peer, meta.index, is_rejected=True))
            raise

    async def _rebuild(self, write: Callable[[Path], Awaitable[None]], peer: NodeId) -> None:
        await self._replacer.replace(
            Rebuild(self._context, self._replica, self._state, self._replacer, write, peer, self._on_rebuilt)
        )

    async def _copy_own_snapshot(self, meta: SnapshotMeta | None, path: Path) -> None:
        """Writes nothing if there is no snapshot, so that the whole log is applied to an empty state."""
        if meta is not None:
            await self._check_space(meta)
            if not await self._snapshots.inventory.has_intact(meta):
                raise StateDamaged("the snapshot does not match its digest")
            await self._snapshots.inventory.copy_to(meta, path)
            await self._state.verify_copy(path, urgent=True)  # An earlier release may have copied the damage.

    async def _download_state(self, peer: NodeId, meta: SnapshotMeta, path: Path) -> None:
        """Downloads directly into the new state file, because the disk may have no room for a third copy."""
        await self._check_space(meta)
        await self._download(peer, meta, path, download_pace(self._context, self._snapshots.inventory, meta, path))
        await self._state.verify_copy(path, urgent=True)

    async def _check_space(self, meta: SnapshotMeta) -> None:
        needed = meta.size_bytes + self._context.settings.tuning.segment_bytes
        if (free := await asyncio.to_thread(self._context.directory.free_bytes)) < needed:
            raise StateOutOfSpace(f"the repair needs {needed} bytes, but only {free} bytes are free; expand the volume")

    def _on_request(self, request: WantState) -> None:
        """Offers a snapshot to a damaged peer, or starts to take one. The peer repeats its request."""
        snapshots, core = self._snapshots, self._replica.core
        newest, now = snapshots.newest, self._context.now()
        if request.is_rejected:
            if newest is not None and newest.index == request.index:
                snapshots.reverify(newest)
        elif newest is not None and newest.index >= request.index and snapshots.file_for(newest.digest) is not None:
            snapshots.record_transfer(request.sender, newest.digest)
            self._replica.outputs.send(TakeState(core.node_id, request.sender, core.term, newest, is_requested=True))
        elif not snapshots.is_taking and (snapshots.failure is None or now >= self._copy_not_before):
            self._copy_not_before = now + OFFER_TIMEOUTS * self._context.settings.election_timeout_seconds
            snapshots.take_in_background()
