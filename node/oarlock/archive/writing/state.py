"""Holds what an archiver knows about its progress and its problems."""

import math
import time
from dataclasses import dataclass, field
from typing import Literal, get_args

from oarlock.archive.writing.clock import MAX_SKEW_MS, SteadyClock
from oarlock.base.event_logging import log
from oarlock.base.times import format_time
from oarlock.wire.archive_models import ArchiverStatus

Problem = Literal[
    "NotOwner",
    "StorageFailed",
    "SpoolFull",
    "ClusterUnavailable",
    "BaseFailed",
    "NoBase",
    "ReadBackFailed",
    "PruneFailed",
    "ClockSkew",
]
"""The problems, in order of importance."""


def now_ms() -> int:
    return time.time_ns() // 1_000_000


@dataclass(slots=True)
class ArchiverState:
    """Times are in Unix milliseconds, and are 0 while they are unknown."""

    timeline: str = ""  # that of the last uploaded chunk
    is_restorable: bool = False  # whether a base and an unbroken log lead to that chunk, with the current key
    why_unrestorable: str = "the archiver is starting"
    earliest_ms: int = 0
    latest_ms: int = 0
    protected_ms: int = 0  # The writes before this time can be restored.
    protected_at: float = field(default_factory=lambda: time.monotonic())  # when `protected_ms` last changed
    base_ms: int = 0
    wanted_ms: int = 0  # A new base waits for a chunk that reaches this time.
    gaps: int = 0
    last_gap_ms: int = 0
    spool_bytes: int = 0
    backlog_bytes: int = 0
    uploaded_bytes: int = 0
    failures: int = 0
    problems: dict[Problem, str] = field(default_factory=dict)
    clock: SteadyClock = field(default_factory=SteadyClock)

    def steady_ms(self) -> int:
        """Returns the present time, without a recent forward step."""
        return self.clock.read(now_ms(), int(time.monotonic() * 1000))

    def protect(self, time_ms: int) -> None:
        if time_ms != self.protected_ms:
            self.protected_ms, self.protected_at = time_ms, time.monotonic()

    @property
    def lag_seconds(self) -> float:
        """It is infinite while it is unknown. It also grows while a wrong clock has put the archive into the future."""
        if not self.protected_ms:
            return math.inf
        return max((now_ms() - self.protected_ms) / 1000, round(time.monotonic() - self.protected_at, 3))

    def report(self, problem: Problem, message: str) -> None:
        self.failures += 1
        if problem not in self.problems:
            log.warning("archive_problem", problem=problem, why=message)
        self.problems[problem] = message

    def resolve(self, problem: Problem) -> None:
        if self.problems.pop(problem, None) is not None:
            log.info("archive_problem_resolved", problem=problem)

    def status(self) -> ArchiverStatus:
        known = self.problems | ({} if self.is_restorable else {"NoBase": self.why_unrestorable})
        problem, message = next(((one, known[one]) for one in get_args(Problem) if one in known), ("", ""))
        if not problem and self.protected_ms > now_ms() + MAX_SKEW_MS:
            problem, message = "ClockSkew", f"the archive ends in the future, at {format_time(self.protected_ms)}"
        return ArchiverStatus(
            timeline=self.timeline,
            earliest_time=format_time(self.earliest_ms) if self.earliest_ms else None,
            latest_time=format_time(self.latest_ms) if self.latest_ms else None,
            lag_seconds=self.lag_seconds if self.protected_ms else None,
            gaps=self.gaps,
            problem=problem,
            message=message,
        )
