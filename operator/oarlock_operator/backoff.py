"""Computes the delay between reconciles. The delay grows while the reconciles keep having the same outcome."""

LONGEST_SECONDS = 30.0
SHORTEST_SECONDS = 1.0  # minimum delay after any repeated outcome


class Backoff:
    """Doubles the delay while the outcome stays the same, and resets it when the outcome changes."""

    def __init__(self) -> None:
        self._last: object = None
        self._seconds = 0.0

    def after(self, outcome: object, first: float, max_seconds: float = LONGEST_SECONDS) -> float:
        """Returns the delay in seconds before the next attempt.

        The delay is `first` if `outcome` has changed since the previous call. Otherwise, the delay doubles, up to
        `max_seconds`.
        """
        again = outcome == self._last
        self._seconds = min(max_seconds, max(first, SHORTEST_SECONDS, 2 * self._seconds)) if again else first
        self._last = outcome
        return self._seconds
