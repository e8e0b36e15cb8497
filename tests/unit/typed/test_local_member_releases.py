"""Tests the results and errors that a developer sees while trying a release on a LocalMember."""

from dataclasses import field, make_dataclass
from datetime import timedelta
from itertools import islice
from uuid import UUID, uuid4

import pytest

from oarlock import Machine, Removed, Table, command, query
from oarlock.errors import MachineError
from oarlock.machine.errors import CannotApply
from oarlock.testing import LocalMember
from oarlock.typed.errors import VersionNotActive


def release(number, **generated):
    fields = [(name, hint, field(default_factory=uuid4)) for name, hint in generated.items()]
    invoice = make_dataclass("Invoice", [("amount", int), *fields])

    class Billing(Machine):
        version = number
        invoices: Table[int, invoice]

        @command
        def bill(self, amount: int) -> None:
            self.invoices[1] = invoice(amount)

        @command
        def assign(self) -> None:
            self.invoices[1].reference = UUID(int=1)

        @query
        def latest(self) -> invoice:
            return self.invoices[1]

        @query
        def now(self) -> float:
            return self.context.time

    return Billing


FIRST, SECOND = release(1), release(2, reference=UUID)


def test_a_live_query_stops_although_each_read_generates_a_value():
    with LocalMember(FIRST) as member:
        member.upgrade(SECOND, activate=False)
        watch = member.watch_query(SECOND.latest)
        for amount in (5, 6):
            member.do(SECOND.bill, amount)
            assert [invoice.amount for invoice in islice(watch, 3)] == [amount]


def test_a_live_query_sees_the_time_advance_by_a_timedelta():
    with LocalMember(FIRST) as member:
        watch = member.watch_query(FIRST.now)
        assert list(watch) == [0]
        member.advance(timedelta(minutes=2))
        assert list(watch) == [120]


def test_a_failed_command_reports_its_exception_instead_of_a_log():
    with LocalMember(FIRST) as member, pytest.raises(MachineError, match=r"raised KeyError and changed nothing$"):
        member.do(FIRST.assign)


def test_a_call_that_needs_the_new_version_mentions_a_held_activation():
    with LocalMember(FIRST) as member:
        member.do(FIRST.bill, 5)
        member.upgrade(SECOND, activate=False)
        with pytest.raises(VersionNotActive, match="the activation may be held"):
            member.do(SECOND.assign)


def test_an_incompatible_class_is_reported_with_the_stored_fields_that_it_lacks():
    with (
        LocalMember(release(2, reference=UUID, token=Removed[UUID])) as member,
        pytest.raises(CannotApply, match=r"in invoices, because it lacks Invoice\.reference\. "),
    ):
        member.upgrade(release(3))
