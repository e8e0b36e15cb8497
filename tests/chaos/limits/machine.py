"""Defines a state machine with which a client can reach each limit."""

import time
from typing import Any

from oarlock import Index, Machine, NotYet, Rejected, Table, Value, command, query


class Gates(Machine):
    gates: Table[int, str]
    names: Table[str, str]
    by_name = Index("names", lambda name: name)
    documents: Table[int, Any]
    counter: Value[int] = Value(0)
    is_repaired: Value[bool] = Value(False)

    @command
    def count(self) -> None:
        self.counter.set(self.counter.get() + 1)

    @command
    def set_gates(self, count: int, state: str) -> None:
        for gate in range(count):
            self.gates[gate] = state

    @command
    def enter(self, gate: int, reads: int = 0) -> None:
        if self.state(gate, reads) != "open":
            raise NotYet

    @command
    def put(self, key: str, name: str) -> None:
        self.names[key] = name

    @command
    def start_named_timer(self, key: str) -> None:
        self.context.after(3600, Gates.count, key=key)

    @command
    def produce(self, size: int) -> str:
        return "x" * size

    @command
    def sleep(self, seconds: int) -> None:
        for _ in range(seconds):
            time.sleep(1)
        self.gates[-seconds] = "slept"

    @command
    def nest(self, levels: int) -> None:
        document: Any = 0
        for _ in range(levels):
            document = [document]
        self.documents[0] = document

    @command
    def start_failing_timers(self, count: int) -> None:
        for _ in range(count):
            self.context.after(0, self.fail_until_repaired)

    @command
    def fail_until_repaired(self) -> None:
        assert self.is_repaired.get()

    @command
    def repair(self) -> None:
        self.is_repaired.set(True)

    @command
    def start_timers(self, count: int, seconds: float) -> None:
        for _ in range(count):
            self.context.after(seconds, Gates.count)

    @query
    def state(self, gate: int, reads: int = 0) -> str:
        for number in range(reads):
            self.names.get(f"{gate}/{number}")
        if self.gates.get(gate) == "broken":
            raise Rejected("the gate is broken", code="broken")
        return self.gates.get(gate, "closed")

    @query
    def text(self, size: int) -> str:
        return self.gates.get(0, "").ljust(size, "x")

    @query
    def counted(self) -> int:
        return self.counter.get()

    @query
    def nap_0(self, seconds: float) -> None:
        time.sleep(seconds)

    @query
    def nap_1(self, seconds: float) -> None:
        time.sleep(seconds)

    @query
    def nap_2(self, seconds: float) -> None:
        time.sleep(seconds)

    @query
    def nap_3(self, seconds: float) -> None:
        time.sleep(seconds)

    @query
    def nap_4(self, seconds: float) -> None:
        time.sleep(seconds)


class TickingGates(Gates):
    ticks: Value[int] = Value(0)

    @command(every=0.01)
    def tick(self) -> None:
        self.ticks.set(self.ticks.get() + 1)

    @query
    def ticked(self) -> int:
        return self.ticks.get()
