"""Tracks the writes that a follower forwards to the leader, on both the sending and the receiving side.

A forward is one message that carries a batch of such writes.

Invariants:
* A forward takes only one hop. If the receiver is not the leader, it rejects the forward instead of passing it on. See
  safety rule 8 (write outcomes).
* If a write may have been sent, it is never sent again, unless the receiver reports that it did not propose the write.
* The leader sends one reply per forward, once the outcomes of all writes in the forward are known.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from msgspec import Struct

from oarlock.error_codes import http_status
from oarlock.machine.command import Command
from oarlock.peers.messages import ERROR, Forward, ForwardedCommand, ForwardReply, ForwardResult
from oarlock.raft.types import NodeId
from oarlock.runtime.errors import RequestError, WriteInterrupted
from oarlock.runtime.replica.types import Waiter

COMMAND_OVERHEAD_BYTES = 128  # the memory that a queued command uses in addition to its payload


class PendingWrite(Struct):
    """A write whose outcome is not known yet."""

    command: Command
    waiter: Waiter
    grows: bool
    at: float
    size: int  # the approximate memory use
    asks: bool = False  # whether this is a leader-only request, which is not written to the log
    body: bytes | None = None  # the result of the leader's execution, if it is too large for the log


class ProposedBatch(Struct):
    """The commands of one log entry or one Forward message, in order.

    `leader` and `term` are the leader and the term at the time when the batch was submitted.
    """

    term: int
    leader: NodeId
    pending: list[PendingWrite]
    size: int
    at: float
    older: ProposedBatch | None = None  # an earlier, overwritten proposal at the same index whose outcome is still open


class Forwards:
    """The forwarded batches of writes that are waiting for the leader's reply.

    After removing a batch, the caller must complete or requeue the writes in that batch.
    """

    def __init__(self, first_number: int) -> None:
        self.commands = 0  # the total number of commands sent
        self._next = first_number
        self._sent: dict[int, ProposedBatch] = {}  # oldest first

    def __len__(self) -> int:
        return len(self._sent)

    def send(self, sender: NodeId, handed: ProposedBatch) -> Forward:
        self._next += 1
        self.commands += len(handed.pending)
        self._sent[self._next] = handed
        commands = [
            ForwardedCommand(c.payload, c.key, c.fingerprint, p.grows, p.asks, c.by, c.of_access)
            for p, c in [(p, p.command) for p in handed.pending]
        ]
        return Forward(sender, handed.leader, self._next, tuple(commands))

    def pop_unsent(self, message: Forward) -> ProposedBatch | None:
        """Removes and returns a batch that was never sent, so that its writes can be retried."""
        handed = self._sent.pop(message.request, None)
        if handed is not None:
            self.commands -= len(handed.pending)
        return handed

    def pop_replied(self, reply: ForwardReply) -> ProposedBatch | None:
        """Removes and returns the batch that `reply` belongs to.

        Returns None if the batch has already failed with the outcome `unknown`, or was sent to a different member.
        """
        handed = self._sent.get(reply.request)
        if handed is None or handed.leader != reply.sender:
            return None
        return self._sent.pop(reply.request)

    def pop_sent_to(self, leader: NodeId) -> list[ProposedBatch]:
        """Removes and returns all batches that were sent to `leader`."""
        return [self._sent.pop(r) for r in [r for r, handed in self._sent.items() if handed.leader == leader]]

    def pop_overdue(self, before: float) -> list[ProposedBatch]:
        """Removes and returns all batches that were sent earlier than `before`."""
        found = []
        while self._sent:
            request, handed = next(iter(self._sent.items()))
            if handed.at >= before:
                break
            found.append(self._sent.pop(request))
        return found

    def drain(self) -> list[ProposedBatch]:
        found = list(self._sent.values())
        self._sent.clear()
        return found


@dataclass(slots=True)
class _PendingReply:
    """Collects the results of a batch of writes that a follower forwarded to this leader."""

    server: NodeId  # this member
    sender: NodeId
    request: int
    remaining: int
    results: list[ForwardResult | None]


@dataclass(slots=True)
class ForwardSlot:
    """Receives the outcome of one write in a batch that another member forwarded to this member."""

    _reply: _PendingReply
    _position: int

    def fill(self, result: ForwardResult) -> ForwardReply | None:
        """Records the write's result. Returns the complete reply if this was the last missing result."""
        gathering = self._reply
        gathering.results[self._position] = result
        gathering.remaining -= 1
        if gathering.remaining:
            return None
        done = tuple([r for r in gathering.results if r is not None])
        return ForwardReply(gathering.server, gathering.sender, gathering.request, done)


UnpackedCommand: TypeAlias = tuple[ForwardSlot, Command, bool, bool]  # waiter, command, `grows`, `asks`


def unpack(message: Forward) -> list[UnpackedCommand]:
    """Converts the writes of a Forward message into local commands, each with a ForwardSlot for its outcome."""
    count = len(message.commands)
    gathering = _PendingReply(message.to, message.sender, message.request, count, [None] * count)
    return [
        (ForwardSlot(gathering, position), Command(c.payload, c.key, c.fingerprint, c.by, c.of_access), c.grows, c.asks)
        for position, c in enumerate(message.commands)
    ]


def leader_requests_of(message: Forward) -> list[PendingWrite]:
    """Splits a Forward message into its leader-only requests, so that each request can be served separately."""
    return [
        PendingWrite(command, slot, grows, at=0.0, size=0, asks=asks) for slot, command, grows, asks in unpack(message)
    ]


def to_wire(error: RequestError) -> ForwardResult:
    """Encodes an error for a reply, including the HTTP status, which members of earlier releases rely on."""
    status = http_status(error.code, error.variant)
    return ForwardResult(ERROR, status, 0, b"", error.code, error.outcome, error.message, error.retryable)


def from_wire(error: ForwardResult) -> RequestError:
    kind = WriteInterrupted if error.status == 504 else RequestError
    return kind(
        error.code,
        error.why,
        outcome="not_applied" if error.outcome == "not_applied" else "unknown",
        retryable=error.retryable,
        retry_after_seconds=1.0 if error.retryable else 0.0,
    )
