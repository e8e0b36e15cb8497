"""Tests that random values are repeatable only in `LocalMember`."""

from oarlock import Machine, command, query
from oarlock.testing import LocalMember
from oarlock.typed.command_context import Context
from oarlock.typed.runtime_state import RuntimeState


class Dice(Machine):
    @command
    def roll(self) -> list[str]:
        return [str(self.context.uuid()), str(self.context.uuid()), str(self.context.random.random())]

    @query
    def peek(self) -> list[str]:
        return self.roll()


def values(*, is_local: bool) -> list[str]:
    with LocalMember(Dice) as member:
        member._machine.runtime.is_local = is_local
        return member.do(Dice.roll) + member.query(Dice.peek)


def test_values_do_not_follow_from_the_term_the_index_and_the_time():
    assert values(is_local=True) == values(is_local=True)
    assert len({*values(is_local=RuntimeState.is_local), *values(is_local=RuntimeState.is_local)}) == 12


def test_the_second_run_of_a_command_gets_the_same_values():
    context = Context(1, 0.0, 0.0, 1, None)
    first = context.uuid(), context.random.random()
    context._rewind()
    assert (context.uuid(), context.random.random()) == first
    assert first[0].version == 4
