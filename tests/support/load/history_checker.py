"""Checks a load's history for lost writes, duplicated writes, rejected writes that took effect, and stale reads.

The checks are pure functions, and tests/unit/tooling/test_history_checker.py triggers every kind of violation. They
rely on these properties:

* Each key has one writer, which numbers its values 1, 2, 3 and so on. Every write has `If-Match`, or `If-None-Match: *`
  if the key is absent, so at most one of two writes that expect the same state can take effect.
* The outcome `not_applied` guarantees that a write never takes effect. If a response is lost, the outcome is unknown
  until a read or a later write reveals it.

A violation of the kind `doubled` is a write that was applied twice, and `foreign` is a change that none of the writer's
requests explains.
"""

import bisect
import itertools
from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple


class Outcome(StrEnum):
    ACKNOWLEDGED = "acknowledged"
    REFUSED = "refused"  # The response reported not_applied, or the request was never sent.
    PRECONDITION = "precondition"  # 412: not applied, because the key is in another state
    UNKNOWN = "unknown"


class Seen(NamedTuple):
    """A key's state: the number in its value, its version and its modification revision; all 0 if it is absent."""

    number: int
    version: int
    revision: int


ABSENT = Seen(0, 0, 0)


class Write(NamedTuple):
    client: int
    key: str
    number: int
    base: Seen  # the state that If-Match named
    begin: float  # seconds of a monotonic clock
    end: float
    outcome: Outcome
    version: int = 0  # set only if the write was acknowledged
    revision: int = 0
    why: str = ""  # the response's status and code or the client's error, if the write was not acknowledged


class Read(NamedTuple):
    """A successful linearizable read. `own` is set if the key's writer sent it to learn the outcome of a write."""

    member: str
    key: str
    begin: float
    end: float
    seen: Seen
    own: bool = False


class Violation(NamedTuple):
    kind: str
    key: str
    detail: str


class Disturbance(NamedTuple):
    name: str
    rate_before: float  # acknowledgments per second
    gap_seconds: float  # the longest interval without an acknowledgment
    seconds: float


@dataclass
class _Key:
    """Tracks the possible states of a key while its writer's operations are replayed in order."""

    key: str
    found: list[Violation]
    known: Seen = ABSENT
    pending: set[int] = field(default_factory=set)  # numbers of writes on `known` that may still take effect
    refused: set[int] = field(default_factory=set)
    moved: bool = False  # a 412 has shown that the state is no longer `known`
    acknowledged: int = 0
    unknown: int = 0

    def report(self, kind: str, detail: str) -> None:
        self.found.append(Violation(kind, self.key, detail))

    def write(self, op: Write) -> None:
        match op.outcome:
            case Outcome.ACKNOWLEDGED:
                self.acknowledged += 1
                if op.version != op.base.version + 1:
                    kind = "doubled" if op.version > op.base.version + 1 else "lost"
                    self.report(kind, f"write {op.number} returned version {op.version}, but it replaced {op.base}")
                self.settle(Seen(op.number, op.version, op.revision))
            case Outcome.UNKNOWN:
                self.unknown += 1
                self.pending.add(op.number)
            case Outcome.REFUSED:
                self.refused.add(op.number)
            case Outcome.PRECONDITION:
                self.refused.add(op.number)
                self.moved = True
                if not self.pending:
                    self.report("foreign", f"write {op.number} got 412 on {op.base}, and no write's outcome is unknown")

    def settle(self, seen: Seen) -> None:
        """Records the state `seen`. Pending writes expected an older state, so they can no longer take effect."""
        self.known, self.pending, self.moved = seen, set(), False

    def read(self, seen: Seen, who: str) -> None:
        """Checks a linearizable read that started after all previous operations had ended."""
        if seen == self.known:
            if self.moved:
                self.report("stale read", f"{who} returned {seen} after a write that expected this state got 412")
            return
        next_version = self.known.version + 1
        if seen.number in self.pending and seen.version == next_version and seen.revision > self.known.revision:
            self.settle(seen)
            return
        if seen.number in self.pending or seen.number == self.known.number:
            kind = "doubled" if seen.version > self.known.version + (seen.number in self.pending) else "lost"
        elif seen.number in self.refused:
            kind = "refused but applied"
        else:
            kind = "lost" if seen.number < self.known.number else "foreign"
        self.report(kind, f"{who} returned {seen}, expected {self.known} or a pending write: {sorted(self.pending)}")
        self.settle(seen)  # Continue from the observed state, so that each violation is reported only once.

    def end(self, states: Mapping[str, Seen]) -> None:
        """Checks the final reads. `states` has each member's result after all requests have ended."""
        first, *others = states
        for other in others:
            if states[other] != states[first]:
                self.report("members differ", f"{first} returned {states[first]}, {other} returned {states[other]}")
        if states[first].version > self.acknowledged + self.unknown:
            detail = (
                f"{first} returned version {states[first].version}, but only {self.acknowledged} writes "
                f"were acknowledged and {self.unknown} have an unknown outcome"
            )
            self.report("doubled", detail)
        self.read(states[first], first)


def check_keys(history: Sequence[Write | Read], final: Mapping[str, Mapping[str, Seen]]) -> list[Violation]:
    """Replays the writes of each key, and compares the result with every member's final read.

    `history` has each writer's operations in their original order. `final` maps members to keys to states.
    """
    keys: dict[str, _Key] = {}
    found: list[Violation] = []
    for op in history:
        key = keys.setdefault(op.key, _Key(op.key, found))
        if isinstance(op, Write):
            key.write(op)
        elif op.own:
            key.read(op.seen, op.member)
    for name, key in keys.items():
        key.end({member: states.get(name, ABSENT) for member, states in final.items()})
    return found


