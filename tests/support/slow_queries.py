"""Defines a state machine with slow queries, which a test in the same process controls through `control`."""

import contextlib
import threading
import time

from oarlock import Machine, Rejected, Table, command, query


class Control:
    def __init__(self) -> None:
        self.gate, self.lock = threading.Event(), threading.Lock()
        self.started: list[threading.Thread] = []


control = Control()


def _fibonacci(number: int) -> int:
    return number if number < 2 else _fibonacci(number - 1) + _fibonacci(number - 2)


def _nap() -> None:
    with control.lock:
        time.sleep(0.02)


class Reports(Machine):
    rows: Table[int, int]
    notes: Table[int, int]

    @command
    def put(self, value: int) -> None:
        self.rows[0] = value

    @command
    def note(self) -> None:
        self.notes[0] = 1

    @query
    def get(self) -> int:
        return self.rows[0]

    @query
    def gated(self, label: int = 0) -> list[int]:
        """Reads the row before and after it waits for the gate."""
        before = self.rows[0]
        control.started.append(threading.current_thread())
        control.gate.wait()
        if before < 0:
            raise Rejected("the value is negative")
        return [before, self.rows[0]]

    @query
    def endless(self, kind: str) -> None:
        control.started.append(threading.current_thread())
        if kind == "recursion":
            _fibonacci(200)
        if kind == "generator":
            sum(number for number in range(1 << 60))
        while kind == "reads":
            with contextlib.suppress(Exception):
                self.rows.get(0)
        while kind == "sleep":
            _nap()
        while True:
            pass
