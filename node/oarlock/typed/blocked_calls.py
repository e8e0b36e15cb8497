"""Blocks commands that have timed out, so that a client's retries cannot stall the leader again and again.

While a command hangs, no other command can run. After a call has exceeded the time limit, the leader therefore rejects
later calls with the same name and arguments, and does not execute them. After several timeouts of one command, the
leader rejects all calls of that command. Both kinds of rejection last for BLOCK_MS of cluster time. The record of
timeouts is local to each member.

If a command holds the GIL for too long, nothing else in the process can run, so the member exits. After the restart,
the member rejects all calls of that command for BLOCK_MS.
"""

import time
from typing import Final, NamedTuple

BLOCK_MS: Final = 300_000
TIMEOUTS_PER_COMMAND: Final = 3

TOO_LONG: Final = "it exceeded the time limit; make it faster, or raise --command-timeout"
HELD_THE_GIL: Final = (
    "one of its calls held Python's global interpreter lock until the leader was replaced; split the work, or raise"
    " --election-timeout-ms"
)
FROZE: Final = (
    "one of its calls held Python's global interpreter lock beyond the time limit, so the member had to exit; split"
    " the work, or make it faster"
)


class Timeout(NamedTuple):
    arguments: bytes
    at_ms: int
    reason: str


class BlockedCalls:
    def __init__(self) -> None:
        self.by_command: dict[str, list[Timeout]] = {}
        self._suspended_until: dict[str, float] = {}

    def suspend(self, name: str, until: float) -> None:
        """Rejects all calls of a command until `time.monotonic()` reaches `until`.

        This method uses the monotonic clock because the cluster time is unknown at startup.
        """
        self.by_command.setdefault(name, [])
        self._suspended_until[name] = until

    def add(self, name: str, timeout: Timeout) -> None:
        self.by_command[name] = [*self._recent_timeouts(name, timeout.at_ms), timeout]

    def timeout_of(self, name: str, arguments: bytes, time_ms: int) -> str:
        """Returns why a recent call with this name and these arguments was aborted, or an empty string."""
        return next(
            (timeout.reason for timeout in self._recent_timeouts(name, time_ms) if timeout.arguments == arguments), ""
        )

    def is_suspended(self, name: str, time_ms: int) -> bool:
        return self._has_frozen(name) or len(self._recent_timeouts(name, time_ms)) >= TIMEOUTS_PER_COMMAND

    def rejection(self, name: str, arguments: bytes, time_ms: int) -> str:
        """Returns why the call must not be executed, or an empty string."""
        if reason := self.timeout_of(name, arguments, time_ms):
            return f"{name} changed nothing, and is rejected with these arguments for up to 5 minutes, because {reason}"
        if self._has_frozen(name):
            return f"{name} is rejected for up to 5 minutes, because {FROZE}"
        if self.is_suspended(name, time_ms):
            latest = self.by_command[name][-1]
            return f"{name} is rejected for up to 5 minutes, because on several occasions {latest.reason}"
        return ""

    def _has_frozen(self, name: str) -> bool:
        return name in self._suspended_until and time.monotonic() < self._suspended_until[name]

    def _recent_timeouts(self, name: str, time_ms: int) -> list[Timeout]:
        return [timeout for timeout in self.by_command.get(name, ()) if abs(time_ms - timeout.at_ms) < BLOCK_MS]
