"""Holds what a member keeps in memory about its custom state machine: the class, statistics and reporting hooks.

Nothing here is replicated. The command thread updates the statistics, and the event loop only reads them.
"""

import decimal
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass

from oarlock.base.event_logging import log
from oarlock.machine.interface import Trees
from oarlock.typed import metadata
from oarlock.typed.blocked_calls import BlockedCalls
from oarlock.typed.definition import Machine
from oarlock.typed.errors import CannotActivate, NotReplicated, VersionNotActive
from oarlock.typed.rows.changed_keys import ChangedKeys
from oarlock.typed.rows.stored import StoredRows
from oarlock.typed.timers import Timer
from oarlock.typed.unreplicated.guard import StateGuard
from oarlock.typed.user_errors import describe
from oarlock.typed.versions.active_version import ActiveVersion, ActiveVersions

SLOW_SECONDS = 0.1
LOGGED_TIMER_FAILURES = 100  # the limit per minute for each command and event, unless the timer is removed
KEPT_RESULT_BYTES = 64 << 10


@dataclass(slots=True)
class CommandTimings:
    """The statistics of all calls to one command.

    `count` is the number of calls that this member has applied from the log. The other fields cover only the calls
    whose code ran on this member.
    """

    count: int = 0
    executions: int = 0
    seconds: float = 0.0
    slow: int = 0
    timeouts: int = 0
    timer_failures: int = 0
    failing_until_ms: int = 0  # After a failed periodic run, the cluster time by which any leader has run it again.


class RuntimeState:
    """The part of a `TypedMachine` that its sessions and executors share.

    It holds the user's class, the command statistics and the blocked calls. A subclass can override the methods that
    log failures.
    """

    is_local = False
    """True in `LocalMember`, where random values are repeatable and no check is sampled."""

    def __init__(
        self,
        cls: type[Machine],
        skip: frozenset[int] = frozenset(),
        work_clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self.cls, self.skip, self.clock = cls, skip, work_clock
        self.times = {name: CommandTimings() for name in cls._commands}
        self.active_versions = ActiveVersions(cls)
        self.has_new_schema = True  # whether `check_indexes` has yet to see the active schema
        self.guard = StateGuard(cls, checks_every_call=self.is_local)
        self.blocked = BlockedCalls()
        self.activation_failures = 0
        self._logged_failures: dict[tuple[str, str], tuple[float, int]] = {}  # the start of the minute, and the count
        self.activation_failure = ""  # why the last attempt to activate this member's version failed
        # This holds the name, the index and the start time of the running call from before cluster version 3.
        self.running_legacy_call: tuple[str, int, float] | None = None
        self.on_changes: list[Callable[[ChangedKeys], None]] = []  # called just before a transaction commits

    @property
    def index_check_due(self) -> bool:
        check = self.active_versions.check
        return bool(self.cls._indexes) and (self.has_new_schema or (check is not None and check.is_due))

    def check_indexes(self, trees: Trees) -> ActiveVersion:
        """Returns the active version, after one step of any check of its indexes. Call it on the event loop."""
        current, stored = metadata.read_metadata(trees), StoredRows(trees)
        active = self.active_versions.for_version(current.version, metadata.read_encoded_schema(trees), stored)
        self.has_new_schema = False
        if active.check.indexes:
            with decimal.localcontext(self.cls._decimal_context):
                active.check.step(stored, current.digest, self.clock)
        return active

    def failing_periodic_commands(self, time_ms: int) -> tuple[str, ...]:
        return tuple(name for name in self.cls._commands if time_ms < self.times[name].failing_until_ms)

    def record_time(self, name: str, index: int, seconds: float) -> None:
        """Records one execution. Logs `command_slow` if it took 0.1 s or more."""
        times = self.times.get(name) or self.times.setdefault(name, CommandTimings())
        times.executions += 1
        times.seconds += seconds
        if seconds >= SLOW_SECONDS:
            times.slow += 1
            log.warning("command_slow", command=name, index=index, seconds=round(seconds, 3))

    def failed(self, command: str, index: int, error: BaseException) -> None:
        """Logs that a command raised an exception other than `Rejected`."""
        with suppress(BaseException):  # The log handlers of a program that embeds a member may fail too.
            log.error("command_failed", command=command, index=index, exc_info=error)

    def timer_failed(
        self, command: str, index: int, error: BaseException, effect: str, *, is_kept: bool = False, **details: object
    ) -> None:
        """Logs that a periodic command, or the last attempt of a timer, raised an exception."""
        if is_kept and not self._may_log("timer_failed", command):
            return
        with suppress(BaseException):
            log.error("timer_failed", command=command, index=index, **details, exc_info=error, effect=effect)

    def timer_retrying(self, timer: Timer, error: BaseException, pause_ms: int) -> None:
        """Logs that the command of a timer raised an exception, and will run again."""
        if not self._may_log("timer_retrying", timer.name):
            return
        with suppress(BaseException):
            log.warning(
                "timer_retrying",
                command=timer.name,
                key=timer.key,
                attempt=timer.failures,
                retry_in_seconds=pause_ms / 1000,
                exc_info=error,
            )

    def _may_log(self, event: str, command: str) -> bool:
        """Limits the tracebacks when many timers fail together, because formatting them would delay other timers."""
        now = self.clock()
        since, count = self._logged_failures.get((event, command), (now, 0))
        if now - since >= 60:
            since, count = now, 0
        self._logged_failures[event, command] = since, count + 1
        return count < LOGGED_TIMER_FAILURES

    def migration_failed(self, version: int, error: BaseException) -> None:
        """Logs and records that a version of the class could not be activated."""
        self.activation_failures += 1
        if version == self.cls.version:
            reason = f"it raised {type(error).__name__}; the log event migration_failed has the traceback"
            if type(error) in (CannotActivate, NotReplicated, VersionNotActive):  # Other messages may contain data.
                reason = describe(error, str)
            self.activation_failure = f"version {version} of {self.cls.__name__} could not be activated: {reason}"
        with suppress(BaseException):
            log.error("migration_failed", version=version, exc_info=error, effect="the previous version stays active")
