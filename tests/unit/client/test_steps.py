"""The client's decisions, with injected time: timeouts, outcomes, how leases are counted, and how streams are read."""

import json
import random
import tracemalloc
from urllib.parse import parse_qs, urlsplit

import httpx
import pytest
from tests.unit.client.support import REFUSED, SILENT, URLS, ok, problem
from tests.unit.client.support import world as world

from oarlock.client import Client, Error
from oarlock.client.calls import Calls
from oarlock.client.lease_lifecycle import LeaseLifecycle, LockLifecycle
from oarlock.client.txn_buffer import TxnBuffer
from oarlock.client.watches import WatchState
from oarlock.machine.idempotency import uuid7_ms
from oarlock.service.kv.locks import _entry_ttl_seconds
from oarlock.service.types import LockRequest

ENTRY = {"token": 7, "lease": "abc"}


def put(calls):
    return calls.put("key", "value", "", None, None, None)


@pytest.mark.parametrize("seed", range(50))
def test_call_ends_within_its_timeout_and_reports_the_correct_outcome(world, seed):
    rng = random.Random(seed)
    timeout, may_apply = rng.choice([0.3, 2, 10, 60]), []
    harmless = [REFUSED, (0.01, problem(503, "no_leader"))]
    doubtful = [SILENT, (0.01, httpx.ReadError("reset")), (0.01, problem(504, "timeout", "unknown"))]
    doubtful += [(0.01, httpx.Response(502, text="Bad Gateway"))]
    final = [(0.01, problem(401, "unauthenticated")), (0.01, problem(507, "out_of_space"))]
    choices = harmless + rng.sample(doubtful, rng.randrange(3)) + rng.sample(final, rng.randrange(2))

    def respond(request):
        choice = rng.choice(choices)
        may_apply.append(choice in doubtful or world.now + choice[0] > request.deadline)
        return choice

    with pytest.raises(Error) as failure:
        world.run(put(Calls(URLS[: rng.randint(1, 5)], timeout)), respond)
    assert world.now <= 1000 + timeout + 0.051
    assert failure.value.outcome == ("unknown" if any(may_apply) else "not_applied")
    assert len({request.headers["idempotency-key"] for _, request in world.requests}) == 1


@pytest.mark.parametrize("timeout", [0.5, 2, 10, 600])
def test_one_frozen_member_costs_one_attempt_and_is_then_avoided_even_as_the_leader(world, timeout):
    calls = Calls(URLS[:3], timeout)
    calls.endpoints.responded(URLS[0], httpx.Headers({"oarlock-member": "m1", "oarlock-leader": "m1"}))
    for _ in range(5):
        world.run(put(calls), lambda request: SILENT if request.url.startswith(URLS[0]) else (0.001, ok()))
    assert len(world.requests) == 6
    assert world.now - 1000 < min(timeout / 2, 2.1)


@pytest.mark.parametrize("members", [1, 3])
def test_a_request_that_takes_almost_the_whole_timeout_completes(world, members):
    assert world.run(put(Calls(URLS[:members], 10)), lambda request: (9.9, ok())) == 1
    assert len(world.requests) <= 6


def test_a_keepalive_survives_six_attempts_that_a_load_balancer_sends_to_a_frozen_member(world):
    responses = iter([SILENT] * 6 + [(0.01, ok())])
    world.run(Calls(URLS[:1], 10).keep_alive("abc", 3), lambda request: next(responses))
    assert world.now - 1000 < 2


def test_a_mistyped_endpoint_does_not_end_the_retries_on_a_correct_one(world):
    correct = iter([(0.01, httpx.ReadError("reset")), (0.01, ok())])
    wrong = (0.01, problem(404, "no_such_route"))
    assert world.run(put(Calls(URLS[:2], 10)), lambda request: wrong if URLS[0] in request.url else next(correct)) == 1


def test_many_waiters_of_one_client_poll_less_often(world):
    calls, responses = Calls(URLS, 10), iter([ok(ENTRY, 202), ok(ENTRY, 201), ok()])
    calls.waiters.update(range(149))
    world.run(
        LockLifecycle(calls, 10, "locks", "job", {}, None).acquire(),
        lambda request: (int("locks" in request.url), next(responses)),
    )
    assert [request.headers.get("oarlock-heartbeat") for _, request in world.requests] == ["1", "6", None]
    assert len(calls.waiters) == 149


@pytest.mark.parametrize("ttl", [1, 3, 5, 7.5, 10, 3600])
@pytest.mark.parametrize("waiters", [1, 200, 3000])
def test_waiter_leaves_a_hung_member_before_its_queue_entry_expires(world, waiters, ttl):
    """The member hangs right after the second request has renewed the entry."""
    calls = Calls(URLS, 10)
    responses = iter([(1, ok(ENTRY, 202)), (1e6, ok()), (0, ok(ENTRY, 201)), (0, ok())])
    calls.waiters.update(range(waiters - 1))
    world.run(LockLifecycle(calls, ttl, "locks", "job", {}, None).acquire(), lambda request: next(responses))
    (renewed_at, hung), (moved_at, moved) = world.requests[1:3]
    assert hung.url != moved.url
    assert moved_at - renewed_at <= _entry_ttl_seconds(LockRequest(b"job", b"", 0, int(ttl * 1000), 60)) - 1


