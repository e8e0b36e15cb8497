"""Tests merged calls, bulk calls and contending transactions of both clients against a real member."""

import asyncio
import itertools
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import httpx
import pytest
from fastapi.testclient import TestClient
from tests.integration.support.shared_cluster import eventually, shared_cluster
from tests.support import manual
from tests.support.releases import V0_7_0, python

from oarlock.client import AsyncClient, BulkError, Client, Error, KeyInfo, Lost, lanes, turns
from oarlock.client.batches import PATH
from oarlock.client.calls import LockEntry
from oarlock.testing import LocalStore

BINARY_KEY = "caf\udce9"


@pytest.fixture
def local():
    with LocalStore() as local:
        yield local


@pytest.fixture
def store(local):
    with Client(local.url, timeout=60) as store:
        yield store


@pytest.fixture
async def client(local):
    async with AsyncClient(local.url, timeout=60) as client:
        yield client


class Requests(list):
    """The requests of every `Client`. `after` is called with each request once its response has arrived."""

    def after(self, request):
        pass


@pytest.fixture
def requests(monkeypatch):
    seen, send = Requests(), httpx.HTTPTransport.handle_request

    def record(transport, request):
        seen.append(request)
        response = send(transport, request)
        seen.after(request)
        return response

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", record)
    return seen


# -- merged calls


def varied_calls(client, lock, lease):
    stale, foreign = LockEntry(lock.name, lock.token + 1, ""), LockEntry(lock.name, lock.token, "", "other")
    writes = [
        *(partial(client.put, key, b"\xff\0") for key in (BINARY_KEY, 'é"\\\n/..', "", "k" * 5000, 7)),
        *(partial(client.put, "ttl", "v", ttl=ttl) for ttl in (600, 0.5, -1, float("nan"), "soon")),
        *(partial(client.put, "old", "v", if_revision=revision) for revision in (0, 1000, -1, 2**70)),
        *(partial(client.put, "leased", "v", lease=one) for one in (lease, "abc", "no lease")),
        *(partial(client.put, "fenced", "v", fence=fence) for fence in (lock, stale, foreign)),
        *(partial(client.put, "value", value) for value in (bytes(20_000), None)),
        *(partial(client.increment, key, by) for key, by in (("n", -3), ("old", 1), ("max", 1), ("n", 1.5))),
        *(partial(client.delete, key) for key in ("gone", "missing")),
        *(partial(client.delete, key, if_revision=revision) for key in ("old", "missing") for revision in (0, 1000)),
        partial(client.delete, "old", fence=stale),
        partial(client.put, "both", "v", lease=lease, ttl=5),
    ]
    reads = [partial(client.get, key) for key in (BINARY_KEY, 'é"\\\n/..', "value", "leased", "ttl", "n", "gone", "")]
    return writes, reads + [partial(client.get, "old", revision=revision) for revision in (1, 0, "x")]


def summary(call, result):
    if isinstance(result, Exception):
        return type(result), *(getattr(result, name, None) for name in ("code", "status", "outcome", "retryable"))
    if call.func.__name__ == "get":
        return result and (result.key, result.value, result.version, bool(result.lease))
    return result > 0 if call.func.__name__ == "put" else result


async def test_merged_calls_have_the_same_results_and_errors_as_lone_calls(client):
    async def run_all(size):
        await client.delete_all()
        await client.put_many({"old": "text", "gone": "", "max": str(2**63 - 1)})
        summaries = []
        async with client.lock("locks/a", ttl=600) as lock, client.lease(600) as lease:
            for calls in varied_calls(client, lock, lease):
                for start in range(0, len(calls), size):
                    some = calls[start : start + size]
                    results = await asyncio.gather(*(call() for call in some), return_exceptions=True)
                    summaries += map(summary, some, results, strict=False)
        return summaries

    assert await run_all(100) == await run_all(1)
    assert client._support.accepts_writes, "a bad argument must not make the member reject a whole batch"


async def test_reads_that_exceed_one_response_all_succeed(client):
    values = {f"k{number}": bytes([number]) * 16_000 for number in range(100)}
    await client.put_many(values)
    assert {item.key: item.value for item in await asyncio.gather(*map(client.get, values))} == values


def overlap(pool, requests, calls):
    """Holds back the response of a lone write until `calls` are waiting, so that they share the next request."""
    lane = calls[0].func.__self__._lanes()._lanes[True]
    released, after = threading.Event(), requests.after
    requests.after = lambda request: after(request) if request.url.path == PATH else released.wait(60)
    first = pool.submit(calls[0].func.__self__.put, "first", "v")
    eventually(lambda: requests)
    futures = [pool.submit(call) for call in calls]
    eventually(lambda: len(lane._waiting) == len(calls))
    released.set()
    first.result()
    return futures


class Interrupt(BaseException):
    pass


