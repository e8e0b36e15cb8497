"""Divides the time of one reconcile among its steps, so that a slow step cannot prevent the status from being written.

Each request has its own timeout, but a step may send many requests, and may start late. Every step that writes
therefore also ends a fixed time before the reconcile does. An interrupted step is safe, because the operator may crash
at any point, too. Only an observation can use up all of the time, and the cluster's health is then unknown.
"""

import asyncio
from dataclasses import dataclass

from ..k8s.client import REQUEST_TIMEOUT_SECONDS

TIMEOUT_SECONDS = 80.0

# The seconds of the reconcile that remain when each step is interrupted.
AFTER_REVOCATIONS = 1.0  # Revocations follow the status, and must only end before the reconcile does.
AFTER_EVENTS = AFTER_REVOCATIONS + REQUEST_TIMEOUT_SECONDS  # for the status
AFTER_ACTION = 2 * REQUEST_TIMEOUT_SECONDS  # for an Event and the status
AFTER_USER_STATUSES = TIMEOUT_SECONDS / 2  # for the action


@dataclass(frozen=True, slots=True)
class Deadline:
    """A time on the event loop's clock."""

    at: float

    @classmethod
    def of_new_reconcile(cls) -> Deadline:
        return cls(asyncio.get_running_loop().time() + TIMEOUT_SECONDS)

    def earlier_by(self, seconds: float) -> Deadline:
        return Deadline(self.at - seconds)

    def enforce(self) -> asyncio.Timeout:
        """Returns a context manager that interrupts its block at this time, and then raises TimeoutError."""
        return asyncio.timeout_at(self.at)