@pytest.mark.parametrize("kind", ["lease", "lock"])
@pytest.mark.parametrize("seed", range(25))
def test_a_claim_never_outlives_the_ttl_counted_from_its_last_acknowledged_request(world, kind, seed):
    """A member may renew the lease as soon as a request is sent, however late its response arrives."""
    rng = random.Random(seed)
    ttl, calls = rng.choice([1, 3, 10]), Calls(URLS[:3], 60)
    claim = LeaseLifecycle(calls, ttl) if kind == "lease" else LockLifecycle(calls, ttl, "locks", "job", {}, None)

    def respond(request):
        return SILENT if rng.random() < 0.2 else (rng.uniform(0, 0.35) * ttl, ok(ENTRY, 201))

    world.run(claim.acquire(), respond)
    for _ in range(rng.randrange(3)):
        world.now += claim.until_renewal
        assert world.run(claim.renew(), respond)
    expiry = world.last_sent_at + ttl
    assert world.now + claim.until_renewal <= max(world.now, expiry - ttl / 2)
    world.now = expiry - ttl / 9
    assert not claim.lost
    world.now = expiry + 0.001
    assert claim.lost
    world.run(claim.renew(), lambda request: (0.001, ok()))
    assert claim.lost


def test_a_waiter_resumes_its_entry_and_starts_again_if_the_entry_is_lost(world):
    responses = iter([ok(ENTRY, 202), problem(409, "place_lost", "unknown"), ok({**ENTRY, "token": 9}, 201), ok()])
    claim = LockLifecycle(Calls(URLS, 10), 10, "locks", "job", {}, 30)
    world.run(claim.acquire(), lambda request: (int("locks" in request.url), next(responses)))
    first, resumed, again, _ = [request for _, request in world.requests]
    assert [one.headers.get("oarlock-queue-entry") for one in (first, resumed, again)] == [None, "7;abc", None]
    assert first.headers["idempotency-key"] == resumed.headers["idempotency-key"] != again.headers["idempotency-key"]
    assert [json.loads(one.content)["wait_seconds"] for one in (first, resumed, again)] == [30, 29, 28]
    assert claim.token == 9


@pytest.mark.parametrize("kind", ["lease", "lock"])
def test_a_claim_that_was_held_for_a_day_is_released_with_one_fresh_idempotency_key(world, kind):
    calls = Calls(URLS, 10)
    claim = LeaseLifecycle(calls, 10**6) if kind == "lease" else LockLifecycle(calls, 10**6, "locks", "job", {}, None)
    world.run(claim.acquire(), lambda request: (0.01, ok(ENTRY, 201)))
    world.now, world.requests = 87_400.0, []
    world.run(claim.release(), lambda request: SILENT)
    world.run(claim.retry_release(), lambda request: (0.01, ok()))
    (key,) = {request.headers["idempotency-key"] for _, request in world.requests}
    assert (uuid7_ms(key), claim.failure) == (87_400_000, None)


def test_a_failing_renewal_logs_its_cause_once(world, caplog):
    claim = LeaseLifecycle(Calls(URLS, 10), 10)
    world.run(claim.acquire(), lambda request: (0.01, ok(ENTRY, 201)))
    for _ in range(3):
        assert world.run(claim.renew(), lambda request: (0.01, problem(401, "unauthenticated")))
    assert caplog.text.count("unauthenticated") == 1


def test_a_wrong_clock_is_reported_instead_of_being_retried_forever(world):
    claim = LockLifecycle(Calls(URLS, 10), 10, "locks", "job", {}, None)
    with pytest.raises(Error, match="idempotency_expired"):
        world.run(claim.acquire(), lambda request: (0.01, problem(409, "idempotency_expired", "unknown")))
    assert len(world.requests) == 1


def test_nothing_is_released_if_no_request_left_the_host(world):
    claim = LockLifecycle(Calls(URLS, 10), 10, "locks", "job", {}, None)
    with pytest.raises(Error, match="refused"):
        world.run(claim.acquire(), lambda request: REFUSED)
    assert not claim.needs_release


def stream_of(*sizes):
    events = [[{"type": "delete", "key": f"k{n}", "mod_revision": 1} for n in range(size)] for size in sizes]
    return b"".join(json.dumps({"revision": n + 1, "events": some}).encode() + b"\n" for n, some in enumerate(events))


