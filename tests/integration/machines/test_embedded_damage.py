"""An embedded member reports a damaged row as an error, and repairs it (rule 51, damage never spreads)."""

import os
import re

import pytest
from tests.integration.support.threaded_members import cluster
from tests.support.waiting import wait_until

from oarlock import Error, Machine, Table, command, query


class Notes(Machine):
    notes: Table[str, str]

    @command
    def write(self, text: str) -> None:
        self.notes["note"] = text

    @query
    def note(self) -> str:
        return self.notes["note"]


def test_damaged_row_raises_an_error_until_it_is_repaired(tmp_path) -> None:
    def read() -> str:
        with member.read() as state:
            return state.notes["note"]

    with cluster(tmp_path, 1, machine=Notes) as (member,):
        member.do(Notes.write, "balance=1000")
        for attempt in (read, lambda: member.query(Notes.note)):
            (path,) = tmp_path.rglob("state-*.mdb")
            with path.open("r+b") as file:
                for match in re.finditer(b"balance=1000", file.read()):
                    os.pwrite(file.fileno(), b"9", match.start() + 8)
            with pytest.raises(Error) as raised:
                attempt()
            assert (raised.value.code, raised.value.retryable) == ("state_damaged", True)
            wait_until(lambda: not path.exists())  # noqa: B023
            assert attempt() == "balance=1000"
