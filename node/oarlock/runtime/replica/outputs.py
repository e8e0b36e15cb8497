"""Collects a replica's output until the driver takes it: results, rejections, confirmed reads and messages to peers.

A waiter is the object that stands for a pending request. Each waiter is returned to the driver exactly once. The
exception is the waiter of a write that another member forwarded. The outcome of such a write is sent to that member in
a message instead.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from oarlock.machine.command import Result
from oarlock.peers.messages import RESULT, ForwardReply, ForwardResult, PeerMessage
from oarlock.raft.effects import Ready
from oarlock.runtime.errors import RequestError
from oarlock.runtime.replica.forwarding import ForwardSlot, to_wire
from oarlock.runtime.replica.types import IterationWork, Waiter

_NOTHING_READY = Ready()


class Outputs:
    def __init__(self) -> None:
        self.rejection_counts: dict[str, int] = {}  # the number of rejections, by error code
        self.outbox: list[PeerMessage] = []
        self.results: list[tuple[Waiter, Result]] = []
        self.rejections: list[tuple[Waiter, RequestError]] = []
        self.readable: list[Waiter] = []

    def send(self, message: PeerMessage) -> None:
        self.outbox.append(message)

    def resolve(self, waiter: Waiter, result: Result) -> None:
        if waiter.__class__ is ForwardSlot:
            reply = waiter.fill(ForwardResult(RESULT, result.status, result.revision, result.body))
            if reply is not None:
                self.outbox.append(reply)
        else:
            self.results.append((waiter, result))

    def reject(self, waiter: Waiter, error: RequestError) -> None:
        self.rejection_counts[error.code] = self.rejection_counts.get(error.code, 0) + 1
        if isinstance(waiter, ForwardSlot):
            reply = waiter.fill(to_wire(error))
            if reply is not None:
                self.outbox.append(reply)
        else:
            self.rejections.append((waiter, error))

    def read(self, waiters: Iterable[Waiter]) -> None:
        """Records that the linearizable reads of these waiters (pending requests) may now be served."""
        self.readable += waiters

    def announce_commit(self, term: int, commit: int) -> None:
        """Adds the leader's commit index to the queued replies. See safety rule 62 (commit notices)."""
        for position, message in enumerate(self.outbox):
            if message.__class__ is ForwardReply:
                self.outbox[position] = replace(message, term=term, commit=commit)

    def take(self) -> IterationWork:
        """Removes and returns the outcomes of local requests. Messages to peers stay queued for the next iteration."""
        work = IterationWork(_NOTHING_READY, [], self.results, self.rejections, self.readable)
        self.results, self.rejections, self.readable = [], [], []
        return work

    def take_all(self, ready: Ready) -> IterationWork:
        work = IterationWork(ready, [*ready.messages, *self.outbox], self.results, self.rejections, self.readable)
        self.outbox, self.results, self.rejections, self.readable = [], [], [], []
        return work