def test_a_waiting_thread_continues_the_batch_of_an_interrupted_thread(store, requests, monkeypatch):
    def interrupt(request):
        if "idempotency-key" in request.headers and next(count) == 0:
            raise Interrupt

    monkeypatch.setattr(lanes, "LATE_SECONDS", 60)
    store._performer._latency, requests.after, count = 0, interrupt, itertools.count()
    monkeypatch.setattr(store._performer, "_start", lambda *_: False)  # Each attempt runs in its caller's thread.
    with ThreadPoolExecutor(9) as pool:
        futures = overlap(pool, requests, [partial(store.increment, "n")] * 8)
        assert sorted(future.result() for future in futures if not future.exception()) == [2, 3, 4, 5, 6, 7, 8]
    first, second = [request.headers["idempotency-key"] for request in requests[2:]]
    assert (first, store.get("n").text) == (second, "8")


def test_closing_the_client_leaves_every_write_of_a_running_batch_unknown(store, requests, monkeypatch):
    monkeypatch.setattr(lanes, "LATE_SECONDS", 60)
    requests.after = lambda request: "idempotency-key" in request.headers and store.close()
    with ThreadPoolExecutor(9) as pool:
        futures = overlap(pool, requests, [partial(store.increment, "n")] * 8)
    assert {(future.exception().code, future.exception().outcome) for future in futures} == {
        ("client_closed", "unknown")
    }
    with pytest.raises(RuntimeError, match="closed"):
        store.increment("n")


def test_a_signal_handler_can_call_and_wait_for_other_threads_during_a_call(store, requests, monkeypatch):
    def handler(*_):
        results.extend([store.increment("n"), pool.submit(store.increment, "n").result(20)])

    def raise_signal(_):
        del requests.after
        signal.raise_signal(signal.SIGUSR1)

    monkeypatch.setattr(lanes, "LATE_SECONDS", 60)
    monkeypatch.setattr(store._performer, "_start", lambda *_: False)
    results, requests.after, previous = [], raise_signal, signal.signal(signal.SIGUSR1, handler)
    try:
        with ThreadPoolExecutor(1) as pool:
            assert (store.increment("n"), results) == (1, [2, 3])
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_more_threads_than_a_request_holds_get_their_own_results(store, requests, monkeypatch):
    def work(number):
        for count in range(1, 6):
            assert store.increment(f"k{number}", number) == count * number
            assert store.get(f"k{number}").text == str(count * number)

    monkeypatch.setattr(lanes, "MAX_MERGED_CALLS", 8)
    monkeypatch.setattr(lanes, "MAX_RUNNING", 2)
    with ThreadPoolExecutor(40) as pool:
        list(pool.map(work, range(40)))
    assert len(requests) < 40 * 10 / 2


# -- bulk calls


async def test_bulk_calls_cross_the_limits_of_a_batch(store, client):
    assert await client.get_many(["a", "b"] + [f"k{number}" for number in range(1001)]) == [None] * 1003
    values = {f"k{number}": str(number).encode() for number in range(2100)}
    values |= {f"m{number}": bytes(16_000) for number in range(80)} | {"large": bytes(300_000), BINARY_KEY: b"\xff"}
    revision = store.put_many(values)
    assert store.get(BINARY_KEY).revision == revision
    items = await client.get_many(["missing", *values, "k0"])
    assert [item and item.value for item in items] == [None, *values.values(), b"0"]
    assert sorted(items[1:-1]) == sorted(store.list())
    assert await client.delete_many(iter([*values, "k0", "missing"])) == len(values)
    assert (store.list(), store.get_many([]), store.put_many({}), store.delete_many([])) == ([], [], 0, 0)


def test_get_many_reads_at_one_revision(store, requests):
    def change_all(_):
        del requests.after
        store.put_many(dict.fromkeys(values, "new"))

    values = {"large": bytes(20_000)} | {f"m{number}": bytes(16_000) for number in range(80)}
    values |= {f"k{number}": b"old" for number in range(1000)}
    store.put_many(values)
    requests.after = change_all
    assert [item.value for item in store.get_many(values)] == list(values.values())


def test_a_bulk_write_reports_each_failed_key_and_applies_the_others(store):
    with pytest.raises(BulkError, match="2 of 4 writes failed") as failure:
        store.put_many({"a": "1", "": "2", "k" * 5000: "3", "d": "4"}, ttl=600)
    codes = {key: (error.code, error.outcome) for key, error in failure.value.failures.items()}
    assert codes == {"": ("empty_key", "not_applied"), "k" * 5000: ("request_too_large", "not_applied")}
    assert (failure.value.outcome, [item.key for item in store.list() if item.lease]) == ("unknown", ["a", "d"])
    with store.lock("locks/a") as lock:
        store.put_many({"e": "5"}, fence=lock)
    with pytest.raises(BulkError) as failure:
        store.delete_many(["a", "e"], fence=lock)
    assert (failure.value.outcome, type(failure.value.failures["e"])) == ("not_applied", Lost)


