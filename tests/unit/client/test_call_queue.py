"""Tests the queue for the calls that `AsyncClient` cannot merge, against a simulated member on a virtual clock."""

import asyncio
import time

import httpx
import pytest
from tests.unit.client.support import URLS, is_idle, ok, problem
from tests.unit.client.support import run as run

from oarlock.client import AsyncClient
from oarlock.client.lanes import MAX_RUNNING
from oarlock.client.operations import MAX_MERGED_BYTES
from oarlock.client.retries import PROBE_PATH, STATUS_PATH
from oarlock.machine.idempotency import uuid7_ms

TIMEOUT = 10
LARGE = bytes(MAX_MERGED_BYTES)  # A put of this value is never merged.
BODY = {"revision": 1, "result": 1, "lease": "1", "token": 1}


class Member:
    """Responds after `seconds` if the path contains "slow", and otherwise immediately."""

    def __init__(self, seconds=0.4, respond=lambda _: ok(BODY)):
        self.seconds, self.respond = seconds, respond
        self.paths, self.open, self.most_open = [], 0, 0
        self.client = AsyncClient(URLS[:2], timeout=TIMEOUT)
        self.client._pools.create = lambda: httpx.MockTransport(self.handle)

    async def handle(self, request):
        if request.url.path == STATUS_PATH:
            return ok({"cluster_id": "c"})
        self.paths.append(request.url.path)
        self.open += 1
        self.most_open = max(self.most_open, self.open)
        try:
            await asyncio.sleep(self.seconds if "slow" in request.url.path else 0)
            return self.respond(request)
        finally:
            self.open -= 1

    async def start_puts(self, count):
        tasks = [asyncio.create_task(self.client.put(f"slow{number}", LARGE)) for number in range(count)]
        await asyncio.sleep(0.1)
        return tasks


CALLS = {
    "put": lambda client: client.put("slow", LARGE),
    "do": lambda client: client.do("slow"),
    "query": lambda client: client.query("slow"),
}


async def burst(member, call, rounds):
    started_at = time.monotonic()
    calls = (CALLS[call](member.client) for _ in range(rounds * MAX_RUNNING))
    return await asyncio.gather(*calls, return_exceptions=True), time.monotonic() - started_at


@pytest.mark.parametrize("call", CALLS)
def test_a_burst_that_outlasts_the_timeout_succeeds_with_fresh_idempotency_keys(run, call):
    def respond(request):
        if key := request.headers.get("idempotency-key"):
            assert time.monotonic() - uuid7_ms(key) / 1000 < 1
        return ok(BODY)

    member = Member(0.9, respond)
    results, seconds = run(burst(member, call, 14))
    assert (set(results), member.most_open, is_idle(member.client)) == ({1}, MAX_RUNNING, True)
    assert seconds > TIMEOUT


def test_a_rejection_counts_as_progress(run):
    results, _ = run(burst(Member(0.9, lambda _: problem(403, "forbidden")), "put", 14))
    assert {error.code for error in results} == {"forbidden"}


def test_overdue_attempts_take_slots_until_their_calls_end(run):
    async def scenario(member):
        puts = await member.start_puts(MAX_RUNNING // 2)
        await asyncio.sleep(2)
        queued = asyncio.create_task(member.client.put("k", LARGE))
        await asyncio.sleep(0.1)
        assert not queued.done()
        for put in puts:
            put.cancel()
        assert (await queued, is_idle(member.client)) == (1, True)

    run(scenario(Member(1000)))


def refuse(_):
    raise httpx.ConnectError("refused")


def without_leader(request):
    return ok(leader="") if request.url.path == PROBE_PATH else problem(503, "no_leader")


@pytest.mark.parametrize(
    ("call", "seconds", "respond", "cause"),
    [("put", 0.5, refuse, "did not respond"), ("put", 1000, None, "timed out"), ("query", 3, without_leader, "")],
)
def test_an_outage_ends_all_calls_within_two_timeouts(run, call, seconds, respond, cause):
    errors, elapsed = run(burst(Member(seconds, respond), call, 10))
    assert elapsed < 2 * TIMEOUT + 1
    for error in errors[2 * MAX_RUNNING :]:
        assert (error.code, error.outcome, error.retryable) == ("unreachable", "not_applied", True)
        assert error.message.startswith("the call was not sent")
        assert cause in error.message


def test_leases_locks_and_waiting_commands_bypass_a_full_queue(run):
    async def scenario(member, client):
        puts = await member.start_puts(2 * MAX_RUNNING)
        async with client.lease(1), client.lock("a"), client.election("b", "v") as term:
            await term.proclaim("w")
            await client.waiting(5).do("take")
            await asyncio.sleep(0.5)
        assert any(path.endswith("/keepalive") for path in member.paths)
        assert not any(put.done() for put in puts)

    member = Member(0.9)
    run(scenario(member, member.client))


def test_waiting_calls_and_watches_hold_no_slots(run):
    async def scenario(client):
        calls = [client.waiting(5).do("slow") for _ in range(MAX_RUNNING)]
        calls += [client.lock("slow").__aenter__() for _ in range(MAX_RUNNING)]
        calls += [anext(client.watch_query("slow")) for _ in range(MAX_RUNNING)]
        tasks = [*map(asyncio.ensure_future, calls)]
        await asyncio.sleep(0.1)
        await client.put("k", LARGE)
        assert not any(task.done() for task in tasks)

    run(scenario(Member().client))


def test_canceled_calls_are_not_sent_and_the_others_keep_their_order(run):
    async def scenario(member):
        puts = await member.start_puts(3 * MAX_RUNNING)
        for put in puts[: 2 * MAX_RUNNING]:
            put.cancel()
        await asyncio.gather(*puts[2 * MAX_RUNNING :])
        assert member.paths[MAX_RUNNING:] == [f"/v1/kv/slow{n}" for n in range(2 * MAX_RUNNING, 3 * MAX_RUNNING)]
        assert is_idle(member.client)

    run(scenario(Member()))


@pytest.mark.parametrize("iterations", range(5))
def test_a_call_that_is_canceled_as_it_gets_a_slot_passes_the_slot_on(run, monkeypatch, iterations):
    async def scenario(client):
        first, second, third = (asyncio.create_task(client.do(name)) for name in ("slow", "slow", "quick"))
        await asyncio.sleep(0.1)
        first.cancel()
        for _ in range(iterations):
            await asyncio.sleep(0)
        second.cancel()
        assert (await third, is_idle(client)) == (1, True)

    monkeypatch.setattr("oarlock.client.lanes.MAX_RUNNING", 1)
    run(scenario(Member(1000).client))


def test_closing_the_client_fails_its_queued_calls_unsent_and_its_running_writes_as_unknown(run):
    async def scenario(member):
        puts = await member.start_puts(3 * MAX_RUNNING)
        await member.client.close()
        errors = await asyncio.gather(*puts, return_exceptions=True)
        assert {(error.code, error.outcome) for error in errors[:MAX_RUNNING]} == {("client_closed", "unknown")}
        assert all(isinstance(error, RuntimeError) for error in errors[MAX_RUNNING:])
        assert len(member.paths) == MAX_RUNNING

    run(scenario(Member(1000)))
