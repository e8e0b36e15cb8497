"""Machines with a mistake."""

import os
import time

from oarlock import Machine, Value, command, query


class Endless(Machine):
    number: Value[int] = Value(0)

    @command
    def add(self) -> int:
        self.number.set(self.number.get() + 1)
        return self.number.get()

    @command
    def spin(self) -> None:
        while True:
            time.sleep(0)


class Drift(Machine):
    """Another one on every member, until its second version."""

    number: Value[int] = Value(0)

    @command
    def add(self) -> None:
        self.number.set(self.number.get() + os.getpid())

    @query
    def say(self) -> int:
        return self.number.get()
