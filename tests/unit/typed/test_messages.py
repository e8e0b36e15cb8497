"""Tests that the errors for common mistakes name the cause."""

import operator

import pytest
from tests.support.legacy_member import LegacyMember

from oarlock import Machine, Table, Value, command, query
from oarlock.testing import LocalMember


class Lots(Machine):
    watchers: Table[tuple[int, str], bool]

    def close(self) -> None: ...

    @query
    def count(self) -> int:
        return len(self.watchers)


@pytest.mark.parametrize(
    ("method", "message"),
    [
        (Lots.close, "^Lots.close is not a @command of Lots; add the decorator"),
        (Lots.count, "^Lots.count is not a @command of Lots; it is a @query"),
        ("close", "^'close' is not a @command of Lots; pass the method itself"),
    ],
)
def test_a_call_of_something_that_is_not_a_command_states_the_remedy(method, message):
    with LocalMember(Lots) as member, pytest.raises(TypeError, match=message):
        member.do(method)


def test_a_wrong_tuple_key_is_reported_with_the_types_of_its_elements():
    with LocalMember(Lots) as member, member.read() as lots, pytest.raises(TypeError, match=r"not tuple\[str, int\]$"):
        lots.watchers.get(("ann", 1))


def test_a_period_of_the_wrong_type_is_not_reported_as_too_short():
    with pytest.raises(TypeError, match="must be a number of seconds or a timedelta, not str"):

        class Sweeper(Machine):
            @command(every="60")
            def sweep(self) -> None: ...


@pytest.mark.parametrize("declare", [Table, Table[str, int], lambda: Table(str, int), lambda: Table({})])
def test_a_table_that_is_instantiated_shows_the_declaration(declare):
    with pytest.raises(TypeError, match=r"totals: Table\[str, int\]"):
        declare()


@pytest.mark.parametrize("apply", [operator.iadd, operator.isub, operator.mul, operator.ior, operator.lt, operator.ge])
def test_an_operator_on_a_value_shows_get_and_set(apply):
    class Counter(Machine):
        count: Value[int] = Value(0)

    with LocalMember(Counter) as member, member.read() as counter:
        for operands in ((counter.count, 1), (1, counter.count)):
            with pytest.raises(TypeError, match=r"self.count.get\(\).*self.count.set\("):
                apply(*operands)


def test_a_legacy_command_keeps_the_message_that_its_stored_result_may_contain():
    class Counter(Machine):
        count: Value[int] = Value(0)

        @command
        def increment(self) -> str:
            try:
                self.count += 1
            except TypeError as error:
                return str(error)
            return ""

    with LegacyMember(Counter) as member:
        assert member.do(Counter.increment) == "unsupported operand type(s) for +=: 'Value' and 'int'"
