"""Builds the versions of a small class, for the tests of upgrades."""

from dataclasses import dataclass
from typing import Any

from oarlock import Machine, Table, command


def notes(number: int, note: Any, **members: Any) -> Any:
    class Notes(Machine):
        version = number
        notes: Table[int, note]

        @command
        def put(self, key: int, value: note) -> None:
            self.notes[key] = value

    return type("Notes", (Notes,), members)


def rows(member):
    with member.read() as state:
        return dict(state.notes.items())


def failing(self, from_version):
    self.notes[0] = "half"
    yield
    raise KeyError("a mistake")


@dataclass
class Old:
    text: str


def running(number, note, body=lambda self: None, **members):
    def run(self) -> Any:
        return body(self)

    return notes(number, note, run=command(run), **members)
