"""What a replica has to say since it was last asked: results, refusals, reads that may go on, messages to peers.

A waiter comes back exactly once. Where it stands for a write that another member forwarded, the answer is a message.
"""

from __future__ import annotations

from collections.abc import Iterable

from oarlock.machine.command import Result
from oarlock.peers.messages import RESULT, ForwardResult, PeerMessage
from oarlock.raft.effects import Ready
from oarlock.runtime.errors import RequestError
from oarlock.runtime.replica.forwarding import Slot, to_wire
from oarlock.runtime.replica.types import Turn, Waiter

_NOTHING_READY = Ready()


class Answers:
    def __init__(self) -> None:
        self.refused: dict[str, int] = {}  # how often, by code
        self.outbox: list[PeerMessage] = []
        self.results: list[tuple[Waiter, Result]] = []
        self.refusals: list[tuple[Waiter, RequestError]] = []
        self.readable: list[Waiter] = []

    def send(self, message: PeerMessage) -> None:
        self.outbox.append(message)

    def answer(self, waiter: Waiter, result: Result) -> None:
        if waiter.__class__ is Slot:
            reply = waiter.fill(ForwardResult(RESULT, result.status, result.revision, result.body))
            if reply is not None:
                self.outbox.append(reply)
        else:
            self.results.append((waiter, result))

    def refuse(self, waiter: Waiter, refused: RequestError) -> None:
        self.refused[refused.code] = self.refused.get(refused.code, 0) + 1
        if isinstance(waiter, Slot):
            reply = waiter.fill(to_wire(refused))
            if reply is not None:
                self.outbox.append(reply)
        else:
            self.refusals.append((waiter, refused))

    def read(self, waiters: Iterable[Waiter]) -> None:
        """They may read the state now."""
        self.readable += waiters

    def take(self) -> Turn:
        """Only the answers. Messages to peers wait for the next turn."""
        turn = Turn(_NOTHING_READY, [], self.results, self.refusals, self.readable)
        self.results, self.refusals, self.readable = [], [], []
        return turn

    def take_all(self, ready: Ready) -> Turn:
        turn = Turn(ready, [*ready.messages, *self.outbox], self.results, self.refusals, self.readable)
        self.outbox, self.results, self.refusals, self.readable = [], [], [], []
        return turn
