"""Decides whether an embedded member repeats a failed command or read, and with which idempotency key. It does no I/O.

Invariants:
* After an attempt with an unknown outcome, a command is repeated only with the same idempotency key.
* An error has the outcome `not_applied` only if no attempt can ever be applied. See safety rule 8 (write outcomes).
* If a command is rejected solely because of an idempotency key that the member added, the command is repeated without a
  key, provided that no earlier attempt can have been applied.
"""

from collections import deque
from collections.abc import Callable

from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.errors import Error, MachineError, NotYet, Rejected
from oarlock.machine import idempotency

LIFETIME_SECONDS = idempotency.LIFETIME_MS / 1000
SAFE_RETRY_SECONDS = LIFETIME_SECONDS / 2  # A later retry might arrive after the cluster has forgotten the key.
RESULT_BUDGET_BYTES = idempotency.MAX_KEPT_BYTES // 8  # one member's share of the results that the cluster stores
FULL_PAUSE_SECONDS = 5.0
SEQUENCE_SECONDS = 0.1  # The time in a generated key is at most this much earlier than its command.

_TEMPORARY_STATUSES = (429, 503, 504)
# These errors have a retryable HTTP status, because a client can switch to a different member. An embedded member
# cannot switch, so it does not retry them.
_LASTING_CODES = ("removed", "corrupt", "outdated", "frozen", "copied", "member_failed", "version_not_in_force")


def is_temporary(error: Error) -> bool:
    """Returns True if another attempt on the same member may succeed within seconds."""
    return error.status in _TEMPORARY_STATUSES and error.code not in _LASTING_CODES


class WriteAttempts:
    """Tracks the attempts of one command. `key` is the idempotency key of the next attempt, or "" for no key."""

    def __init__(self, key: str, *, automatic: bool, now: float, may_be_applied: bool = False) -> None:
        self.key, self.automatic = key, automatic
        self._started_at = now
        self._may_be_applied = may_be_applied

    @property
    def may_be_applied(self) -> bool:
        """True if an attempt has failed with an unknown outcome, so that the command may have been applied.

        The property becomes False again when a retry returns the result that the cluster stored under the idempotency
        key, because that result settles the question.
        """
        return self._may_be_applied

    def record_failure(self, error: Error) -> bool:
        """Records the error of an attempt, and returns True if the command should be sent again."""
        if isinstance(error, (Rejected, MachineError)):
            if isinstance(error, NotYet) or error.code == "command_timeout":
                return False  # These results are not stored, so an earlier attempt may still take effect.
            # This result is stored under the key, so it is also the result of every earlier attempt.
            self._may_be_applied = False
            return error.code == "result_too_large" and self._drop_key()
        # `idempotency_expired` for an automatic key means that this host's clock is behind the leader's clock.
        if error.code in ("idempotency_full", "idempotency_expired") and self._drop_key():
            return True
        self._may_be_applied = self._may_be_applied or error.outcome == "unknown"
        return is_temporary(error) and (bool(self.key) or not self._may_be_applied)

    def is_too_late(self, now: float) -> bool:
        """Returns True if it is too late to retry safely.

        The cluster remembers an idempotency key only for a limited time. After that, a retry could apply the command
        twice.
        """
        return self._may_be_applied and now - self._started_at > SAFE_RETRY_SECONDS

    def final_error(self, error: Error) -> Error:
        """Returns the error to raise to the caller, with the outcome `unknown` if any attempt may have been applied."""
        if not self._may_be_applied or error.outcome == "unknown":
            return error
        reason = f"{error.message}; an earlier attempt of the command may have been applied"
        kind = MachineError if isinstance(error, MachineError) else Error
        return kind(reason, code=error.code, outcome="unknown", status=error.status)

    def _drop_key(self) -> bool:
        if not self.automatic or self._may_be_applied:
            return False
        self.key, self.automatic = "", False
        return True


class KeySequence:
    """Derives up to 256 idempotency keys from each UUIDv7 of `generate`, by counting in the last byte.

    A random key for every command would cost a system call, during which the event loop can lose the GIL.
    """

    def __init__(self, generate: Callable[[], str]) -> None:
        self._generate = generate
        self._prefix, self._count, self._expires_at = "", 0, float("-inf")

    def next(self, now: float) -> str:
        self._count += 1
        if self._count > 0xFF or now >= self._expires_at:
            self._prefix, self._count, self._expires_at = self._generate()[:-2], 0, now + SEQUENCE_SECONDS
        return f"{self._prefix}{self._count:02x}"


class KeyBudget:
    """Limits how many commands get an automatically generated idempotency key.

    The cluster stores idempotency keys in a table of limited size. This budget leaves space in that table for the keys
    that callers pass to `once`. See safety rule 30 (idempotency records).
    """

    def __init__(self) -> None:
        self._results: deque[tuple[int, int]] = deque()  # the bytes that were stored in each second, oldest first
        self._result_bytes = 0
        self._paused_until = float("-inf")

    def allows(self, records: int, now: float) -> bool:
        """Returns True if the member may generate an idempotency key for a command.

        `records` is the number of idempotency keys that the cluster currently stores.
        """
        while self._results and self._results[0][0] + LIFETIME_SECONDS < now:
            self._result_bytes -= self._results.popleft()[1]
        max_records = idempotency.max_records(OLDEST_SERVED_VERSION) // 2  # This fits every cluster version.
        has_space = records < max_records and self._result_bytes < RESULT_BUDGET_BYTES
        return has_space and now >= self._paused_until

    def record_result(self, result_bytes: int, now: float) -> None:
        """Records that the cluster has stored a result of `result_bytes` bytes under a generated idempotency key."""
        second = int(now)
        earlier = self._results.pop()[1] if self._results and self._results[-1][0] == second else 0
        self._results.append((second, earlier + result_bytes))
        self._result_bytes += result_bytes

    def table_full(self, now: float) -> None:
        """Stops generating idempotency keys for a short time, because the cluster's table of keys is full.

        This avoids a wasted attempt. While the table is full, a command with a new key is rejected, and has to be sent
        again without a key.
        """
        self._paused_until = now + FULL_PAUSE_SECONDS
