"""Defines the custom state machines of the benchmarks."""

import time

from oarlock import Machine, NotYet, Table, Value, command, query

COMPUTE_SECONDS = 0.001


class Rows(Machine):
    rows: Table[str, str]
    jobs: Table[int, str]

    @command
    def put(self, key: str, value: str) -> int:
        self.rows[key] = value
        return len(self.rows)

    @command
    def compute(self, key: str, value: str) -> int:
        """Works like `put`, but first uses one millisecond of CPU time."""
        end = time.thread_time() + COMPUTE_SECONDS
        while time.thread_time() < end:
            sum(range(100))
        return self.put(key, value)

    @command
    def fill(self, start: int, count: int, prefix: str = "row", value: str = "x") -> int:
        for number in range(start, start + count):
            self.rows[f"{prefix}{number}"] = value
        return len(self.rows)

    @query
    def get(self, key: str) -> str | None:
        return self.rows.get(key)

    @query
    def scan(self, caller: int) -> int:
        """Reads all rows. `caller` keeps concurrent requests from sharing an evaluation."""
        return sum(len(value) for value in self.rows.values())

    @query
    def calculate(self, caller: int) -> int:
        """Computes without reading a row, so it never releases the GIL voluntarily."""
        return sum(number * number % 7 for number in range(1_000_000))

    @command
    def submit(self, job: str) -> None:
        self.jobs[self.context.index] = job

    @command
    def take(self) -> str:
        if (row := self.jobs.first()) is None:
            raise NotYet
        return self.jobs.pop(row[0])


class Counter(Machine):
    total: Value[int] = Value(0)

    @command
    def add(self, amount: int) -> int:
        total = self.total.get() + amount
        self.total.set(total)
        return total
