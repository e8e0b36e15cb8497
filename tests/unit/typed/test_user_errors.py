"""Tests that no exception of user code escapes from the executor, or from the replay of old log entries."""

from dataclasses import dataclass

import pytest
from tests.support.legacy_member import LegacyMember
from tests.support.raising_machine import NAMES, REJECTIONS, Raising, throw

from oarlock import Index, Machine, MachineError, Rejected, Table, command
from oarlock.testing import LocalMember

pytestmark = pytest.mark.parametrize("name", NAMES)


def raised_by(function, *arguments) -> type[BaseException] | None:
    """Returns only the class of the exception, because pytest could not format some of the exceptions."""
    try:
        function(*arguments)
    except BaseException as error:
        return type(error)
    return None


@pytest.mark.parametrize("kind", [LocalMember, LegacyMember])
def test_a_command_fails_and_changes_nothing(name, kind):
    with kind(Raising) as member:
        assert raised_by(member.do, Raising.now, name) is (Rejected if name in REJECTIONS else MachineError)
        assert member.do(Raising.add, "next") == 1


def test_a_timer_is_removed(name):
    with LocalMember(Raising) as member:
        member.do(Raising.later, name)
        assert raised_by(member.advance, 1) is MachineError
        assert raised_by(member.advance, 1) is None


@pytest.mark.slow
def test_a_migration_leaves_the_previous_version_active(name):
    class Next(Raising):
        version = 2

        def migrate(self, old):
            throw(name)

    Next.__name__ = "Raising"
    with LocalMember(Raising) as member:
        assert raised_by(member.upgrade, Next) is MachineError
    with LegacyMember(Raising) as member:
        assert raised_by(member.upgrade, Next) is None
        with member.read() as state:
            assert state.context.version == 1


def test_an_index_function_that_fails_after_a_restart_affects_only_its_table(name):
    broken = False

    class Indexed(Raising):
        by_value = Index("rows", lambda value: throw(name) if broken else value)

        @command
        def unrelated(self) -> None:
            pass

    with LocalMember(Indexed) as member:
        member.do(Indexed.add, "row")
        broken = True
        assert raised_by(member.upgrade, Indexed) is None
        assert raised_by(member.do, Indexed.unrelated) is None
        assert raised_by(member.do, Indexed.add, "another") is MachineError


def test_a_validator_that_fails_in_a_backfill_does_not_stop_the_leader(name):
    validated = []

    @dataclass
    class Old:
        number: int

    @dataclass
    class New:
        number: int
        added: int = 0

        def __post_init__(self):
            validated.append(self.number)
            throw(name)

    class First(Machine):
        rows: Table[int, Old]

        @command
        def add(self) -> None:
            self.rows[1] = Old(1)

    class Second(Machine):
        version = 2
        rows: Table[int, New]

    Second.__name__ = "First"
    with LocalMember(First) as member:
        member.do(First.add)
        assert raised_by(member.upgrade, Second) is None
    assert 1 in validated
