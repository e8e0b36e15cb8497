"""The client's writes succeed once although clocks are wrong. Rule 30 (idempotency records)."""

import math
import time
from contextlib import nullcontext

import httpx
import pytest
from tests.support.queue_machine import Jobs
from tests.unit.client.support import REFUSED, SILENT, URLS, ok, problem
from tests.unit.client.support import world as world

from oarlock.cli.command_client import CommandClient
from oarlock.client import Error
from oarlock.client.calls import Calls
from oarlock.client.lease_lifecycle import LockLifecycle
from oarlock.client.retries import CORRECTION_SECONDS, MAX_KEYS
from oarlock.cluster.versions import LATEST_VERSION
from oarlock.machine.idempotency import LIFETIME_MS, rejects_new_key, uuid7_ms

YEAR = 365 * 86_400
RESULT = {"revision": 1, "token": 7, "lease": "abc", "result": None}


class Leader:
    """Applies writes, with a clock that is `ahead` seconds ahead of the true time."""

    def __init__(self, world, ahead):
        self.world, self.ahead, self.applied, self._expiries = world, ahead, 0, {}

    def __call__(self, request, seconds=0.01):
        key, now = request.headers.get("idempotency-key"), self.world.now
        if key and self._expiries.get(key, 0) <= now:
            if rejects_new_key(key, wall_ms := int((now + self.ahead) * 1000), 0, 0, LATEST_VERSION):
                body = {"code": "idempotency_expired", "outcome": "unknown", "detail": "expired"}
                return seconds, ok(body | {"key_age_seconds": (wall_ms - uuid7_ms(key)) // 1000}, 409)
            self.applied, self._expiries[key] = self.applied + 1, now + LIFETIME_MS / 1000
        return seconds, ok(RESULT)


def put(calls):
    return calls.put("key", "value", "", None, None, None)


WRITES = {
    "put": put,
    "lock": lambda calls: LockLifecycle(calls, 10, "locks", "job", {}, None).acquire(),
    "command": lambda calls: calls.do(Jobs.add, {}, (), 0),
    "waiting command": lambda calls: calls.do(Jobs.add, {}, (), math.inf),
}


def keys(world):
    return [key for _, request in world.requests if (key := request.headers.get("idempotency-key"))]


def set_client_clock(monkeypatch, world, ahead):
    monkeypatch.setattr(time, "time_ns", lambda: int((world.now + ahead) * 1e9))


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize(("client", "cluster"), [(0, 0), (0, 360), (0, YEAR), (0, -900), (-900, 0), (YEAR, 0)])
def test_every_write_is_applied_once_whatever_the_clocks_show(world, monkeypatch, write, client, cluster):
    set_client_clock(monkeypatch, world, client)
    calls, leader = Calls(URLS[:1], 10), Leader(world, cluster)
    for _ in range(3):
        world.run(WRITES[write](calls), leader)
    assert (leader.applied, len(keys(world))) == (3, 3 + (cluster > client))


@pytest.mark.parametrize("write", WRITES)
@pytest.mark.parametrize("fate", ["open", "reset", "gateway", "repeated by a proxy", "hidden by a rejection"])
def test_key_is_kept_if_an_attempt_may_reach_the_next_leader(world, write, fate):
    calls, leader = Calls(URLS, 10), Leader(world, 360)
    late_seconds = 6.001 if write == "waiting command" else 1.001

    def respond(request):
        if len(world.requests) > 1:
            return leader(request)
        return {
            "open": SILENT,
            "reset": (0.01, httpx.ReadError("reset")),
            "gateway": (0.01, httpx.Response(504)),
            "repeated by a proxy": leader(request, late_seconds),
            "hidden by a rejection": (late_seconds, problem(503, "no_leader")),
        }[fate]

    with pytest.raises(Error) as raised:
        world.run(WRITES[write](calls), respond)
    assert (raised.value.code, raised.value.outcome, len(set(keys(world)))) == ("idempotency_expired", "unknown", 1)
    world.run(put(calls), lambda request: leader(request, 3))  # Even on a slow link, the next write succeeds.
    assert leader.applied == 1


def test_write_is_applied_once_through_several_changes_of_leader(world):
    leader = Leader(world, 0)
    script = iter([(None, REFUSED), (360, None), (None, (0.01, problem(503, "no_leader"))), (YEAR, None), (0, SILENT)])

    def respond(request):
        leader.ahead, failure = next(script, (2 * YEAR, None))
        response = None if leader.ahead is None else leader(request)
        return failure or response

    world.run(put(Calls(URLS, 10)), respond)
    assert (leader.applied, len(keys(world)), len(set(keys(world)))) == (1, 6, 3)


def test_corrections_are_limited(world):
    with pytest.raises(Error, match="expired"):
        world.run(put(Calls(URLS, math.inf)), lambda request: Leader(world, YEAR * len(world.requests))(request))
    assert len(keys(world)) == MAX_KEYS


@pytest.mark.parametrize(("client", "cluster", "seconds"), [(-900, 0, 0), (0, YEAR, CORRECTION_SECONDS)])
def test_keys_follow_a_corrected_clock(world, monkeypatch, client, cluster, seconds):
    set_client_clock(monkeypatch, world, client)
    world.run(put(calls := Calls(URLS, 10)), Leader(world, cluster))
    set_client_clock(monkeypatch, world, 0)
    world.now += seconds
    world.run(put(calls), Leader(world, 0))
    assert uuid7_ms(keys(world)[-1]) / 1000 == pytest.approx(world.now, abs=2)


@pytest.mark.parametrize("write", ["put", "waiting command"])
@pytest.mark.parametrize("outage", [200, 400])
def test_key_from_a_fast_clock_is_not_retried_after_the_cluster_has_forgotten_it(world, write, outage):
    leader = Leader(world, -900)

    def respond(request):
        if not leader.applied:
            return leader(request)[0], httpx.ReadError("reset")
        return REFUSED if world.now < 1000 + outage else leader(request)

    with pytest.raises(Error, match="could apply it twice") if outage > 300 else nullcontext():
        world.run(WRITES[write](Calls(URLS[:1], math.inf)), respond)
    assert leader.applied == 1


@pytest.mark.parametrize(("write", "meanwhile"), [("put", REFUSED), ("lock", (1, ok(RESULT, 202)))])
def test_unsent_write_and_lock_request_outlast_their_key(world, write, meanwhile):
    leader = Leader(world, 0 if write == "put" else -900)
    world.run(WRITES[write](Calls(URLS[:1], math.inf)), lambda one: meanwhile if world.now < 1400 else leader(one))
    assert leader.applied == 1


@pytest.mark.parametrize(("failures", "seconds", "applied"), [(0, 0.01, 1), (1, 0.01, 0), (0, 1, 0)])
def test_command_line_corrects_a_key_only_after_a_prompt_and_sole_attempt(
    world, monkeypatch, failures, seconds, applied
):
    leader, errors = Leader(world, 360), [httpx.ReadError("reset")] * failures

    def respond(_, request):
        world.now += seconds
        if errors:
            raise errors.pop()
        return leader(request)[1]

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", respond)
    monkeypatch.setattr(time, "sleep", lambda _: None)
    with CommandClient("http://127.0.0.1:1") as client:
        assert (client.write_once("POST", "/v1/any").is_success, leader.applied) == (bool(applied), applied)
