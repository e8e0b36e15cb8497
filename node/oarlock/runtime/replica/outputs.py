"""What a replica has to say since it was last asked: results, refusals, reads that may go on, messages to peers.

A waiter comes back exactly once. Where it stands for a write that another member forwarded, the answer is a message.
"""

from __future__ import annotations

from collections.abc import Iterable

from oarlock.machine.command import Result
from oarlock.peers.messages import RESULT, ForwardResult, PeerMessage
from oarlock.raft.effects import Ready
from oarlock.runtime.errors import RequestError
from oarlock.runtime.replica.forwarding import ForwardSlot, to_wire
from oarlock.runtime.replica.types import IterationWork, Waiter

_NOTHING_READY = Ready()


class Outputs:
    def __init__(self) -> None:
        self.refused: dict[str, int] = {}  # how often, by code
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

    def reject(self, waiter: Waiter, refused: RequestError) -> None:
        self.refused[refused.code] = self.refused.get(refused.code, 0) + 1
        if isinstance(waiter, ForwardSlot):
            reply = waiter.fill(to_wire(refused))
            if reply is not None:
                self.outbox.append(reply)
        else:
            self.rejections.append((waiter, refused))

    def read(self, waiters: Iterable[Waiter]) -> None:
        """They may read the state now."""
        self.readable += waiters

    def take(self) -> IterationWork:
        """Only the answers. Messages to peers wait for the next turn."""
        turn = IterationWork(_NOTHING_READY, [], self.results, self.rejections, self.readable)
        self.results, self.rejections, self.readable = [], [], []
        return turn

    def take_all(self, ready: Ready) -> IterationWork:
        turn = IterationWork(ready, [*ready.messages, *self.outbox], self.results, self.rejections, self.readable)
        self.outbox, self.results, self.rejections, self.readable = [], [], [], []
        return turn
