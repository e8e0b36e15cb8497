"""Tests the calls from before cluster version 3, which every member executes exactly as release c3a9aec did."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import msgspec
import pytest
from tests.support.legacy_member import LegacyMember
from tests.support.old_entries import legacy_activation, legacy_call
from tests.support.state_machine_driver import Driver

import oarlock
from oarlock import Machine, MachineError, Table, Value, command
from oarlock.codec import schema_of
from oarlock.codec.legacy.schema import only_adds_fields
from oarlock.machine import Command
from oarlock.raft.types import EntryKind
from oarlock.typed import TypedMachine


@pytest.mark.slow
def test_recursion_limit_is_independent_of_the_callers_stack_depth() -> None:
    def from_below(frames: int) -> int:
        if frames:
            return from_below(frames - 1)
        depths: list[int] = []

        class Deep(Machine):
            @command
            def fall(self) -> None:
                def fall(depth: int) -> None:
                    depths.append(depth)
                    fall(depth + 1)

                fall(0)

        with LegacyMember(Deep) as member, pytest.raises(MachineError):
            member.do(Deep.fall)
        return depths[-1]

    assert from_below(0) == from_below(50) > 500


def test_equal_values_encode_to_equal_bytes_in_every_process() -> None:
    code = "from oarlock.codec.legacy.encoding import pack\n"
    code += "print(pack([{'b', 'a', 'c', 'd'}, {3: {'x', 'y', 'z'}, 1: 2}]).hex())"
    outputs = {
        subprocess.run(
            [sys.executable, "-c", code], env={**os.environ, "PYTHONHASHSEED": seed}, capture_output=True, check=True
        ).stdout
        for seed in "123"
    }
    assert len(outputs) == 1


class Note(msgspec.Struct):
    text: str


class LongerNote(msgspec.Struct):
    text: str
    author: str = ""


def _notebook(note: Any, number: int) -> type[Machine]:
    class Notebook(Machine):
        version = number
        notes: Table[str, note]

        @command
        def write(self, name: str, text: str) -> note:
            self.notes[name] = note(text)
            return self.notes[name]

    if number > 1:

        class Notebook(Machine):  # type: ignore[no-redef]
            version = number
            notes: Table[str, note]

            @command
            def write(self, name: str, text: str, author: str = "") -> note:
                self.notes[name] = note(text, author)
                return self.notes[name]

    return Notebook


def test_newer_class_produces_the_same_state_under_the_old_version() -> None:
    """A rolling update: one member runs the next class, which has gained a field and a parameter."""
    old, new = _notebook(Note, 1), _notebook(LongerNote, 2)
    payload = legacy_call(new._commands["write"], ("a", "text"), {"author": "ann"}, keyed=True)
    hashes = set()
    for machine in (old, new):
        with LegacyMember(old) as member:
            member.restart(machine)
            assert member.driver.command(Command(payload, "key", b"f")).status == 0
            hashes.add(member.driver.environment.state_hash)
    assert len(hashes) == 1


@pytest.mark.parametrize(
    ("old", "new", "fits"),
    [
        (Note, LongerNote, True),
        (LongerNote, Note, False),
        (Note, int, False),
        (dict[str, Note], dict[str, LongerNote], True),
    ],
)
def test_a_type_may_gain_fields_with_a_default(old: Any, new: Any, fits: bool) -> None:
    assert only_adds_fields(schema_of(old), schema_of(new)) == fits


def _versions() -> tuple[type[Machine], type[Machine]]:
    class Notes(Machine):
        texts: Table[str, str]

        @command
        def write(self, name: str, text: str) -> None:
            self.texts[name] = text

    first = Notes

    class Notes(Machine):  # type: ignore[no-redef]  # the same, a version later
        version = 2
        texts: Table[str, str]
        sizes: Table[str, int]

        @command
        def write(self, name: str, text: str) -> None:
            self.texts[name] = text
            if self.context.version >= 2:
                self.sizes[name] = len(text)

        @command(since=2)
        def size(self, name: str) -> int:
            return self.sizes[name]

        def migrate(self, from_version: int) -> Any:
            for name, text in self.texts.items():
                if text == "bad":
                    raise ValueError("no size for it")
                self.sizes[name] = len(text)
                yield

    return first, Notes


def test_a_new_version_migrates_once() -> None:
    first, second = _versions()
    with LegacyMember(first) as member:
        member.do(first.write, "a", "four")  # type: ignore[attr-defined]
        member.upgrade(second)
        assert member.do(second.size, "a") == 4  # type: ignore[attr-defined]
        revision = member.driver.environment.revision
        member.upgrade(second)
        assert member.driver.environment.revision == revision


def test_version_upgrade_records_the_origin_state_regardless_of_batching(tmp_path: Path) -> None:
    """The leader compares each member's origin with its own."""

    class Tally(Machine):
        count: Value[int] = Value(0)

        @command
        def add(self, by: int) -> None:
            self.count.set(self.count.get() + by)

    newer = TypedMachine(type("Tally", (Tally,), {"version": 2}))

    def origin(name: str, size: int, by: int) -> tuple[int, str]:
        """Returns the origin of a member that applies `size` entries in each job."""
        driver = Driver(tmp_path / name, newer)
        add = legacy_call(newer.cls._commands["add"], (by,), {})
        log = [driver.entry(EntryKind.MACHINE, legacy_activation(newer, 1)), driver.batch(add)]
        log += [driver.entry(EntryKind.MACHINE, legacy_activation(newer, 2)), driver.batch(add)]
        log = [msgspec.structs.replace(entry, index=index) for index, entry in enumerate(log, 1)]
        while rest := log[driver.environment.applied.index :]:
            driver.apply(rest[:size])
        driver.reopen()
        found = driver.environment.origin
        driver.close()
        return found

    one = origin("one", 1, 1)
    assert one[0] == 2
    assert origin("four", 4, 1) == one
    assert origin("diverged", 1, 5) != one


def test_a_migration_that_fails_changes_nothing_and_is_not_tried_again() -> None:
    first, second = _versions()
    with LegacyMember(first) as member:
        for name, text in (("a", "four"), ("b", "bad")):
            member.do(first.write, name, text)  # type: ignore[attr-defined]
        member.upgrade(second)
        with pytest.raises(oarlock.Error, match="has no command size"):
            member.do(second.size, "a")  # type: ignore[attr-defined]
        member.do(second.write, "c", "now")  # type: ignore[attr-defined]
        with member.read() as state:
            assert (len(state.texts), len(state.sizes)) == (3, 0)
        assert member.driver.environment.class_version == 2
