"""Checks whether a history of client operations is linearizable.

It uses the search of Wing and Gong, as refined by Lowe ("Testing for linearizability", 2017) and Porcupine. Whereas
history_checker.py relies on revisions for the order of operations, this search relies only on their times.

* The functions are pure, except for the time limit in `check_load`. A search that exhausts its budget returns UNKNOWN,
  which the caller must treat as a failure.
* An operation takes effect at one instant in the closed interval [begin, end]. If its response was lost, `end` is
  `math.inf`, and it takes effect at any time from `begin` on, or never. Callers omit operations that certainly did not
  happen.
* Keys are checked separately, which is valid because no operation of a load involves two keys.
* The search handles up to eight clients per key and a few lost responses. An invalid history with many lost responses
  exhausts any budget.
"""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from enum import Enum, StrEnum
from typing import NamedTuple

from tests.support.load.history_checker import Outcome, Read, Seen, Write

MAX_STEPS = 5_000_000
MAX_REMEMBERED = 1_000_000  # cached pairs of (linearized operations, state), about 200 bytes each
_STEPS_PER_TIME_CHECK = 4096  # steps between two checks of the time limit


class Decision(StrEnum):
    YES = "yes"
    NO = "no"
    UNKNOWN = "unknown"


class Verdict(Enum):
    ILLEGAL = "the operation cannot have returned this result in that state"


ILLEGAL = Verdict.ILLEGAL
"""`step` returns this for an impossible operation. None cannot be used, because it may be a valid state."""


class Operation[What: Hashable](NamedTuple):
    begin: float
    end: float  # math.inf if the response was lost
    what: What  # the request and its response, which are passed to `step`


def _never() -> bool:
    return False


def linearizable[What: Hashable, State: Hashable](
    operations: Sequence[Operation[What]],
    step: Callable[[State, What], State | Verdict],
    initial: State,
    max_steps: int = MAX_STEPS,
    should_stop: Callable[[], bool] = _never,
) -> Decision:
    """Decides whether the model `step`, starting at `initial`, allows an order that respects the operations' times.

    `step` must be pure, and states must be hashable and immutable. The result is UNKNOWN after `max_steps` steps, or
    once `should_stop` returns True.
    """
    line = _Timeline(operations)
    behind = _equal_predecessors(operations)
    state, done = initial, 0
    remembered: set[tuple[int, State]] = {(done, state)}
    taken: list[tuple[int, State]] = []  # the linearized calls, each with the state before it
    steps = 0
    at = line.next[0]
    while at:  # Reaching the list head, 0, means that every operation is linearized.
        number = line.operation[at]
        if line.is_call[at]:
            if (
                steps >= max_steps
                or len(remembered) > MAX_REMEMBERED
                or (steps % _STEPS_PER_TIME_CHECK == 0 and should_stop())
            ):
                return Decision.UNKNOWN
            steps += 1
            waits = behind[number] & ~done  # An equal operation must be linearized first.
            after = ILLEGAL if waits else step(state, operations[number].what)
            if after is not ILLEGAL and (now := (done | 1 << number, after)) not in remembered:
                remembered.add(now)
                taken.append((at, state))
                done, state = now
                line.lift(at)
                at = line.next[0]
            else:
                at = line.next[at]
            continue
        # This is the return of an operation that is not linearized yet, so the search must backtrack.
        if operations[number].end == math.inf:
            return Decision.YES  # Only operations without a response remain, and they may never have happened.
        if not taken:
            return Decision.NO
        at, state = taken.pop()
        done ^= 1 << line.operation[at]
        line.put_back(at)
        at = line.next[at]
    return Decision.YES


def _equal_predecessors[What: Hashable](operations: Sequence[Operation[What]]) -> list[int]:
    """Returns, for each operation, the bit of the equal operation that must be linearized before it, or 0.

    Equal requests with lost responses are interchangeable, because the earliest can take effect whenever a later one
    can. Ordering them by start time reduces the choices for n such requests from 2^n to n + 1.
    """
    last: dict[Hashable, int] = {}
    bits = [0] * len(operations)
    for number in sorted(range(len(operations)), key=lambda at: operations[at].begin):
        if operations[number].end == math.inf:
            what = operations[number].what
            if what in last:
                bits[number] = 1 << last[what]
            last[what] = number
    return bits


