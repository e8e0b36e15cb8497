"""Tests `Removed`, with which a version deletes a field, a parameter, a table or a value."""

import enum
from contextlib import nullcontext
from dataclasses import dataclass, make_dataclass
from typing import Annotated, NamedTuple, NotRequired, TypedDict

import msgspec
import pytest
from tests.support.stored_rows import stored_rows
from tests.unit.typed.support import Old, notes, rows, running

from oarlock import Index, MachineError, Removed, Table, Value, command
from oarlock.machine import CannotApply
from oarlock.testing import LocalMember

Color = enum.Enum("Color", {"RED": "red"})


@dataclass
class Owned:
    text: str
    owner: str


@dataclass(frozen=True)
class Disowned:
    text: str
    owner: Removed[str] = ""


def note_with(hint, default):
    return make_dataclass("Note", [("text", str), ("owner", hint, default)])


def holds(member, text: bytes) -> bool:
    return any(text in data for data in stored_rows(member).values())


def test_a_migration_reads_a_removed_field_and_a_reused_name_starts_at_its_default():
    def migrate(self, from_version):
        self.notes[2] = Disowned(self.notes[1].owner.upper())

    with LocalMember(first := notes(1, Owned)) as member:
        member.do(first.put, 1, Owned("a", "ann"))
        with pytest.raises(CannotApply, match=r"Removed\[int\]"):
            member.upgrade(notes(2, Old))
        member.upgrade(notes(2, Disowned, migrate=migrate, by_owner=Index("notes", lambda note: note.owner)))
        for _ in range(2):
            member.do(first.put, 3, Disowned("c", "bob"))
        assert not holds(member, b"owner")
        with member.read() as state:
            assert len(list(state.by_owner.matching(""))) == 3
        member.upgrade(notes(3, reused := note_with(str, "new")))
        assert rows(member) == {1: reused("a"), 2: reused("ANN"), 3: reused("c")}


@pytest.mark.parametrize(
    ("hint", "value"),
    [(Color, Color.RED), (Old, Old("x")), (Old | Owned, Owned("x", "y")), (Annotated[int, msgspec.Meta(ge=0)], 1)],
)
def test_a_removal_needs_a_new_version_and_the_next_version_can_omit_the_field(hint, value):
    with LocalMember(first := notes(1, note := note_with(hint, None))) as member:
        member.do(first.put, 1, note("a", value))
        with pytest.raises(CannotApply, match="increase `version`"):
            member.upgrade(notes(1, note_with(Removed[hint], None)))
        member.upgrade(notes(2, note_with(Removed[hint], None)))
        assert not holds(member, b"owner")
        member.upgrade(notes(3, Old))
        assert rows(member) == {1: Old("a")}


def test_named_tuples_and_typed_dicts_can_lose_a_field():
    class Short(NamedTuple):
        inner: TypedDict("Inner", {"a": int})

    class Long(NamedTuple):
        inner: TypedDict("Inner", {"a": int, "b": int})
        last: int = 0

    class Reverted(NamedTuple):
        inner: TypedDict("Inner", {"a": int, "b": NotRequired[Removed[int]]})
        last: Removed[int] = 0

    with LocalMember(first := notes(1, Long)) as member:
        member.do(first.put, 1, Long({"a": 1, "b": 2}, 3))
        member.upgrade(notes(2, Reverted))
        member.upgrade(notes(3, Short))
        member.upgrade(notes(4, Reverted))
        assert rows(member) == {1: ({"a": 1}, 0)}


def test_a_value_that_was_never_set_can_lose_a_field():
    def configured(number, initial):
        return notes(number, str, __annotations__={"config": Value[type(initial)]}, config=Value(initial))

    with LocalMember(configured(1, Owned("a", "ann"))) as member:
        member.upgrade(configured(2, Disowned("a", "ann")))
        assert not holds(member, b"ann")
        member.upgrade(configured(3, Old("b")))
        with member.read() as state:
            assert state.config.get() == Old("a")


