"""Tests when `AsyncClient` merges calls, against a simulated store on a virtual clock."""

import asyncio
import os
import time

import httpx
import pytest
from tests.unit.client.simulated_store import TIMEOUT, SimulatedStore, failed
from tests.unit.client.support import is_idle, problem
from tests.unit.client.support import run as run

from oarlock.client import BulkError
from oarlock.client.batches import PATH, RECHECK_SECONDS
from oarlock.client.lanes import LATE_SECONDS, MAX_MERGED_CALLS, MAX_RUNNING

EMPTY_BATCH = (PATH, 0)


def start_puts(store, count, prefix="k"):
    return [asyncio.create_task(store.client.put(f"{prefix}{number}", "v")) for number in range(count)]


async def puts(store, count, prefix="k"):
    return await asyncio.gather(*start_puts(store, count, prefix), return_exceptions=True)


def test_a_lone_call_uses_its_own_route_without_a_delay(run):
    async def scenario(store):
        started_at = time.monotonic()
        await store.client.put("a", "v")
        await store.client.get("a")
        await store.client.increment("a")
        assert time.monotonic() == started_at
        assert store.requests == [("/v1/kv/a", 1), ("/v1/kv/a", 1), ("/v1/increment", 1)]

    run(scenario(SimulatedStore(0)))


def test_tasks_that_call_repeatedly_stay_in_one_request(run):
    async def repeat(client):
        for _ in range(3):
            await client.put("a", "v")

    async def scenario(store):
        await asyncio.gather(*(repeat(store.client) for _ in range(64)))
        assert store.requests == [EMPTY_BATCH, *[(PATH, 64)] * 3]

    run(scenario(SimulatedStore()))


def test_a_slow_request_delays_the_next_only_briefly_and_writes_do_not_delay_reads(run):
    async def scenario(store):
        tasks = start_puts(store, 1, "slow")
        await asyncio.sleep(0.001)
        tasks += [*start_puts(store, 1), asyncio.create_task(store.client.get("read"))]
        await asyncio.sleep(0.001)
        assert store.requests[1:] == [("/v1/kv/read", 1)]
        await asyncio.sleep(LATE_SECONDS)
        assert store.requests[2:] == [("/v1/kv/k0", 1)]
        await asyncio.gather(*tasks)

    run(scenario(SimulatedStore(0.4)))


def test_an_outage_ends_queued_calls_unsent_within_two_timeouts(run, monkeypatch):
    async def no_leader(request, serve):
        return problem(503, "no_leader")

    async def scenario(store):
        store.network, started_at = no_leader, time.monotonic()
        errors = await puts(store, 5 * MAX_RUNNING * 4)
        assert time.monotonic() - started_at < 2 * TIMEOUT + 1
        assert {error.outcome for error in errors} == {"not_applied"}
        assert (errors[0].code, errors[-1].code) == ("no_leader", "unreachable")
        assert "An earlier call failed with: no_leader" in errors[-1].message

    monkeypatch.setattr("oarlock.client.lanes.MAX_MERGED_CALLS", 4)
    run(scenario(SimulatedStore()))


def test_a_canceled_call_is_removed_before_it_is_sent_and_only_loses_its_result_afterward(run):
    async def scenario(store):
        await puts(store, 2, "warm")
        unsent, sent, *others = start_puts(store, 4)
        await asyncio.sleep(0)
        unsent.cancel()
        await asyncio.sleep(0.1)
        sent.cancel()
        await asyncio.gather(*others)
        assert [store.values[f"k{number}"] for number in range(4)] == [0, 1, 1, 1]

    run(scenario(SimulatedStore(0.4)))


def test_retries_stop_when_no_caller_remains(run):
    async def refuse(request, serve):
        raise httpx.ConnectError("refused")

    async def scenario(store):
        await puts(store, 2, "warm")
        store.network, tasks = refuse, start_puts(store, 3)
        await asyncio.sleep(1)
        for task in tasks:
            task.cancel()
        count = len(store.requests)
        await asyncio.sleep(0.001)
        assert is_idle(store.client)
        await asyncio.sleep(TIMEOUT)
        assert len(store.requests) == count

    run(scenario(SimulatedStore()))


def test_a_canceled_sender_is_replaced_and_keeps_the_idempotency_key(run):
    async def scenario(store):
        await puts(store, 2, "warm")
        tasks = start_puts(store, 3)
        await asyncio.sleep(0.3)  # The store has applied the batch.
        for task in asyncio.all_tasks() - {asyncio.current_task(), *tasks}:
            task.cancel()
        await asyncio.gather(*tasks)
        assert (store.requests[2:], set(store.values.values())) == ([(PATH, 3)] * 2, {1})

    run(scenario(SimulatedStore(0.4)))