def check_reads(history: Sequence[Write | Read]) -> list[Violation]:
    """A linearizable read is never older than an acknowledgement, or another such read, that ended before it began."""
    found: list[Violation] = []
    known: dict[str, list[tuple[float, int]]] = defaultdict(list)
    for op in history:
        if isinstance(op, Read):
            known[op.key].append((op.end, op.seen.number))
        elif op.outcome is Outcome.ACKNOWLEDGED:
            known[op.key].append((op.end, op.number))
    floors: dict[str, tuple[list[float], list[int]]] = {}
    for key, facts in known.items():
        facts.sort()
        floors[key] = [t for t, _ in facts], list(itertools.accumulate((n for _, n in facts), max))
    for op in history:
        if isinstance(op, Read):
            ends, highest = floors[op.key]
            before = bisect.bisect_left(ends, op.begin)
            if before and op.seen.number < highest[before - 1]:
                detail = (
                    f"{op.member} returned write {op.seen.number}, "
                    f"but write {highest[before - 1]} was acknowledged or read before this read started"
                )
                found.append(Violation("stale read", op.key, detail))
    return found


def check_revisions(history: Sequence[Write | Read]) -> list[Violation]:
    """Every acknowledged write has a revision of its own, above those acknowledged before it began."""
    found: list[Violation] = []
    acks = [op for op in history if isinstance(op, Write) and op.outcome is Outcome.ACKNOWLEDGED]
    for revision, times in Counter(op.revision for op in acks).items():
        if times > 1:
            found.append(Violation("revision twice", "", f"revision {revision} was given to {times} writes"))
    by_end = sorted(acks, key=lambda op: op.end)
    ends = [op.end for op in by_end]
    highest = list(itertools.accumulate((op.revision for op in by_end), max))
    for op in acks:
        before = bisect.bisect_left(ends, op.begin)
        if before and op.revision <= highest[before - 1]:
            detail = f"write {op.number} got revision {op.revision} after {highest[before - 1]} was acknowledged"
            found.append(Violation("revision went back", op.key, detail))
    return found


def check_leaders(elected: Iterable[tuple[int, str]]) -> list[Violation]:
    """Checks that each term has at most one leader (Raft paper, figure 3). `elected` has (term, node ID) pairs."""
    leaders: dict[int, set[str]] = defaultdict(set)
    for term, member in elected:
        leaders[term].add(member)
    return [
        Violation("two leaders", "", f"term {term}: {', '.join(sorted(members))}")
        for term, members in sorted(leaders.items())
        if len(members) > 1
    ]


def longest_gap(acknowledged: Sequence[float], begin: float, end: float) -> float:
    """Returns the longest interval without an acknowledgment that overlaps [begin, end], in seconds.

    `acknowledged` must be sorted. The search extends from the last acknowledgment before `begin` to the first after
    `end`. If either is missing, `begin` or `end` takes its place.
    """
    lo = max(bisect.bisect_left(acknowledged, begin) - 1, 0)
    hi = bisect.bisect_right(acknowledged, end) + 1
    times = list(acknowledged[lo:hi])
    if not times or times[0] > begin:
        times.insert(0, begin)
    if times[-1] < end:
        times.append(end)
    return max((b - a for a, b in itertools.pairwise(times)), default=0.0)


@dataclass(frozen=True, slots=True)
class Verdict:
    violations: tuple[Violation, ...]
    disturbances: tuple[Disturbance, ...]
    counts: Mapping[str, int]

    def table(self) -> str:
        lines = [f"{'disturbance':<44} {'acks/s before':>13} {'longest gap':>12} {'lasted':>8}"]
        for d in self.disturbances:
            lines.append(f"{d.name:<44} {d.rate_before:>13.0f} {d.gap_seconds:>10.2f} s {d.seconds:>6.1f} s")
        lines.append(", ".join(f"{name} {count}" for name, count in self.counts.items()))
        return "\n".join(lines)

    def check(self) -> None:
        """Raises AssertionError if there are violations, or if the history lacks writes or reads to check."""
        assert self.counts.get("acknowledged", 0) > 0, "no write was acknowledged, so the history proves nothing"
        assert self.counts.get("reads", 0) > 0, "no read succeeded, so the history proves nothing"
        details = "\n".join(f"{v.kind}: {v.key} {v.detail}" for v in self.violations[:20])
        assert not self.violations, f"the history check found {len(self.violations)} violations:\n{details}"


def check_history(
    history: Sequence[Write | Read],
    final: Mapping[str, Mapping[str, Seen]],
    disturbances: Sequence[Disturbance] = (),
    elected: Iterable[tuple[int, str]] = (),
    counts: Mapping[str, int] | None = None,
) -> Verdict:
    assert final, "the history check needs final reads to detect lost writes"
    outcomes = Counter(op.outcome.value for op in history if isinstance(op, Write))
    reads = {"reads": sum(isinstance(op, Read) for op in history)}
    violations = (
        *check_keys(history, final),
        *check_reads(history),
        *check_revisions(history),
        *check_leaders(elected),
    )
    return Verdict(violations, tuple(disturbances), {**outcomes, **reads, **(counts or {})})