def test_bad_arguments_are_rejected_before_anything_is_sent(store, requests):
    for call in (
        partial(store.put_many, {"a": "1", "b": 2}),
        partial(store.put_many, [("a", "1")]),
        partial(store.put_many, {"a": "1"}, fence=store.lock("not entered")),
        partial(store.delete_many, "abc"),
        partial(store.get_many, ["a", None]),
        partial(store.increment, "a", "1"),
    ):
        with pytest.raises(TypeError):
            call()
    with pytest.raises(TypeError, match="pass its attribute `key`"):
        store.delete_many([KeyInfo("a", 1, 1)])
    with pytest.raises(ValueError, match="64-bit"):
        store.increment("a", 2**63)
    assert requests == []


async def test_a_listing_of_keys_has_no_values(store, client):
    revision = store.put_many({"a": "1", BINARY_KEY: ""})
    for keys in (store.list(keys_only=True), await client.list(keys_only=True)):
        assert (keys, keys.revision) == ([KeyInfo("a", revision - 1, 1), KeyInfo(BINARY_KEY, revision, 1)], revision)
        assert not hasattr(keys[0], "value")


@pytest.mark.slow
def test_bulk_calls_work_on_a_member_of_release_0_7(tmp_path):
    with shared_cluster(tmp_path, "m1", python=python(V0_7_0, tmp_path / "released")) as one, Client(one.urls) as store:
        store.put_many({"a": "1", "b": "2"}, ttl=600)
        assert [item and item.text for item in store.get_many(["b", "c", "a"])] == ["2", None, "1"]
        with pytest.raises(Error, match="upgrade the cluster"):
            store.increment("a")
        assert store.delete_many(["a", "b", "c"]) == 2


# -- contending transactions


async def test_contending_tasks_take_turns(client):
    @client.transaction
    async def count(t, number):
        runs.append(number)
        t[f"a/{number}"] = await t.get(f"a/{number}", "new")
        t["visits"] = int(await t.get("visits", "0")) + 1

    runs = []
    await asyncio.gather(*(count(number) for number in range(128)))
    assert ((await client.get("visits")).text, client._lanes().turns.lines) == ("128", {})
    assert len(runs) <= 400


def test_contending_threads_take_turns(store):
    @store.transaction
    def count(t, number):
        t["visits"] = int(t.get("visits", "0")) + 1
        runs.append(number)
        if runs.count(number) == 1:
            together.wait(60)

    runs, together = [], threading.Barrier(32)
    with ThreadPoolExecutor(32) as pool:
        list(pool.map(count, range(32)))
    assert store.get("visits").text == "32"
    assert len(runs) <= 100


async def hold_turn(client, key):
    """Starts a transaction that loses once, and then never ends. It also reads the key `setting`."""
    has_turn = asyncio.Event()

    @client.transaction
    async def stall(t):
        await t.get("setting")
        if await t.get(key):
            has_turn.set()
            await asyncio.Future()
        t[key] = await client.put(key, "0")

    holder = asyncio.create_task(stall())
    await has_turn.wait()
    return holder


async def add_one(t, key):
    await t.get("setting")
    t[key] = int(await t.get(key, "0")) + 1


async def test_a_turn_delays_only_its_own_keys_and_ends_with_a_cancellation(client, monkeypatch):
    monkeypatch.setattr(turns, "TURN_SECONDS", 3600)
    holder, count = await hold_turn(client, "a"), client.transaction(add_one)
    canceled, waiting = asyncio.create_task(count("a")), asyncio.create_task(count("a"))
    await asyncio.gather(count("b"), count("b"), count("b"))
    assert not waiting.done()
    canceled.cancel()
    holder.cancel()
    await waiting
    assert ((await client.get("a")).text, client._lanes().turns.lines) == ("1", {})


def test_a_nested_transaction_outlasts_the_turn_of_its_caller(store, monkeypatch):
    @store.transaction
    def inner(t):
        t["a"] = int(t.get("a", "0")) + 1

    @store.transaction
    def outer(t):
        if (value := int(t.get("a", "0"))) < 3:
            inner()
        t["a"] = value + 10

    monkeypatch.setattr(turns, "TURN_SECONDS", 0.05)
    outer()
    assert store.get("a").text == "13"


# -- the guide


def test_the_fastapi_service_of_the_guide_works(local, store, monkeypatch):
    section = manual.sections(manual.CURRENT.page("use/python.md"))["Keep sessions and counters in FastAPI"]
    monkeypatch.setenv("OARLOCK_ENDPOINTS", local.url)
    exec(compile(*manual.code_blocks(section, "python"), "app.py", "exec", dont_inherit=True), module := {})
    for user in ("ann", "bob"):  # An application's tests start it repeatedly.
        with TestClient(module["app"]) as browser:
            assert browser.get("/me").status_code == 401
            browser.post("/login", params={"user": user}).raise_for_status()
            assert browser.get("/me").json() == {"user": user, "visits": 1}
            store.increment(f"requests/{user}", 98)
            assert [browser.get("/me").status_code for _ in range(2)] == [200, 429]
