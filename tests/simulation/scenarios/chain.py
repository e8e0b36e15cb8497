"""Defines a deliberately nondeterministic state machine, in which every execution extends a chain of random links."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from tests.simulation.checks.execution import CAPACITY, PAGES, History, Link, Rows
from tests.simulation.infrastructure.command_thread import take_time

from oarlock import Index, Machine, NotYet, Rejected, Table, Value, command, query
from oarlock.runtime.custom.commands.command_thread import CommandInterrupted

SMALL_PART_BYTES = 300  # With this size of a part, only `fill` and the migration are large changes.
SMALL_ENTRY_BYTES = 400


@dataclass
class Job:
    priority: int


def rows_of(state: Any) -> Rows:
    jobs = tuple((job.priority, mark) for mark, job in state.by_priority.items())
    if len(jobs) != len(state.jobs):
        jobs += ((-1, "the index and its table have different lengths"),)
    return Rows(state.head.get(), jobs, tuple(page.rstrip(".") for page in state.pages.values()))


def chain_classes(history: History, on_large: Callable[[], None] = lambda: None) -> tuple[Any, Any]:
    """Returns versions 1 and 2 of the class. Both call `on_large` when they execute a large change."""
    rng = history.world.rng

    def extend(state: Any, kind: str, mark: str, detail: Any = None) -> str:
        link = Link(f"{rng.getrandbits(64):x}", state.head.get(), kind, mark, round(state.context.time * 1000), detail)
        take_time()
        history.executed(link)
        state.head.set(link.id)
        return link.id

    def fill(state: Any, kind: str, mark: str) -> str:
        link = extend(state, kind, mark)
        for number in range(PAGES):
            state.pages[number] = link.ljust(60, ".")
        on_large()
        return link

    class Chain(Machine):
        head: Value[str] = Value("")
        jobs: Table[str, Job]
        pages: Table[int, str]
        by_priority = Index("jobs", lambda job: job.priority)

        @command
        def put(self, mark: str) -> str:
            job = self.jobs[mark] = Job(rng.randrange(5))
            if len(self.jobs) > CAPACITY:
                raise Rejected(self.head.get(), code="full")
            return extend(self, "put", mark, job.priority)

        @command
        def take(self, mark: str) -> str:
            if (row := self.by_priority.first()) is None:
                raise NotYet(self.head.get())
            del self.jobs[row[0]]
            return extend(self, "take", mark, row[0])

        @command
        def fill(self, mark: str) -> str:
            return fill(self, "fill", mark)

        @command
        def arm(self, mark: str, timer: str, delay_ms: int) -> str:
            self.context.after(delay_ms / 1000, Chain.ring, mark, timer, key=timer)
            return extend(self, "arm", mark, (timer, delay_ms))

        @command
        def disarm(self, mark: str, timer: str) -> str:
            self.context.cancel(timer)
            return extend(self, "disarm", mark, timer)

        @command
        def ring(self, mark: str, timer: str) -> None:
            try:
                extend(self, "ring", mark, timer)
            except CommandInterrupted:
                history.interrupted.add(mark)
                raise

        @query
        def look(self) -> tuple[str, tuple[tuple[int, str], ...], tuple[str, ...]]:
            return (*rows_of(self),)

        @query
        def time(self) -> float:
            return self.context.time

    class Newer(Chain):
        version = 2

        def migrate(self, from_version: int) -> None:
            fill(self, "migrate", "")

    Newer.__name__ = Chain.__name__
    return Chain, Newer
