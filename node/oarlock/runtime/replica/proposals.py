"""Writes on their way: from a client's request to the log, to another leader, and back as an answer. Questions to the
leader's memory go the same way, but to no log.

Rules of this module: everything queued becomes one entry or one forward a turn (rule 32); a forward takes one hop, and
what may have left is never sent again; a refusal says `not_applied` only where that is certain for ever (rule 8).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from oarlock.machine.command import Batch, Command, Result, encode_batch
from oarlock.peers.messages import RESULT, Forward, ForwardReply
from oarlock.raft.core import Core
from oarlock.raft.errors import Busy
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, Entry, NodeId
from oarlock.runtime.errors import (
    RequestError,
    leader_changed,
    no_leader,
    out_of_space,
    overloaded,
    stopping,
    unknown_outcome,
)
from oarlock.runtime.replica.forwarding import (
    COMMAND_OVERHEAD_BYTES,
    Forwards,
    ForwardSlot,
    PendingWrite,
    ProposedBatch,
    from_wire,
    unpack,
)
from oarlock.runtime.replica.outputs import Outputs
from oarlock.runtime.replica.peer_reports import PeerReports
from oarlock.runtime.replica.types import ReplicaLimits, Waiter

NEVER = float("inf")


class Proposals:
    def __init__(
        self,
        core: Core,
        limits: ReplicaLimits,
        outputs: Outputs,
        reports: PeerReports,
        first_number: int,
        ask: Callable[[PendingWrite | Forward, float], None],
    ) -> None:
        """`ask` takes a question that this member, as leader, has to answer."""
        self.draining = False  # nothing more is taken
        self.in_flight_bytes = 0
        self._core, self._limits, self._outputs, self._reports = core, limits, outputs, reports
        self._ask = ask
        self.queue: deque[PendingWrite] = deque()
        self.questions: deque[PendingWrite] = deque()
        self._asks = False  # the questions have gathered long enough
        self._asked_at = -NEVER  # when the last ones went
        self._gathered = False  # the first in the queue has waited long enough for others
        self._proposed: dict[int, ProposedBatch] = {}  # by index
        self._forwards = Forwards(first_number)
        self._unreached: NodeId = NOBODY  # a leader that no stream leads to, or that leads no more: its writes wait

    def submit(self, command: Command, waiter: Waiter, now: float, *, grows: bool = True, asks: bool = False) -> None:
        """Queues a command for the next turn. `grows`: it may need disk space, so a full cluster refuses it.

        Raises RequestError (`stopping`, `overloaded`) with nothing queued; every other end comes through the waiter.
        """
        if self.draining:
            raise stopping()
        size = len(command.payload) + COMMAND_OVERHEAD_BYTES
        if self.in_flight_bytes + size > self._limits.in_flight_bytes + (self._limits.question_bytes if asks else 0):
            raise overloaded(f"{self.in_flight_bytes >> 20} MiB of writes are in flight at this member: slow down")
        self.in_flight_bytes += size
        (self.questions if asks else self.queue).append(PendingWrite(command, waiter, grows, now, size, asks))

    # -- what a turn does -------------------------------------------------------------------------------------------

    def flush(self, now: float, wall_ms: Callable[[], int]) -> None:
        """Proposes what is queued, or forwards it to the leader. Without one it waits."""
        self.see_gathered(now)
        if not self.has_leader:
            return
        ask = bool(self.questions) and self._asks
        if ask:
            self._asked_at = now
        if self._core.role is not Role.LEADER:
            self._forward(self.queue, now)
            if ask:
                self._forward(self.questions, now)
            return
        while ask and self.questions:
            pending = self.questions.popleft()
            self.in_flight_bytes -= pending.size
            self._ask(pending, now)
        if self.queue and not self._gathers:
            self._propose(now, wall_ms())

    @property
    def has_leader(self) -> bool:
        """Is there a leader that what is queued can go to now: this member, or one that a stream leads to?"""
        core = self._core
        if core.role is Role.LEADER:
            return not core.transferring
        return core.leader not in (NOBODY, self._unreached)

    @property
    def has_work(self) -> bool:
        """Would `flush` do something now?"""
        ready = (self.questions and self._asks) or (self.queue and not self._gathers)
        return bool(ready) and self.has_leader

    @property
    def could_begin(self) -> bool:
        """Enough is queued for a batch, and none of ours is under way: disks and followers have nothing to do."""
        return not self._proposed and len(self.queue) >= self._limits.first_batch_commands

    @property
    def await_applying(self) -> bool:
        return bool(self._proposed)

    @property
    def gathered_at(self) -> float:
        """When `flush` wants to be called for what is held back; never, if nothing is."""
        at = self.queue[0].at + self._limits.gather_seconds if self.queue and self._gathers else NEVER
        return at if self._asks else min(at, self.questions_at)

    @property
    def questions_at(self) -> float:
        """When those that are there may go: the first after a pause at once, the others together."""
        if not self.questions:
            return NEVER
        enough = len(self.questions) >= self._limits.gather_questions
        return -NEVER if enough else self._asked_at + self._limits.question_seconds

    @property
    def commands_forwarded(self) -> int:
        return self._forwards.commands

    def proposal(self, index: int, term: int) -> tuple[int, float] | None:
        """(commands, when proposed) of an entry of ours that waits to be applied; for metrics."""
        handed = self._proposed.get(index)
        return (len(handed.pending), handed.at) if handed is not None and handed.term == term else None

    def commit_wait_seconds(self, now: float) -> float:
        """How long the oldest entry of ours that is not committed has waited for a majority; 0 if there is none."""
        commit = self._core.commit_index
        return next((now - handed.at for index, handed in self._proposed.items() if index > commit), 0.0)

    def see_gathered(self, now: float) -> None:
        """What is held back may go once its time has come."""
        self._gathered = bool(self.queue) and now >= self.queue[0].at + self._limits.gather_seconds
        self._asks = bool(self.questions) and now >= self.questions_at

    @property
    def _gathers(self) -> bool:
        """Does this leader hold a few commands back, for a moment, while an entry of its own is under way?"""
        if not self._proposed or self._gathered:
            return False
        few = 0 < len(self.queue) < self._limits.gather_commands
        return few and self._core.role is Role.LEADER and not self._core.transferring

    def _next_batch(self, queue: deque[PendingWrite]) -> list[PendingWrite]:
        """At most 512 commands and 1 MiB; one larger command goes alone."""
        limits = self._limits
        if len(queue) <= limits.batch_commands and self.in_flight_bytes <= limits.batch_bytes:  # queued ones count too
            batch = list(queue)
            queue.clear()
            return batch
        batch = []
        size = 0
        while queue and len(batch) < self._limits.batch_commands:
            size += len(queue[0].command.payload)
            if batch and size > self._limits.batch_bytes:
                break
            batch.append(queue.popleft())
        return batch

    def _propose(self, now: float, wall_ms: int) -> None:
        batch = self._admitted(self._next_batch(self.queue))
        if not batch:
            return
        data = encode_batch(Batch(wall_ms, tuple([p.command for p in batch])))
        try:
            index, term = self._core.propose(data, now)
        except Busy as e:
            for pending in batch:
                self._refuse(pending, overloaded(str(e)))
            return
        handed = ProposedBatch(term, self._core.node_id, batch, sum([pending.size for pending in batch]), now)
        handed.older = self._proposed.get(index)
        self._proposed[index] = handed

    def _admitted(self, batch: list[PendingWrite]) -> list[PendingWrite]:
        """Drops what a leader must refuse: before `min_voters` everything, and without space what grows (rule 5)."""
        missing = self._core.committed_placed.configuration.min_voters
        outgrown = self._reports.first_outgrown()
        if not missing and not outgrown and not self._reports.cluster_low_on_space():
            return batch
        kept = []
        for pending in batch:
            if missing:
                why = f"the cluster is not complete yet: writes begin when {missing} voters have joined"
                self._refuse(pending, RequestError("awaiting_members", why, retry_after_seconds=1.0))
            elif pending.grows:
                self._refuse(pending, out_of_space(outgrown))
            else:
                kept.append(pending)
        return kept

    # -- forwarding -------------------------------------------------------------------------------------------------

    def _forward(self, queue: deque[PendingWrite], now: float) -> None:
        batch = [pending for pending in self._next_batch(queue) if not self._given_back(pending)]
        if not batch:
            return
        core = self._core
        handed = ProposedBatch(core.term, core.leader, batch, sum([pending.size for pending in batch]), now)
        self._outputs.send(self._forwards.send(core.node_id, handed))

    def _given_back(self, pending: PendingWrite) -> bool:
        """Was it forwarded to this member, when it led? One hop (rule 8): whoever was asked for it tries the next."""
        if not isinstance(pending.waiter, ForwardSlot):
            return False
        self._refuse(pending, leader_changed())
        return True

    def forwarded(self, message: Forward, now: float) -> None:
        """One hop (rule 8): a member that does not lead refuses, it never forwards again."""
        leads = self._core.role is Role.LEADER
        if leads and message.commands and message.commands[0].asks:  # then all of them do
            self._ask(message, now)
            return
        for slot, command, grows, asks in unpack(message):
            if not leads:
                self._outputs.reject(slot, leader_changed())
                continue
            try:
                self.submit(command, slot, now, grows=grows, asks=asks)
            except RequestError as e:
                self._outputs.reject(slot, e)

    def answered(self, message: ForwardReply) -> None:
        """The leader has answered for a forward of ours."""
        handed = self._forwards.answered(message)
        if handed is None:
            return
        self.in_flight_bytes -= handed.size
        unproposed = []
        for pending, result in zip(handed.pending, message.results, strict=False):
            if result.kind == RESULT:
                self._outputs.resolve(pending.waiter, Result(result.status, result.revision, result.body))
                continue
            refused = from_wire(result)
            if (refused.code, refused.outcome) == ("no_leader", "not_applied"):
                self.in_flight_bytes += pending.size
                unproposed.append(pending)
            else:
                self._outputs.reject(pending.waiter, refused)
        if unproposed:
            self._put_back(unproposed, message.sender)
        why = "the leader answered for fewer writes than it was sent; this one may have been applied"
        for pending in handed.pending[len(message.results) :]:
            self._outputs.reject(pending.waiter, unknown_outcome("forward_broken", why))

    def not_sent(self, message: Forward) -> None:
        """The transport had no room or no stream for it. It never left, so it may be tried again later."""
        handed = self._forwards.not_sent(message)
        if handed is not None:
            self._put_back(handed.pending, message.to)

    def _put_back(self, pending: list[PendingWrite], leader: NodeId) -> None:
        """They were proposed by nobody. They go to another leader, or after the next tick to the same."""
        queue = self.questions if pending[0].asks else self.queue  # they were forwarded together
        queue.extendleft(reversed(pending))
        self._unreached = leader

    def reachable(self, peer: NodeId) -> None:
        """A way to `peer` may have opened."""
        if self._unreached == peer:
            self._unreached = NOBODY

    def unheard(self, peer: NodeId) -> None:
        """The stream broke on which `peer` would answer: what it was sent is unknown, and never sent again (rule 8)."""
        why = "the connection to the leader broke after the write was forwarded; it may have been applied"
        for handed in self._forwards.broken(peer):
            self._refuse_all(handed, unknown_outcome("forward_broken", why))

    # -- their fate -------------------------------------------------------------------------------------------------

    def decided(self, entry: Entry, results: Sequence[Result]) -> None:
        """`entry` is committed and applied, with a result for each of its commands."""
        handed = self._proposed.pop(entry.index, None)
        while handed is not None:
            if handed.term == entry.term:
                self.in_flight_bytes -= handed.size
                for pending, result in zip(handed.pending, results, strict=True):
                    self._outputs.resolve(pending.waiter, result)
            else:
                why = "another leader's entry took this write's place in the log: it was not applied, try again"
                self._refuse_all(handed, RequestError("superseded", why))
            handed = handed.older

    def installed(self, index: int) -> None:
        """A snapshot up to `index` replaced the state. What it covers of our proposals can no longer be told."""
        why = "a snapshot replaced the log before this write's fate was seen here; it may have been applied"
        for covered in [i for i in self._proposed if i <= index]:
            self._refuse_chain(self._proposed.pop(covered), unknown_outcome("snapshot_installed", why))

    def tick(self, now: float) -> None:
        """Gives up what has waited too long."""
        self.see_gathered(now)
        if not self.has_leader:
            for queue in (self.queue, self.questions):
                while queue and now - queue[0].at > self._limits.leaderless_seconds:
                    self._refuse(queue.popleft(), no_leader())
        self._unreached = NOBODY  # try again: the window may have had room since, or a stream
        why = "the leader did not answer; it may have been applied"
        for handed in self._forwards.overdue(now - self._limits.undecided_seconds):
            self._refuse_all(handed, unknown_outcome("timeout", why))
        self._give_up_proposals(now)

    def _give_up_proposals(self, now: float) -> None:
        """What is undecided for too long is unknown, and takes no more room here. While this member leads, its own
        proposals wait: they are in its log, and what waits must hold back what comes."""
        why = "this member lost its leadership before the write's fate was seen; it may have been applied"
        while self._proposed:
            index, first = next(iter(self._proposed.items()))
            leads = self._core.role is Role.LEADER and first.term == self._core.term
            if leads or now - first.at <= self._limits.undecided_seconds:
                break
            del self._proposed[index]
            self._refuse_chain(first, unknown_outcome("leadership_lost", why))

    def stop(self) -> None:
        """Every waiter gets its answer now: queued commands were never proposed, the rest is unknown."""
        self.draining = True
        for queue in (self.queue, self.questions):
            while queue:
                self._refuse(queue.popleft(), stopping())
        why = "the member stopped before this write's fate was seen; it may have been applied"
        for first in (*self._proposed.values(), *self._forwards.drain()):
            self._refuse_chain(first, unknown_outcome("stopping", why))
        self._proposed.clear()

    def _refuse(self, pending: PendingWrite, refused: RequestError) -> None:
        self.in_flight_bytes -= pending.size
        self._outputs.reject(pending.waiter, refused)

    def _refuse_all(self, handed: ProposedBatch, refused: RequestError) -> None:
        self.in_flight_bytes -= handed.size
        for pending in handed.pending:
            self._outputs.reject(pending.waiter, refused)

    def _refuse_chain(self, first: ProposedBatch, refused: RequestError) -> None:
        """`first`, and what was proposed at its index before."""
        handed: ProposedBatch | None = first
        while handed is not None:
            self._refuse_all(handed, refused)
            handed = handed.older
