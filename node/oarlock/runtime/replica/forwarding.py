"""Tracks the writes that a follower forwards to the leader, on both the sending and the receiving side.

A forward is one message that carries a batch of such writes.

Invariants:
* A forward takes only one hop. If the receiver is not the leader, it rejects the forward instead of passing it on. See
  safety rule 8 (write outcomes).
* If a write may have been sent, it is never sent again, unless the receiver reports that it did not propose the write.
* The leader sends one reply per forward, once the outcomes of all writes in the forward are known.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from msgspec import Struct

from oarlock.cluster.error_codes import http_status
from oarlock.machine.command import Command
from oarlock.peers.messages import ERROR, Forward, ForwardedCommand, ForwardReply, ForwardResult
from oarlock.raft.types import NodeId
from oarlock.runtime.errors import RequestError, WriteInterrupted
from oarlock.runtime.replica.types import NO_CLIENT, Client, Waiter

COMMAND_OVERHEAD_BYTES = 128  # the memory that a queued command uses in addition to its payload


class PendingWrite(Struct):
    """A write whose outcome is not known yet."""

    command: Command
    waiter: Waiter
    grows: bool
    at: float
    size: int  # the approximate memory use
    is_leader_request: bool = False  # whether this is a leader-only request, which is not written to the log
    body: bytes | None = None  # the result of the leader's execution, if it is too large for the log
    seconds: float = 0.0  # its part of this member's window; see `sharing/write_admission.py`
    client: Client = NO_CLIENT
    delayed_at: float | None = None  # when the leader began to wait for a comparison of the clocks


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

    def __iter__(self) -> Iterator[ProposedBatch]:
        return iter(self._sent.values())

    def send(self, sender: NodeId, batch: ProposedBatch) -> Forward:
        self._next += 1
        self.commands += len(batch.pending)
        self._sent[self._next] = batch
        commands = [
            ForwardedCommand(c.payload, c.key, c.fingerprint, p.grows, p.is_leader_request, c.by, c.of_access)
            for p, c in [(p, p.command) for p in batch.pending]
        ]
        return Forward(sender, batch.leader, self._next, tuple(commands))

    def pop_unsent(self, message: Forward) -> ProposedBatch | None:
        """Removes and returns a batch that was never sent, so that its writes can be retried."""
        batch = self._sent.pop(message.request, None)
        if batch is not None:
            self.commands -= len(batch.pending)
        return batch

    def pop_replied(self, reply: ForwardReply) -> ProposedBatch | None:
        """Removes and returns the batch that `reply` belongs to.

        Returns None if the batch has already failed with the outcome `unknown`, or was sent to a different member.
        """
        batch = self._sent.get(reply.request)
        if batch is None or batch.leader != reply.sender:
            return None
        return self._sent.pop(reply.request)

    def pop_sent_to(self, leader: NodeId) -> list[ProposedBatch]:
        """Removes and returns all batches that were sent to `leader`."""
        return [self._sent.pop(r) for r in [r for r, batch in self._sent.items() if batch.leader == leader]]

    def pop_overdue(self, before: float) -> list[ProposedBatch]:
        """Removes and returns all batches that were sent earlier than `before`."""
        batches = []
        while self._sent:
            request, batch = next(iter(self._sent.items()))
            if batch.at >= before:
                break
            batches.append(self._sent.pop(request))
        return batches

    def drain(self) -> list[ProposedBatch]:
        batches = list(self._sent.values())
        self._sent.clear()
        return batches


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
        reply = self._reply
        reply.results[self._position] = result
        reply.remaining -= 1
        if reply.remaining:
            return None
        results = tuple([r for r in reply.results if r is not None])
        return ForwardReply(reply.server, reply.sender, reply.request, results)


type UnpackedCommand = tuple[ForwardSlot, Command, bool, bool]  # waiter, command, `grows`, `is_leader_request`


def unpack(message: Forward) -> list[UnpackedCommand]:
    """Converts the writes of a Forward message into local commands, each with a ForwardSlot for its outcome."""
    count = len(message.commands)
    reply = _PendingReply(message.to, message.sender, message.request, count, [None] * count)
    return [
        (ForwardSlot(reply, position), Command(c.payload, c.key, c.fingerprint, c.by, c.of_access), c.grows, c.asks)
        for position, c in enumerate(message.commands)
    ]


def leader_requests_of(message: Forward) -> list[PendingWrite]:
    """Splits a Forward message into its leader-only requests, so that each request can be served separately."""
    return [
        PendingWrite(command, slot, grows, at=0.0, size=0, is_leader_request=is_leader_request)
        for slot, command, grows, is_leader_request in unpack(message)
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
