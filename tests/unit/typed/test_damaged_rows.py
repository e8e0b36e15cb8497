"""Rule 50 (record checks): user code cannot hide a damaged row, and no record exceeds a page."""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
from tests.support.record_damage import flipped, overwrite, raw_records, scrub

from oarlock import Machine, Table, command, query
from oarlock.machine import Command, RecordDamaged
from oarlock.machine.records import PAGES
from oarlock.testing import LocalMember
from oarlock.typed.call_encoding import call_of, submitted_call
from oarlock.typed.log_entries import Part
from oarlock.typed.parts import PART_BYTES, StagedParts


def files(class_version: int) -> Any:
    class Files(Machine):
        version = class_version
        files: Table[str, bytes]

        @command
        def write(self, name: str, size: int) -> bytes:
            self.files[name] = bytes(size)
            return self.files[name]

        @command
        def fetch(self) -> bytes:
            return self._content()

        @query
        def show(self) -> bytes:
            return self._content()

        def migrate(self, old: int) -> None:
            self._content()

        def _content(self) -> bytes:
            with suppress(BaseException):
                return self.files["b"]
            return b"default"

    return Files


FILES = files(1)


@pytest.fixture
def member() -> Iterator[LocalMember[Any]]:
    with LocalMember(FILES) as member:
        member.do(FILES.write, "b", 3)
        yield member


def test_command_and_query_cannot_swallow_damage(member: LocalMember[Any]) -> None:
    environment = member._environment
    ((key, data),), applied = raw_records(environment, "rows"), environment.applied
    damages = [(key, flipped(data, bit)) for bit in range(8 * len(data))]
    damages += [(flipped(key, bit), data) for bit in range(8 * len(key))]
    overwrite(environment, "rows", key, None)
    for damaged_key, damaged_data in (*damages, (key, bytes(len(data)))):
        overwrite(environment, "rows", damaged_key, damaged_data)
        for use in (lambda: member.do(FILES.fetch), lambda: member.query(FILES.show), lambda: scrub(environment)):
            with pytest.raises(RecordDamaged):
                use()
        overwrite(environment, "rows", damaged_key, None)
    assert environment.applied == applied
    with pytest.raises(RecordDamaged, match="do not match their digest"):
        scrub(environment)


def test_damage_is_not_reported_as_a_failed_migration(member: LocalMember[Any]) -> None:
    member.do(FILES.write, "b", 9000)
    key, data = raw_records(member._environment, PAGES)[-1]
    overwrite(member._environment, PAGES, key, flipped(data, 99))
    with pytest.raises(RecordDamaged):
        member.upgrade(files(2))


def test_rows_results_and_parts_are_split_and_leave_no_pages_behind(member: LocalMember[Any]) -> None:
    environment, call = member._environment, call_of(FILES, FILES.write)
    member.do(FILES.write, "b", 3 * PART_BYTES)
    assert member.query(FILES.show) == bytes(3 * PART_BYTES)
    keyed = Command(submitted_call(call, {"name": "b", "size": 50_000}, keyed=True), "request", bytes(16))
    (result,) = member._run_round([keyed])
    assert len(result.body) > 50_000
    assert member._run_round([keyed]) == [result]
    with environment.write_offline() as (_, trees):
        StagedParts(trees).add(Part(1, 99, 0, bytes(PART_BYTES), False))
    assert max(len(data) for tree in environment.handles.with_own for _, data in raw_records(environment, tree)) == 4064
    scrub(environment)
    member.advance(600)
    member.do(FILES.write, "b", 1)
    assert [key for key, _ in raw_records(environment, PAGES)] == [bytes(16)]
