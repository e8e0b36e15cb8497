"""Checks a cluster that executes commands on the leader (safety rules 40, execution on the leader, and 41, timers).

Every execution of the state machine in scenarios/chain.py draws a random link ID, stores it as the new head, and
reports the link to `History`. The heads that members show therefore name the executions that took effect, and their
order. A plain model replays these executions. It uses neither the log nor any code of the product.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from tests.simulation.checks.oracles import Oracles, violated
from tests.simulation.infrastructure.scheduler import World

from oarlock.raft.types import Entry, EntryKind

CAPACITY = 3  # the number of jobs at which `put` is rejected
PAGES = 12  # the number of rows in a large change
DRIFT_MS = 200  # the effect of different clock rates on an estimate of the cluster time
EXTRAPOLATED_MS = 3000  # the largest effect of a clock jump on such an estimate


class Link(NamedTuple):
    """One execution. `detail` is what the command has drawn or read, and depends on `kind`."""

    id: str
    parent: str
    kind: str
    mark: str
    time_ms: int
    detail: Any = None


class Rows(NamedTuple):
    """The visible state. `jobs` has (priority, mark) pairs in the order of the index."""

    head: str = ""
    jobs: tuple[tuple[int, str], ...] = ()
    pages: tuple[str, ...] = ()


class PendingTimer(NamedTuple):
    mark: str
    due_ms: int


@dataclass(frozen=True)
class Model:
    rows: Rows = field(default_factory=Rows)
    timers: Mapping[str, PendingTimer] = field(default_factory=dict)  # by key

    def after(self, link: Link) -> Model:
        """Returns the next state. Raises Violated if the execution is impossible in this state."""
        rows, timers = self.rows._replace(head=link.id), dict(self.timers)
        match link.kind:
            case "put" if len(rows.jobs) < CAPACITY:
                rows = rows._replace(jobs=tuple(sorted((*rows.jobs, (link.detail, link.mark)))))
            case "take" if rows.jobs and rows.jobs[0][1] == link.detail:
                rows = rows._replace(jobs=rows.jobs[1:])
            case "fill" | "migrate":
                rows = rows._replace(pages=(link.id,) * PAGES)
            case "arm":
                key, delay_ms = link.detail
                timers[key] = PendingTimer(link.mark, link.time_ms + delay_ms)
            case "disarm":
                timers.pop(link.detail, None)
            case "ring":
                timer = timers.pop(link.detail, None)
                if timer is None or timer.mark != link.mark:
                    raise violated("timer", f"{link} fired although it had fired or was canceled: {self.timers}")
                if link.time_ms < timer.due_ms:
                    raise violated("timer", f"{link} fired before its time, {timer.due_ms} ms")
            case _:
                raise violated("serial", f"{link} is impossible in the state {self.rows}")
        return replace(self, rows=rows, timers=timers)


@dataclass
class Attempt:
    """One request. `outcome` is ok, rejected, not_yet, not_applied or unknown. `head` is the link that it reported."""

    begin: float
    end: float = float("inf")
    outcome: str = "unknown"
    head: str = ""
    rows: Rows | None = None  # the result of a query


@dataclass
class Operation:
    """A command or a query. It has several attempts only if it has an idempotency key."""

    kind: str
    mark: str
    arguments: dict[str, Any] = field(default_factory=dict)
    key: str = ""
    token: str = "steady"  # All attempts use it, because an idempotency key belongs to its caller.
    attempts: list[Attempt] = field(default_factory=list)


class History:
    """All executions, and the one chain of executions that have taken effect."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.links: dict[str, Link] = {}
        self.states = [Model()]
        self.positions = {"": 0}  # the position of each link in the chain
        self.effects: dict[tuple[str, str], Link] = {}  # by kind and mark
        self.interrupted: set[str] = set()  # the marks of timers whose execution was interrupted
        self._executions: Counter[tuple[str, str]] = Counter()

    def executed(self, link: Link) -> None:
        self.links[link.id] = link
        self._executions[link.kind, link.mark] += 1
        self.world.mark(link.id)

    def position(self, head: str) -> int:
        """Records that `head` has become visible, and returns its position in the chain."""
        unseen, known = [], head
        while known not in self.positions:
            unseen.append(self.links[known])
            known = unseen[-1].parent
        if unseen and self.positions[known] != len(self.states) - 1:
            raise violated("serial", f"{unseen[-1]} took effect, but another execution has the same predecessor")
        for link in reversed(unseen):
            if (first := self.effects.setdefault((link.kind, link.mark), link)) is not link:
                raise violated("doubled", f"{link} took effect, and so did {first}")
            self.states.append(self.states[-1].after(link))
            self.positions[link.id] = len(self.states) - 1
            self.world.reach(f"execution: {link.kind} took effect")
            if self._executions[link.kind, link.mark] > 1:
                self.world.reach(f"execution: {'a timer' if link.kind == 'ring' else 'a command'} was executed again")
        return self.positions[head]

    def check_rows(self, who: str, rows: Rows) -> None:
        """Checks that the rows are exactly those after one execution, so that no change is partly visible."""
        expected = self.states[self.position(rows.head)].rows
        if rows != expected:
            raise violated("atomic", f"{who} shows {rows}, but the state after that execution is {expected}")

    @property
    def missing_timers(self) -> list[PendingTimer]:
        """The timers that have not fired, except those that may have been removed for exceeding the time limit."""
        return [timer for timer in self.states[-1].timers.values() if timer.mark not in self.interrupted]

    def check_responses(self, operations: Sequence[Operation]) -> None:
        """Checks that all responses fit the chain, in an order that respects real time."""
        events: list[tuple[float, bool, float, Operation]] = []
        for operation in operations:
            self._check_effect(operation)
            for attempt in operation.attempts:
                if attempt.outcome in ("ok", "rejected", "not_yet"):
                    # A recorded result can come from any earlier attempt, but `not_yet` is never recorded.
                    begin = attempt.begin if attempt.outcome == "not_yet" else operation.attempts[0].begin
                    position = self._position_of(operation, attempt)
                    events += [(begin, False, position, operation), (attempt.end, True, position, operation)]
        latest, witness = 0.0, None
        for _, is_end, position, operation in sorted(events, key=lambda event: event[:2]):
            if is_end and position > latest:
                latest, witness = position, operation
            elif not is_end and position < latest:
                raise violated("linearizable", f"{operation} is ordered before {witness}, which had already finished")

    def _check_effect(self, operation: Operation) -> None:
        link, outcomes = self.effects.get((operation.kind, operation.mark)), {a.outcome for a in operation.attempts}
        if link is not None and ("rejected" in outcomes or not outcomes & {"ok", "unknown"}):
            raise violated("outcome", f"{operation} was reported as not applied, but {link} took effect")

    def _position_of(self, operation: Operation, attempt: Attempt) -> float:
        """Returns the position of a write, or the position halfway to the next write for a result that only reads."""
        position = self.positions.get(attempt.head)
        if position is None:
            raise violated("acknowledged", f"{operation} reported {attempt.head}, which never took effect")
        jobs, is_write = self.states[position].rows.jobs, attempt.outcome == "ok" and attempt.rows is None
        if attempt.rows is not None:
            self.check_rows(str(operation), attempt.rows)
        elif is_write and self.effects.get((operation.kind, operation.mark)) is not self.links.get(attempt.head, ""):
            raise violated("acknowledged", f"{operation} received the result of another command")
        elif not is_write and len(jobs) != (CAPACITY if attempt.outcome == "rejected" else 0):
            raise violated("acknowledged", f"{operation} failed although the jobs were {jobs}")
        return position if is_write else position + 0.5


class ExecutionOracles(Oracles):
    """Allows a new leader to add the idle time before its election to the cluster time (rule 28, cluster time)."""

    _timed_term = 0

    def _check_cluster_time(self, entry: Entry) -> None:
        if entry.kind not in (EntryKind.COMMANDS, EntryKind.MACHINE) and entry.time_ms >= self.ledger.time_ms:
            return  # No timer and no idempotency record starts at such an entry.
        if entry.term != self._timed_term:
            self._timed_term = entry.term
            self._ahead_ms += DRIFT_MS + min(EXTRAPOLATED_MS, self.world.jumped_seconds * 1000)
        super()._check_cluster_time(entry)
