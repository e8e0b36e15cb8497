"""Values that pass between the Member and whoever drives it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Protocol, TypeAlias

from msgspec import Struct

from oarlock.machine.command import Result
from oarlock.peers.messages import PeerMessage
from oarlock.raft.effects import Ready
from oarlock.runtime.errors import RequestError

Waiter: TypeAlias = Any
"""Whatever the driver wants back: a future, a number in a test."""


class ResultWaiter(Protocol):
    """What a client's write waits in: a future, or what stands for one."""

    def done(self) -> bool: ...
    def set_result(self, result: Result, /) -> None: ...
    def set_exception(self, error: RequestError, /) -> None: ...


class ReadWaiter(Protocol):
    """What a client's read waits in, until this member may answer it."""

    def done(self) -> bool: ...
    def set_result(self, applied_index: int, /) -> None: ...
    def set_exception(self, error: RequestError, /) -> None: ...


@dataclass(frozen=True, slots=True)
class ReplicaLimits:
    """Bounds of one member (rules 32 and 33)."""

    batch_commands: int = 512
    first_batch_commands: int = 16  # with nothing under way a turn is taken for so many, while more are still read
    gather_commands: int = 32  # while an entry is under way, fewer than these wait for one another ...
    gather_seconds: float = 0.002  # ... for so long: an entry costs three disks and three machines as much as ten puts
    gather_questions: int = 256  # to the leader's memory: so many go at once, ...
    question_seconds: float = 0.05  # ... or what came so long after the last: a message and a round cost more than they
    batch_bytes: int = 1 << 20
    in_flight_bytes: int = 64 << 20
    question_bytes: int = 4 << 20  # in addition, so that writes that wait for the machine cannot crowd out keepalives
    waiting_reads: int = 65_536
    chores_seconds: float = 0.05  # between two looks at what has waited too long, at least
    report_seconds: float = 1.0  # how often a follower tells its leader about its disk
    leaderless_seconds: float = 3.0  # a read or write waits so long for a leader: most elections pass unseen
    undecided_seconds: float = 30.0  # a read or write is not waited for any longer


class IterationWork(Struct):
    """What one turn of the loop has to do. `ready` is the core's; everything else is the runtime's own."""

    ready: Ready
    messages: list[PeerMessage] = []
    results: list[tuple[Waiter, Result]] = []
    rejections: list[tuple[Waiter, RequestError]] = []
    readable: list[Waiter] = []
