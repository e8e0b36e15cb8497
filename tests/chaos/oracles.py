"""Checks the result of a chaos test, in addition to tests/support/load/history_checker.py.

The checkers use only recorded data. Each either returns a list of violations or raises AssertionError, and
test_oracles.py shows that each can fail. A test also fails without evidence that its fault took effect, because it
would prove nothing.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from tests.support.load.history_checker import Outcome, Read, Write
from tests.support.load.linearizability import Decision, check_load

MIN_OPERATIONS = 200  # operations with a definite outcome that must precede a fault
SEARCH_SECONDS = 10.0  # the search time per key, after which an undecided history is a failure


class NotObserved(AssertionError):
    """There is no evidence that an injected fault took effect."""


class Observation:
    """Collects the evidence that a fault took effect."""

    def __init__(self, fault: str) -> None:
        self.fault = fault
        self.seen: dict[str, object] = {}

    def saw(self, what: str, evidence: object) -> None:
        """Records evidence, such as a count or a log line. Raises NotObserved if it is zero, empty or false."""
        self.seen[what] = evidence
        if not evidence:
            raise NotObserved(
                f"the fault {self.fault!r} had no observed effect: expected {what!r}, but got {evidence!r}"
            )

    def measured(self, what: str, value: float, least: float) -> None:
        """Records a measurement. Raises NotObserved if it is below `least`."""
        self.seen[what] = f"{value:.3g}"
        if value < least:
            raise NotObserved(
                f"the fault {self.fault!r} had too little effect: {what!r} is {value:.3g}, expected at least "
                f"{least:.3g}"
            )

    def check(self) -> None:
        """Raises NotObserved if the test has recorded no evidence."""
        if not self.seen:
            raise NotObserved(
                f"nothing was observed during the fault {self.fault!r}; call saw() or measured() in its block"
            )

    def __str__(self) -> str:
        return f"{self.fault}: " + ", ".join(f"{what} ({evidence})" for what, evidence in self.seen.items())


def check_enough_operations(history: Sequence[Write | Read], least: int = MIN_OPERATIONS) -> None:
    """Raises AssertionError if too few operations have completed for a fault to be meaningful.

    Rejected writes and unknown outcomes do not count, because an unavailable cluster produces thousands of them.
    """
    certain = (Outcome.ACKNOWLEDGED, Outcome.PRECONDITION)
    count = sum(isinstance(op, Read) or op.outcome in certain for op in history)
    assert count >= least, f"only {count} operations had a definite outcome before the fault, but {least} are needed"


def incomparable(statuses: Mapping[str, Mapping[str, Any]], names: Iterable[str]) -> list[str]:
    """Returns why the states cannot be compared. That needs two or more members, all at the same applied index."""
    expected = sorted(names)
    if missing := [name for name in expected if name not in statuses]:
        return [f"no status response from {', '.join(missing)}"]
    indices = {name: statuses[name]["applied_index"] for name in expected}
    if len(expected) > 1 and len(set(indices.values())) == 1:
        return []
    return [f"nothing to compare at the applied indexes {indices}"]


def unequal_states(statuses: Mapping[str, Mapping[str, Any]], names: Iterable[str]) -> list[str]:
    """Reports state hashes that differ at the same applied index, and states that cannot be compared.

    See rule 26 (state hash comparison).
    """
    expected = sorted(names)
    if why := incomparable(statuses, expected):
        return why
    hashes = {name: statuses[name]["state_hash"] for name in expected}
    if all(hashes.values()) and len(set(hashes.values())) == 1:
        return []
    return [f"different or missing hashes at index {statuses[expected[0]]['applied_index']}: {hashes}"]


def not_linearizable(history: Sequence[Write | Read], seconds: float = SEARCH_SECONDS) -> list[str]:
    """Reports the keys whose history is not linearizable, or for which the search ran out of budget."""
    writes = [op for op in history if isinstance(op, Write)]
    reads = [op for op in history if isinstance(op, Read)]
    responses = check_load(writes, reads, seconds)
    return [f"{key}: {response}" for key, response in sorted(responses.items()) if response is not Decision.YES]


def unexpected(complaints: Iterable[str], expected_errors: Iterable[str] = ()) -> list[str]:
    """Returns the logged errors that contain none of the substrings in `expected_errors`."""
    words = tuple(expected_errors)
    return [line for line in complaints if not any(word in line for word in words)]
