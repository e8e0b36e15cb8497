"""A machine whose mistake was found."""

from oarlock import Machine, Value, command, query


class Drift(Machine):
    version = 2
    number: Value[int] = Value(0)

    @command
    def add(self) -> None:
        self.number.set(self.number.get() + 1)

    @query
    def say(self) -> int:
        return self.number.get()