class _Timeline:
    """Holds the calls and returns in time order, as a doubly linked list whose sentinel is position 0.

    A call precedes a return with the same time, because intervals are closed.
    """

    def __init__[What: Hashable](self, operations: Sequence[Operation[What]]) -> None:
        events = sorted(
            [(one.begin, False, number) for number, one in enumerate(operations)]
            + [(one.end, True, number) for number, one in enumerate(operations)]
        )
        size = len(events) + 1
        self.next = [*range(1, size), 0]
        self.before = [size - 1, *range(size - 1)]
        self.operation = [-1, *(number for _, _, number in events)]
        self.is_call = [False, *(not is_return for _, is_return, _ in events)]
        self._return = {number: at for at, (_, is_return, number) in enumerate(events, 1) if is_return}

    def lift(self, call: int) -> None:
        for at in (call, self._return[self.operation[call]]):
            self.next[self.before[at]] = self.next[at]
            self.before[self.next[at]] = self.before[at]

    def put_back(self, call: int) -> None:
        """Undo the last `lift`."""
        for at in (self._return[self.operation[call]], call):
            self.next[self.before[at]] = at
            self.before[self.next[at]] = at


class Known(NamedTuple):
    """A key's state, as far as the responses determine it.

    After a write whose response was lost, the revision can be any value that exceeds `above` and is not in `never`,
    until a later operation reveals it. This keeps the model deterministic, while it accepts exactly the histories that
    some choice of revisions explains.
    """

    number: int = 0
    version: int = 0
    revision: int | None = 0  # None: not known yet
    above: int = 0
    never: frozenset[int] = frozenset()

    def is_at(self, seen: Seen) -> bool:
        if (self.number, self.version) != (seen.number, seen.version):
            return False
        if self.revision is None:
            return seen.revision > self.above and seen.revision not in self.never
        return self.revision == seen.revision


def load_step(state: Known, op: Write | Read) -> Known | Verdict:
    """Applies an operation to the model of a key, which is a versioned register with compare-and-set by revision."""
    if isinstance(op, Read):
        return Known(*op.seen) if state.is_at(op.seen) else ILLEGAL
    base = op.base
    match op.outcome:
        case Outcome.PRECONDITION:
            if state.revision is not None:  # the store compares revisions, nothing else
                return ILLEGAL if state.revision == base.revision else state
            if base.revision <= state.above:
                return state
            return state._replace(never=state.never | {base.revision})
        case Outcome.ACKNOWLEDGED:
            valid = state.is_at(base) and op.version == base.version + 1 and op.revision > base.revision
            return Known(op.number, op.version, op.revision) if valid else ILLEGAL
        case Outcome.UNKNOWN:  # If its precondition fails, the write is equivalent to one that never happened.
            return Known(op.number, base.version + 1, None, base.revision) if state.is_at(base) else ILLEGAL
    raise ValueError(
        f"write {op.number} of {op.key} has the outcome {op.outcome}, so it must be omitted from the history"
    )


def check_load(writes: Sequence[Write], reads: Sequence[Read], seconds: float = 10) -> dict[str, Decision]:
    """Checks each key's history for at most `seconds`. Rejected writes are omitted, so no read may return them.

    A key should have at most a few thousand operations, so a long run should rotate its keys.
    """
    histories: dict[str, list[Operation[Write | Read]]] = defaultdict(list)
    for write in writes:
        if write.outcome is not Outcome.REFUSED:
            end = math.inf if write.outcome is Outcome.UNKNOWN else write.end
            histories[write.key].append(Operation(write.begin, end, write))
    for read in reads:
        histories[read.key].append(Operation(read.begin, read.end, read))
    return {
        key: linearizable(operations, load_step, Known(), should_stop=_after(seconds))
        for key, operations in histories.items()
    }


def _after(seconds: float) -> Callable[[], bool]:
    deadline = time.monotonic() + seconds
    return lambda: time.monotonic() > deadline
