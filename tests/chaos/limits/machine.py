"""Defines a state machine with which a client can reach each limit."""

import time

from oarlock import Index, Machine, NotYet, Rejected, Table, Value, command, query


class Gates(Machine):
    gates: Table[int, str]
    names: Table[str, str]
    by_name = Index("names", lambda name: name)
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
    def enter(self, gate: int) -> None:
        if self.gates.get(gate) != "open":
            raise NotYet

    @command
    def put(self, key: str, name: str) -> None:
        self.names[key] = name

    @command
    def produce(self, size: int) -> str:
        return "x" * size

    @command
    def sleep(self, seconds: int) -> None:
        for _ in range(seconds):
            time.sleep(1)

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
    def state(self, gate: int) -> str:
        if self.gates.get(gate) == "broken":
            raise Rejected("the gate is broken", code="broken")
        return self.gates.get(gate, "closed")

    @query
    def text(self, size: int) -> str:
        return "x" * size
