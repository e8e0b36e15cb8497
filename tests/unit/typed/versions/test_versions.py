"""Tests what a new version of a class may change, and what its activation does."""

import enum
from dataclasses import dataclass, field, make_dataclass
from uuid import UUID, uuid4

import pytest
from tests.unit.typed.support import failing, notes, rows

from oarlock import Error, Index, Machine, MachineError, Removed, Table, Value, command
from oarlock.machine import CannotApply
from oarlock.testing import LocalMember
from oarlock.typed.execution import default_fill


def test_a_changed_command_body_needs_no_new_version():
    def counter(factor):
        class Counter(Machine):
            total: Value[int] = Value(0)

            @command
            def add(self, amount: int) -> int:
                self.total.set(self.total.get() + amount * factor)
                return self.total.get()

        return Counter

    with LocalMember(first := counter(1)) as member:
        member.do(first.add, 10)
        member.upgrade(counter(2))
        assert member.do(first.add, 1) == 12


def test_a_changed_default_does_not_alter_rows_that_were_stored_before_the_field_existed():
    old = make_dataclass("Note", [("text", str)])
    with LocalMember(first := notes(1, old)) as member:
        count = 2 * default_fill.STEP_ROWS + 1
        for key in range(count):
            member.do(first.put, key, old("a"))
        member.upgrade(notes(2, make_dataclass("Note", [("text", str), ("rank", int, 1)])))
        assert member._environment.revision == count, "writing out the defaults is not a visible change"
        member.upgrade(notes(3, make_dataclass("Note", [("text", str), ("rank", int, 2)])))
        assert [note.rank for note in rows(member).values()] == [1] * count


def test_a_changed_default_does_not_alter_a_value_that_was_never_set():
    def settings(number, limit):
        config = make_dataclass("Config", [("limit", int, limit)])

        class Settings(Machine):
            version = number
            config_: Value[config] = Value(config())

        return Settings

    with LocalMember(settings(1, 5)) as member:
        member.upgrade(settings(2, 9))
        with member.read() as state:
            assert state.config_.get().limit == 5


def test_an_enum_can_gain_members_and_a_type_can_become_optional():
    small, large = enum.Enum("Color", {"RED": "red"}), enum.Enum("Color", {"RED": "red", "BLUE": "blue"})
    with LocalMember(first := notes(1, small)) as member:
        member.do(first.put, 1, small.RED)
        member.upgrade(second := notes(2, large | None))
        member.do(second.put, 2, large.BLUE)
        member.do(second.put, 3, None)
        assert rows(member) == {1: large.RED, 2: large.BLUE, 3: None}
        with pytest.raises(CannotApply, match="cannot read what version 2 has stored in notes"):
            member.upgrade(notes(3, small))
        assert len(rows(member)) == 3


def dropping(number, *, old=None, other=False, **members):
    annotations = {"kept": Table[str, int]}
    annotations |= {"old": Table[str, old]} if old else {}
    annotations |= {"other": Table[str, int]} if other else {}

    def put_old(self, value: int) -> None:
        self.old["a"] = value

    members |= {"put_old": command(put_old)} if old else {}
    return type("Shrinking", (Machine,), {"version": number, "__annotations__": annotations, **members})


@pytest.mark.parametrize("last", [2, 3, 4, 5])
def test_a_table_and_a_command_can_be_removed_and_the_rows_are_not_deleted(last):
    with LocalMember(first := dropping(1, old=int)) as member:
        member.do(first.put_old, 7)
        for number in range(2, last):
            member.upgrade(dropping(number, old=int))
        member.upgrade(dropping(last))
        member.upgrade(dropping(last + 1))
        with pytest.raises(CannotApply, match="use a new name"):
            member.upgrade(dropping(last + 2, old=str))
        with pytest.raises(MachineError, match=r"declares old, which still has the data .* `Removed"):
            member.upgrade(dropping(last + 2, old=int))
        rescuing = {"__annotations__": {"kept": Table[str, int], "old": Removed[Table[str, int]]}}
        member.upgrade(dropping(last + 2, **rescuing, migrate=lambda self, _: self.kept.update(self.old.items())))
        member.upgrade(dropping(last + 3, old=int))
        with member.read() as state:
            assert (dict(state.kept), dict(state.old)) == ({"a": 7}, {})


def test_a_dropped_table_and_value_cannot_be_read_before_the_activation():
    def release(number, **members):
        def fill(self) -> None:
            self.old["a"] = 1
            self.limit.set(1)

        annotations = {"old": Table[str, int], "limit": Value[int], "unused": Table[str, int]}
        return dropping(number, __annotations__=annotations, limit=Value(0), fill=command(fill), **members)

    with LocalMember(first := release(1)) as member:
        member.do(first.fill)
        member.upgrade(dropping(2, migrate=lambda self, _: self.kept.update(a=1)))
        member.upgrade(release(3), activate=False)
        with member.read() as state:
            assert not state.unused
            for name in ("old", "limit"):
                with pytest.raises(Error, match=f"{name}, which has the data of a dropped declaration"):
                    getattr(state, name)


