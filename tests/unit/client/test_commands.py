"""Tests the client's commands and waits in virtual time, against safety rule 8 (write outcomes)."""

import math
import subprocess
import sys
from urllib.parse import parse_qsl, urlsplit

import httpx
import pytest
from tests.support.queue_machine import Job, Jobs
from tests.unit.client.support import REFUSED, SILENT, URLS, ok, problem, world  # noqa: F401

from oarlock import Error, MachineError, NotYet
from oarlock.client import Client
from oarlock.client.calls import Calls
from oarlock.client.typed_calls import encode_call
from oarlock.machine.idempotency import LIFETIME_MS, uuid7_ms


class MoreJobs(Jobs):
    def take(self, *arguments, **named):
        return super().take(*arguments, **named)


def options(step):
    return dict(parse_qsl(urlsplit(step.url).query))


def no_job(step):
    stored = "last_attempt" in options(step)
    body = {"code": "not_yet", "outcome": "not_applied", "detail": "no job", **({} if stored else {"wait_order": 7})}
    return float(options(step).get("wait_seconds", 0.01)), httpx.Response(409, json=body, headers=ok().headers)


def take(seconds):
    return Calls(URLS, 10).do(Jobs.take, {}, ("w",), seconds)


@pytest.fixture
def clock(world):  # noqa: F811
    return world


def test_long_wait_uses_short_requests_with_fresh_keys_and_keeps_its_position(clock):
    with pytest.raises(NotYet):
        clock.run(take(1000), no_job)
    assert 2000 <= clock.now < 2001
    assert all(now * 1000 - uuid7_ms(step.headers["idempotency-key"]) < LIFETIME_MS for now, step in clock.requests)
    assert all(float(options(step)["wait_seconds"]) < 6 for _, step in clock.requests)
    assert {options(step)["wait_order"] for _, step in clock.requests[1:]} == {"7"}


@pytest.mark.parametrize("seconds", [0, 60])
def test_key_of_an_unknown_attempt_is_closed_before_it_is_given_up(clock, seconds):
    with pytest.raises(NotYet):
        clock.run(take(seconds), lambda step: SILENT if step.url.startswith(URLS[0]) else no_job(step))
    key = clock.requests[0][1].headers["idempotency-key"]
    with_key = [step for _, step in clock.requests if step.headers["idempotency-key"] == key]
    assert options(with_key[-1]) == {"last_attempt": "true"}


def test_job_of_an_unknown_attempt_is_returned_by_the_last_attempt(clock):
    def respond(step):
        if "last_attempt" in options(step):
            return 0.01, ok({"result": {"number": 3}})
        return SILENT if step.url.startswith(URLS[0]) else no_job(step)

    assert clock.run(take(1), respond) == Job(3)


def test_not_yet_is_not_raised_while_an_attempt_may_take_effect(clock):
    def respond(step):
        return SILENT if step.url.startswith(URLS[0]) or "last_attempt" in options(step) else no_job(step)

    with pytest.raises(Error) as raised:
        clock.run(take(1), respond)
    assert (type(raised.value), raised.value.outcome) == (Error, "unknown")


@pytest.mark.parametrize(
    ("status", "code", "kind", "outcome"),
    [
        (500, "command_timeout", MachineError, "unknown"),
        (503, "version_not_in_force", Error, "unknown"),
        (404, "no_such_command", Error, "unknown"),
        (500, "machine_error", MachineError, "not_applied"),
    ],
)
def test_only_a_stored_error_decides_an_earlier_attempt(clock, status, code, kind, outcome):
    with pytest.raises(kind) as raised:
        clock.run(take(0), lambda step: SILENT if step.url.startswith(URLS[0]) else (0.01, problem(status, code)))
    assert (raised.value.code, raised.value.outcome) == (code, outcome)
    assert status == 503 or len(clock.requests) == 2


def test_unlimited_wait_survives_an_outage_that_outlasts_its_key(clock):
    def respond(step):
        if clock.now < 1002:
            return no_job(step)
        return REFUSED if clock.now < 2000 else (0.01, ok({"result": {"number": 3}}))

    assert clock.run(take(math.inf), respond) == Job(3)
    assert uuid7_ms(clock.requests[-1][1].headers["idempotency-key"]) > 1900_000


def test_unlimited_wait_fails_if_no_member_has_ever_responded(clock):
    with pytest.raises(Error, match="did not respond"):
        clock.run(take(math.inf), lambda step: REFUSED)


def test_result_of_the_wrong_type_does_not_claim_that_nothing_was_applied(clock):
    with pytest.raises(Error) as raised:
        clock.run(take(0), lambda step: (0.01, ok({"result": "text"})))
    assert (raised.value.code, raised.value.outcome) == ("unexpected_result", "unknown")


def test_override_without_annotations_keeps_the_inherited_types():
    assert encode_call("command", MoreJobs.take, ("w",), {}).result({"number": 1}) == Job(1)


def test_invalid_call_is_rejected_before_anything_is_sent():
    with Client("http://127.0.0.1:1") as client:
        for call, cause in (
            (lambda: client.do(Jobs.take, 5), "worker"),
            (lambda: client.do(Jobs.take), "worker"),
            (lambda: client.do(Jobs.workers), "is a @query"),
            (lambda: client.query(Jobs.take, "w"), "is a @command"),
            (lambda: client.do("take", "w"), "keyword arguments"),
            (lambda: client.do(Jobs), "is not a command"),
        ):
            with pytest.raises(TypeError, match=cause):
                call()
        for seconds in (-1, math.nan, "5", None):
            with pytest.raises(ValueError, match="time to wait"):
                client.waiting(seconds)


def test_typed_call_imports_no_server_code():
    program = (
        "import sys; from oarlock.client.typed_calls import encode_call\n"
        "def add(self, amount: int) -> int: ...\n"
        "encode_call('command', add, (1,), {}); assert not {'lmdb', 'oarlock.typed'} & set(sys.modules)"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