def test_a_removed_table_or_value_is_deleted_after_the_migration_and_its_name_is_free():
    def write(self):
        self.audit[1] = "ann"
        self.config.set(type(self.config.get())("ann"))

    def release(number, table, value, initial, **members):
        annotations = {"audit": table, "config": value}
        return running(number, str, write, __annotations__=annotations, config=Value(initial), **members)

    config = note_with(str, "")
    removed = Removed[Table[int, str]], Removed[Value[config]], config("")
    with LocalMember(first := release(1, Table[int, str], Value[config], config(""))) as member:
        with pytest.raises(CannotApply, match="increase `version`"):
            member.upgrade(release(1, *removed))
        second = release(2, *removed, migrate=lambda self, _: self.notes.update({1: self.audit[1].upper()}))
        member.upgrade(second, activate=False)
        member.do(first.run)
        member.activate()
        assert list(stored_rows(member).values()) == [b"\xa3ANN"]
        with pytest.raises(MachineError) as failed:
            member.do(first.run)
        assert "audit is declared as `Removed`" in str(failed.value.__cause__)
        member.upgrade(release(3, Table[str, bytes], Value[int], 7))
        with member.read() as state:
            assert (len(state.audit), state.config.get()) == (0, 7)


def test_pending_and_failed_timers_lose_removed_fields_and_parameters():
    def release(number, note, hint):
        def remind(self, value: note, who: hint = "") -> None:
            self.notes[1 // (number - 1)] = value.text + value.owner + who

        def start(self):
            self.context.after(1, self.remind, note("a", "ann"), "ann")

        return running(number, str, start, remind=command(remind))

    with LocalMember(first := release(1, Owned, str)) as member:
        member.do(first.run)
        with pytest.raises(MachineError):
            member.advance(1)
        member.do(first.run)
        member.upgrade(release(2, Disowned, Removed[str]))
        member.do(first.run)
        assert not holds(member, b"ann")
        assert member.failed_timers.retry_all() == 1
        member.advance(1)
        assert rows(member) == {1: "a"}


def reminding(number, note, hint):
    """Returns a version whose timer fails only in version 1. If `hint` is None, the timer's command is missing."""

    def remind(self, value: note, tag: hint) -> None:
        self.notes[1 // (number - 1)] = value

    def start(self):
        self.context.after(1, self.remind, note("a", "ann"), "tag")

    return running(number, note, start, **({"remind": command(remind)} if hint else {}))


@pytest.mark.parametrize(
    ("versions", "runs"),
    [
        ([(Disowned, str), (note_with(str, ""), str)], True),
        ([(Disowned, int), (note_with(str, ""), str)], False),
        ([(Disowned, None), (note_with(str, ""), str)], False),
        ([(Disowned, int), (Old, str)], True),
        ([(Disowned, None), (Disowned, str), (note_with(str, ""), str)], True),
    ],
)
def test_a_retried_timer_never_revives_a_removed_value(versions, runs):
    with LocalMember(first := reminding(1, Owned, str)) as member:
        member.do(first.run)
        with pytest.raises(MachineError):
            member.advance(1)
        for number, (note, hint) in enumerate(versions, 2):
            member.upgrade(reminding(number, note, hint))
        member.failed_timers.retry_all()
        with nullcontext() if runs else pytest.raises(MachineError):
            member.advance(1)
        assert rows(member) == ({0: note("a")} if runs else {})
        assert runs or "old value for the field owner" in next(member.failed_timers.list()).error


class Gap(NamedTuple):
    first: Removed[int] = 0
    second: int = 0


@pytest.mark.parametrize(
    ("hint", "reason"),
    [
        (list[Removed[int]], "whole type of a field"),
        (note_with(Removed[int] | None, None), "whole type of a field"),
        (make_dataclass("Note", [("owner", Removed[str])]), "give it a default"),
        (Gap, "only its last fields"),
        (dict[Disowned, int], "could become equal"),
        (set[Disowned], "could become equal"),
    ],
)
def test_an_invalid_removal_is_rejected_at_definition(hint, reason):
    with pytest.raises(TypeError, match=reason):
        notes(1, hint)