def test_a_dropped_table_without_rows_can_be_declared_again():
    with LocalMember(dropping(1, old=int)) as member:
        member.upgrade(dropping(2))
        member.upgrade(third := dropping(3, old=int))
        member.do(third.put_old, 7)


def test_a_table_that_an_earlier_release_has_revived_keeps_its_rows(monkeypatch):
    with LocalMember(first := dropping(1, old=int)) as member:
        member.do(first.put_old, 7)
        member.upgrade(dropping(2))
        with monkeypatch.context() as patch:
            patch.setattr("oarlock.typed.execution.activation._check_dropped_names", lambda active: None)
            member.upgrade(dropping(3, old=int))
        member.upgrade(dropping(4, old=int))
        with member.read() as state:
            assert state.old["a"] == 7


def test_a_table_with_rows_cannot_be_renamed_by_accident():
    with LocalMember(first := dropping(1, old=int)) as member:
        member.do(first.put_old, 7)
        with pytest.raises(
            MachineError, match="removes the table old, which has 1 rows, and adds the empty table other"
        ):
            member.upgrade(dropping(2, other=True))


def reminders(number, *, parameter=True, cancel=False):
    class Reminders(Machine):
        version = number

        if parameter:

            @command
            def remind(self, who: str = "") -> None: ...
        else:

            @command
            def remind(self) -> None: ...

        @command
        def start(self) -> None:
            self.context.after(5, self.remind, "ann", key="ann")

        def migrate(self, from_version):
            if cancel:
                self.context.cancel("ann")

    return Reminders


@pytest.mark.parametrize("remedy", ["wait", "cancel"])
def test_a_version_is_not_activated_while_a_pending_timer_does_not_fit_it(remedy):
    with LocalMember(first := reminders(1)) as member:
        member.do(first.start)
        with pytest.raises(MachineError, match="a pending timer for remind does not fit version 2"):
            member.upgrade(reminders(2, parameter=False))
        if remedy == "wait":
            member.advance(5)
        member.upgrade(reminders(2, parameter=False, cancel=remedy == "cancel"))
        assert member._environment.class_version == 2


async def asynchronous(self, from_version):
    self.notes[0] = "migrated"


@pytest.mark.parametrize(("migrate", "why"), [(asynchronous, "cannot be async"), (failing, "a mistake")])
def test_a_failed_migration_changes_nothing_and_can_be_fixed_under_the_same_version(migrate, why):
    with LocalMember(notes(1, str)) as member:
        before = member._environment.state_hash
        with pytest.raises(MachineError, match=why):
            member.upgrade(notes(2, str, migrate=migrate))
        assert member._environment.state_hash == before
        member.upgrade(notes(2, str, migrate=lambda self, from_version: self.notes.update({0: "fixed"})))
        assert rows(member) == {0: "fixed"}


@pytest.mark.slow
def test_changes_and_results_that_exceed_one_log_entry_are_applied_completely():
    @dataclass
    class Blob:
        data: bytes

    def migrate(self, from_version):
        for key in range(1, 30_000):
            self.notes[key] = Blob(key.to_bytes(20))

    def grow(self, size: int) -> bytes:
        self.notes[0] = Blob(b"x" * size)
        return self.notes[0].data

    with LocalMember(first := notes(1, Blob, grow=command(grow))) as member:
        assert member.do(first.grow, 5 << 20) == b"x" * (5 << 20)
        member.upgrade(notes(2, Blob, migrate=migrate))
        found = rows(member)
        assert (len(found), len(found[0].data), found[29_999].data) == (30_000, 5 << 20, (29_999).to_bytes(20))


@pytest.mark.parametrize("migrates", [False, True])
def test_the_migration_the_indexes_and_the_rows_agree_on_a_generated_default(migrates):
    old = make_dataclass("Note", [("text", str)])
    new = make_dataclass("Note", [("text", str), ("id", UUID, field(default_factory=uuid4))])
    seen = []

    def migrate(self, from_version):
        seen.extend(self.notes.values() if migrates else ())

    with LocalMember(first := notes(1, old)) as member:
        for key in range(3):
            member.do(first.put, key, old("a"))
        by_id = Index("notes", lambda note: note.id, unique=True)
        member.upgrade(second := notes(2, new, by_id=by_id, migrate=migrate))
        stored = rows(member)
        assert seen == (list(stored.values()) if migrates else [])
        with member.read() as state:
            assert {key: state.by_id[note.id] for key, note in stored.items()} == stored
        member.do(second.put, 0, new("b"))


def test_the_activation_rewrites_only_the_rows_that_lack_a_generated_default():
    known = [("text", str), ("id", UUID, field(default_factory=uuid4))]
    old = make_dataclass("Note", known)
    with LocalMember(first := notes(1, old)) as member:
        member.do(first.put, 1, old("a"))
        member.upgrade(notes(2, make_dataclass("Note", [*known, ("rank", int, 1)])))
        assert member._environment.revision == 1, "a constant default is written in the background"