@pytest.mark.parametrize("seed", range(10))
def test_a_watch_reads_a_stream_that_is_cut_anywhere(seed):
    rng, data = random.Random(seed), stream_of(3, 0, 50, 1)
    watch, changes = WatchState(Calls(URLS, 10), None, "", None, False, False), []
    cuts = [0, *sorted(rng.sample(range(len(data)), 40)), len(data)]
    for start, end in zip(cuts, cuts[1:], strict=False):  # noqa: RUF007
        changes += watch.take(data[start:end])
    assert [change.key for change in changes] == [f"k{n}" for size in (3, 50, 1) for n in range(size)]
    assert parse_qs(urlsplit(watch.request().url).query)["from"] == ["5"]


def test_a_watch_does_not_copy_an_incomplete_message_for_each_piece():
    """Allocations stand in for time. A growing buffer is reallocated only a logarithmic number of times."""
    watch, piece, allocated = WatchState(Calls(URLS, 10), None, "", None, False, False), b"x" * 10_000, 0
    tracemalloc.start()
    try:
        for _ in range(500):
            tracemalloc.reset_peak()
            before, _ = tracemalloc.get_traced_memory()
            assert list(watch.take(piece)) == []
            allocated += tracemalloc.get_traced_memory()[1] - before
    finally:
        tracemalloc.stop()
    assert allocated < 20 * 500 * len(piece)


@pytest.mark.parametrize(
    "token", ["name.secret\r\n", "\ufeffname.secret", "\udcef\udcbb\udcbfname.secret", " name.secret "]
)
def test_a_token_from_a_file_is_cleaned(token):
    [route] = Client(URLS[0], token=token)._credentials.access.routes_to(httpx.URL(URLS[0]))
    assert route.authorization == "Bearer name.secret"


@pytest.mark.parametrize(
    "token", ["name.secret\nsecond", "name.secret\0", "name.secreté", "Bearer name.secret", "\udcff\udcfename.secret"]
)
def test_an_unusable_token_is_rejected_without_being_shown(token):
    with pytest.raises(ValueError, match="client token") as failure:
        Client(token=token)
    assert "secret" not in str(failure.value)


@pytest.mark.parametrize(
    "url", ["m1:2379", "http://", "http://a:x", "http://a:99999", "http://a..b", "http://u:secret@a?b"]
)
def test_an_unusable_url_is_rejected_by_the_constructor(url):
    with pytest.raises(ValueError, match="not the URL of a member") as failure:
        Client(url)
    assert "secret" not in str(failure.value)


def test_urls_may_be_given_as_arguments_lists_or_with_commas():
    assert Client(f"{URLS[0]}, {URLS[1]}/", URLS[2:4], URLS[4])._calls.endpoints.urls == URLS


def test_numbers_and_bytes_are_sent_unchanged_or_rejected():
    calls, draft = Calls(URLS, 10), TxnBuffer()
    assert next(calls.put("k", "v", "", 12345678.5, None, None)).url.endswith("ttl_seconds=12345678.5")
    assert (
        next(calls.do("add", {"amount": 2**63 + 1, "note": None})).content
        == b'{"amount":9223372036854775809,"note":null}'
    )
    draft.assign("k", bytearray(b"\xff"))
    assert draft.written["k"].value == b"\xff"
    rejected = [calls.do("add", {"amounts": [float("nan")]}), calls.do("../txn", {}), calls.revoke("../kv/ready")]
    for steps in [*rejected, calls.keep_alive("abc\r"), calls.do("add", {"name": "caf\udce9"})]:
        with pytest.raises(Error) as failure:
            next(steps)
        assert (failure.value.code, failure.value.outcome) == ("invalid_argument", "not_applied")


@pytest.mark.parametrize("tenths", range(20, 50))
def test_a_write_that_was_never_sent_is_not_retried_so_late_that_its_outcome_is_unknown(world, tenths):
    with pytest.raises(Error) as failure:
        world.run(put(Calls(URLS[:1], tenths / 10)), lambda request: (0.2, httpx.ConnectError("refused")))
    assert failure.value.outcome == "not_applied"


def test_an_unconfirmed_commit_is_not_repeated_with_leases_for_an_older_member(world):
    """The repetition would have a different body and idempotency key, so the transaction could be applied twice."""
    draft, detail = TxnBuffer(), "Object contains unknown field `ttl_seconds` - at `$.then[0]`"
    draft.put("k", "v", "", 60, keep_lease=False)
    rejection = httpx.Response(400, json={"code": "invalid_argument", "outcome": "not_applied", "detail": detail})
    responses = iter([(0.01, httpx.ReadError("reset")), (0.01, rejection)])
    with pytest.raises(Error) as failure:
        world.run(Calls(URLS, 10).commit(draft, {}), lambda request: next(responses))
    assert (failure.value.code, failure.value.outcome) == ("version_not_in_force", "unknown")
