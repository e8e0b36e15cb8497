"""Provides exponential backoff for every write of the backup reconciler. This module is pure.

If a reconcile plans the same write again, the previous attempt has either failed or had no effect. The same backoff
applies in both cases.
"""

from collections.abc import Hashable
from dataclasses import dataclass
from datetime import datetime, timedelta

FIRST_WAIT, LONGEST_WAIT = timedelta(seconds=1), timedelta(minutes=2)


@dataclass(slots=True)
class _Attempt:
    at: datetime
    wait: timedelta
    what: str
    rejection: str = ""


class Retries:
    def __init__(self) -> None:
        self._attempts: dict[Hashable, _Attempt] = {}

    def begin(self, key: Hashable, what: str, now: datetime) -> bool:
        """Returns True and records an attempt if the caller may write now, or False while the write is in backoff.

        `key` identifies the write, and `what` names the object to write.
        """
        last = self._attempts.get(key)
        if last is not None and last.at <= now < last.at + last.wait:
            return False
        self._attempts[key] = _Attempt(now, FIRST_WAIT if last is None else min(2 * last.wait, LONGEST_WAIT), what)
        return True

    def rejected(self, key: Hashable, why: str) -> None:
        self._attempts[key].rejection = why

    def succeeded(self, key: Hashable) -> None:
        """Resets the backoff of a write that is known to have taken effect."""
        del self._attempts[key]

    def rejections(self) -> dict[str, str]:
        """Returns the API server's message for each object whose last write was rejected."""
        last = {
            attempt.what: attempt.rejection
            for attempt in sorted(self._attempts.values(), key=lambda attempt: attempt.at)
        }
        return {what: why for what, why in last.items() if why}

    def forget_old(self, now: datetime) -> None:
        self._attempts = {
            key: attempt for key, attempt in self._attempts.items() if now < attempt.at + 2 * LONGEST_WAIT
        }
