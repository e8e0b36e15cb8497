"""Defines the values that pass between a `Replica` and its driver."""

from dataclasses import dataclass, replace
from typing import Any, Final, Protocol

from msgspec import Struct

from oarlock.machine.command import Result
from oarlock.peers.messages import PeerMessage
from oarlock.raft.effects import Ready
from oarlock.runtime.errors import RequestError

type Waiter = Any
"""An opaque object that the replica returns to the driver with a request's outcome. It is a future, or a number in a
test."""


class ResultWaiter(Protocol):
    """A future, or an object with the same methods, that receives the outcome of a client's write."""

    def done(self) -> bool: ...
    def set_result(self, result: Result, /) -> None: ...
    def set_exception(self, error: RequestError, /) -> None: ...


class Client(Protocol):
    """The client of a request. Its write is dropped if it leaves before the write is proposed or forwarded."""

    @property
    def ended(self) -> bool:
        """True if the member has read the end of the connection or the call. This is cheap enough for every write."""

    def has_left(self) -> bool:
        """Returns True if the client no longer waits for the response. This may need a system call."""


class _NoClient:
    ended = False

    def has_left(self) -> bool:
        return False


NO_CLIENT: Final[Client] = _NoClient()
"""The client of a member's own command, of a forwarded write, or of a request without a connection."""


class ReadWaiter(Protocol):
    """An object that is notified when this member may serve a client's read."""

    def done(self) -> bool: ...
    def set_result(self, applied_index: int, /) -> None: ...
    def set_exception(self, error: RequestError, /) -> None: ...


@dataclass(frozen=True, slots=True)
class ReplicaLimits:
    """The limits of one member. See safety rules 32 (entry batching) and 33 (bounded resources)."""

    batch_commands: int = 512
    # If no entry is in flight, an iteration starts as soon as this many commands are queued, even during a burst.
    first_batch_commands: int = 16
    # While an entry is in flight, a batch of fewer than `small_batch_commands` waits up to `batch_delay_seconds` for
    # more commands. Measured on three hosts with separate disks, the overhead of one entry equals the cost of ten puts.
    small_batch_commands: int = 32
    batch_delay_seconds: float = 0.002
    # Leader-only requests are sent when `leader_request_batch` of them are queued, or `leader_request_delay_seconds`
    # after the previous batch, if that had several. They are batched because a message and a read round cost more than
    # the requests themselves.
    leader_request_batch: int = 256
    leader_request_delay_seconds: float = 0.05
    batch_bytes: int = 1 << 20
    in_flight_bytes: int = 64 << 20
    forwarded_bytes: int = 128 << 20  # The leader accepts no forwarded write that would put more than this in flight.
    # Extra space for leader-only requests beyond `in_flight_bytes`, so that writes cannot block those requests.
    leader_request_bytes: int = 4 << 20
    waiting_reads: int = 65_536
    check_seconds: float = 0.05  # the minimum interval between checks for requests that have timed out
    report_seconds: float = 1.0  # how often a follower reports its disk space and state hashes to the leader
    leaderless_seconds: float = 3.0  # how long a request waits for a leader; the wait hides most elections from clients
    undecided_seconds: float = 30.0  # how long a read or write waits for its outcome

    def for_execution(self) -> ReplicaLimits:
        """Returns these limits with larger batch sizes, for a leader that executes commands in the command thread.

        Each batch costs a switch to that thread and back, so fewer and larger batches are faster.
        """
        return replace(self, first_batch_commands=64, small_batch_commands=64)


class IterationWork(Struct):
    """The work of one driver iteration. `ready` comes from the Raft core, and the other fields from the runtime."""

    ready: Ready
    messages: list[PeerMessage] = []
    results: list[tuple[Waiter, Result]] = []
    rejections: list[tuple[Waiter, RequestError]] = []
    readable: list[Waiter] = []