def test_only_a_write_with_a_temporary_error_is_sent_again_until_its_deadline(run):
    async def scenario(store):
        once = [failed(429, "too_many_leases")]
        errors = {"k1": failed(403, "forbidden"), "k3": failed(429, "too_many_leases")}
        store.reject = lambda key: once.pop() if key == "k2" and once else errors.get(key)
        started_at, tasks = time.monotonic(), start_puts(store, 4)
        await asyncio.sleep(0.2)
        assert [task.done() for task in tasks] == [True, True, True, False]
        results = await asyncio.gather(*tasks, return_exceptions=True)
        assert [getattr(result, "code", "") for result in results] == ["", "forbidden", "", "too_many_leases"]
        assert TIMEOUT / 2 < time.monotonic() - started_at < TIMEOUT
        assert store.requests[1:4] == [(PATH, 4), (PATH, 2), (PATH, 1)]

    run(scenario(SimulatedStore()))


def test_a_write_stays_in_its_batch_if_a_proxy_may_have_repeated_the_request(run, monkeypatch):
    monkeypatch.setattr("oarlock.client.retries.PROMPT_SECONDS", 0.3)
    store = SimulatedStore(0.4)
    store.reject = lambda key: failed(429, "too_many_leases")
    assert [error.code for error in run(puts(store, 2))] == ["too_many_leases"] * 2
    assert store.requests == [EMPTY_BATCH, (PATH, 2)]


def test_a_proxy_that_limits_the_size_costs_only_the_first_batch_a_rejection(run):
    async def scenario(store):
        store.max_bytes = 2000
        assert await puts(store, MAX_MERGED_CALLS) == list(range(2, MAX_MERGED_CALLS + 2))
        store.requests.clear()
        await puts(store, MAX_MERGED_CALLS)
        assert sum(count for _, count in store.requests) == MAX_MERGED_CALLS > 10 * len(store.requests)

    run(scenario(SimulatedStore()))


@pytest.mark.parametrize("release", ["0.7.0", "held"])
def test_an_old_cluster_gets_single_writes_until_it_has_been_upgraded(run, release):
    async def scenario(store):
        store.release = release
        for _ in range(3):
            await puts(store, 3)
        assert [request for request in store.requests if request[0] == PATH] == [EMPTY_BATCH]
        store.release, store.requests = "current", []
        await asyncio.sleep(RECHECK_SECONDS)
        await puts(store, 3)
        assert (store.requests, set(store.values.values())) == ([EMPTY_BATCH, (PATH, 3)], {4})

    run(scenario(SimulatedStore()))


def test_a_restart_during_the_upgrade_fails_no_write(run):
    async def reset_once(request, serve):
        store.network = store.deliver
        raise httpx.ReadError("reset")

    store = SimulatedStore()
    store.release, store.network = "0.7.0", reset_once
    assert sorted(run(puts(store, 3))) == [2, 3, 4]


def test_an_unconfirmed_batch_is_not_repeated_as_single_writes(run):
    async def roll_back(request, serve):
        serve()
        store.release, store.network = "0.7.0", store.deliver
        raise httpx.ReadError("reset")

    async def scenario():
        await puts(store, 2, "warm")
        store.network = roll_back
        assert [error.outcome for error in await puts(store, 3)] == ["unknown"] * 3
        assert set(store.values.values()) == {1}

    store = SimulatedStore()
    run(scenario())


def test_a_forked_child_does_not_send_inherited_calls(run, monkeypatch):
    async def scenario(store):
        tasks = start_puts(store, 3)
        await asyncio.sleep(0)
        monkeypatch.setattr(os, "getpid", lambda: -1)
        assert {type(error) for error in await asyncio.gather(*tasks, return_exceptions=True)} == {RuntimeError}
        assert store.requests == []
        assert await puts(store, 2) == [2, 3]

    run(scenario(SimulatedStore()))


def test_a_bulk_write_stops_at_an_outage_and_reports_every_key(run):
    async def fail_after_one_batch(request, serve):
        return problem(504, "timeout", "unknown") if store.values else serve()

    store = SimulatedStore()
    store.network = fail_after_one_batch
    with pytest.raises(BulkError, match="1500 of 2500") as failure:
        run(store.client.put_many({f"k{number}": "v" for number in range(2500)}))
    outcomes = {key: error.outcome for key, error in failure.value.failures.items()}
    assert outcomes == {f"k{number}": "unknown" if number < 2000 else "not_applied" for number in range(1000, 2500)}
    assert failure.value.outcome == "unknown"
