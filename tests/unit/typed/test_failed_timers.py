"""Tests how timers fail, back off, and are retried or discarded, on a `LocalMember`."""

from datetime import UTC, datetime
from unittest.mock import patch

import msgspec
import pytest
from tests.integration.support.billing_machine import Billing

from oarlock import Error, Machine, MachineError, Rejected
from oarlock.testing import LocalMember
from oarlock.typed import TypedMachine, inspection, runtime_state, timers
from oarlock.typed.blocked_calls import TOO_LONG, Timeout
from oarlock.typed.execution import timer_commands
from oarlock.typed.rows.source import scan

MASKED = {"invoice": "a", "password": "**********"}


@pytest.fixture
def member():
    with LocalMember(Billing) as member:
        yield member


def fail(member, *invoices, seconds=0):
    member.do(Billing.schedule, list(invoices))
    with pytest.raises(MachineError):
        member.advance(seconds)
    return list(member.failed_timers.list())


def test_a_failed_timer_is_kept_until_a_retry_takes_effect_once(member):
    first, second = fail(member, "a", "b")
    assert (first.command, first.key, first.arguments) == ("pay", "a", MASKED)
    assert (first.error, first.attempts) == ("ValueError: cannot pay a", 1)
    assert first.failed_at == datetime.fromtimestamp(member.wall_time, UTC)
    member.do(Billing.repair)
    member.advance(100)
    member.failed_timers.retry(first.id)
    with pytest.raises(Error, match="no failed timer"):
        member.failed_timers.retry(first.id)
    with pytest.raises(TypeError, match="pass the `id`"):
        member.failed_timers.discard(None)
    member.failed_timers.discard(second.id)
    member.advance(100)
    assert member.query(Billing.payments) == {"a": [100]}
    assert (member.failed_timers.count(), member.do(Billing.cancel, "b")) == (0, False)


def test_a_pending_timer_does_not_show_its_secrets(member):
    member.do(Billing.schedule, ["a"])
    with member.read() as state:
        (timer,) = inspection.timers(Billing, state._rows.source, 0, b"", 10).rows
    assert msgspec.json.decode(timer["arguments"]) == MASKED


def test_the_log_limits_only_the_failures_of_timers_that_are_kept():
    now = [0.0]
    machine = TypedMachine(Billing, work_clock=lambda: now[0])
    for now[0], is_kept, expected in ((0, True, 100), (59, True, 0), (59, False, 101), (60, True, 100)):
        with patch.object(runtime_state, "log") as log:
            for index in range(101):
                machine.runtime.timer_failed("pay", index, ValueError(), "", is_kept=is_kept)
        assert log.error.call_count == expected


def test_only_a_rejection_removes_the_timer(member):
    assert [timer.key for timer in fail(member, "void", "early")] == ["early"]


def test_setting_or_canceling_the_key_supersedes_a_failed_timer(member):
    fail(member, "a", "b", "c")
    assert member.do(Billing.cancel, "a") is True
    member.do(Billing.schedule, ["b"], 5)
    member.do(Billing.repair)
    assert member.failed_timers.retry_all() == 1
    member.advance(10)
    assert member.query(Billing.payments) == {"b": [5], "c": [0]}


@pytest.mark.slow
@pytest.mark.parametrize(("repaired_at", "paid_at"), [(1, 2), (2, 6), (6, 11), (11, 16)])
def test_the_pause_between_attempts_doubles_up_to_its_maximum(member, repaired_at, paid_at):
    member.do(Billing.schedule, ["a"], attempts=5)
    member.advance(repaired_at)
    member.do(Billing.repair)
    member.advance(100)
    assert member.query(Billing.payments) == {"a": [paid_at]}


def test_a_timer_fails_after_its_last_attempt_and_a_manual_retry_adds_one(member):
    member.do(Billing.schedule, ["a"], attempts=3)
    for attempts in (3, 4):
        assert [timer.attempts for timer in fail(member, seconds=100)] == [attempts]
        member.failed_timers.retry_all()


def test_a_timeout_is_not_retried_automatically(member):
    member.do(Billing.schedule, ["a"], attempts=3)
    with member.read() as state:
        ((_, data),) = scan(state._rows.source, timers.TIMERS)
    member._machine.runtime.blocked.add("pay", Timeout(timers.decode_timer(data).arguments, 0, TOO_LONG))
    (timer,) = fail(member)
    assert (timer.attempts, "time limit" in timer.error) == (1, True)


def test_timers_that_have_failed_do_not_block_a_version_without_their_command(member):
    member.do(Billing.schedule, ["backing off"], attempts=2)
    before = fail(member, "a")
    member.upgrade(version_without_pay())
    assert list(member.failed_timers.list()) == before
    member.failed_timers.retry_all()
    with pytest.raises(MachineError):
        member.advance(10)
    errors = [timer.error for timer in member.failed_timers.list()]
    assert errors == ["LookupError: the active version of the class has no command pay"] * 2


def version_without_pay():
    class Billing(Machine):
        version = 2

    return Billing


@pytest.mark.parametrize(("limit", "value"), [("BATCH_TIMERS", 40), ("BATCH_BYTES", 4000)])
def test_retrying_all_ends_although_the_timers_fail_again(member, monkeypatch, limit, value):
    monkeypatch.setattr(timer_commands, limit, value)
    invoices = [str(number) for number in range(130)]
    fail(member, *invoices)
    first = member._run_timer_command(timer_commands.RETRY, None, 0)
    count, cursor = first.count, first.cursor
    assert count < 130
    while cursor and count <= 130:
        fail(member)
        batch = member._run_timer_command(timer_commands.RETRY, None, cursor)
        count, cursor = count + batch.count, batch.cursor
    assert [(timer.key, timer.attempts) for timer in fail(member)] == [(invoice, 2) for invoice in invoices]
    assert (member.failed_timers.discard_all(), member.failed_timers.count()) == (130, 0)


def test_failed_timers_count_toward_the_limit_and_long_errors_are_shortened(member, monkeypatch):
    monkeypatch.setattr(timers, "MAX_TIMERS", 1)
    assert len(fail(member, "a" * 1000)[0].error) == 500
    with pytest.raises(Rejected, match="pending and failed timers"):
        member.do(Billing.schedule, ["b"])
