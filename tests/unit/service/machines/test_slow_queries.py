"""Tests slow queries on a real member in the test's process."""

import asyncio
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
import pytest_asyncio
from structlog.testing import capture_logs
from tests.support import slow_queries
from tests.support.endless_code import ENDLESS
from tests.support.in_process_member import install, running_member
from tests.support.live_board import LiveBoard, Recorder
from tests.support.slow_queries import Control, Reports
from tests.support.waiting import async_wait_until

from oarlock.runtime.custom.queries.jobs import Group, Outcome, QueryJob
from oarlock.runtime.custom.queries.threads import QueryInterrupted
from oarlock.runtime.custom.queries.waiting import MAX_GROUP_THREADS, MAX_THREADS, WaitingJobs, may_start
from oarlock.service.auth import ANONYMOUS
from oarlock.typed import TypedMachine


class Bench(LiveBoard):
    control: Control

    def send(self, query: str, /, **arguments: Any) -> asyncio.Task[httpx.Response]:
        return asyncio.create_task(self.member.client.post(f"/v1/queries/{query}", json=arguments))

    def watch_gated(self) -> Recorder:
        recorder = Recorder()
        recorder.subscription = self.hub.subscribe(ANONYMOUS, Reports._queries["gated"], {}, recorder)
        return recorder

    async def started(self, count: int = 1) -> None:
        await async_wait_until(lambda: len(self.control.started) == count)

    async def ended(self) -> None:
        await async_wait_until(lambda: not any(thread.is_alive() for thread in self.control.started))

    def expire(self) -> None:
        for slow in self.node.queries._slow.values():
            slow.seconds = self.node.queries.timeout_seconds


@pytest_asyncio.fixture
async def bench(tmp_path: Path) -> AsyncIterator[Bench]:
    machine = TypedMachine(Reports)
    async with running_member(tmp_path / "member", machine=machine) as member:
        made = Bench(member, machine)
        made.control = slow_queries.control = Control()
        member.node.queries.timeout_seconds = 600
        await made.do("put", value=1)
        yield made
        made.control.gate.set()


async def test_slow_query_sees_one_state_while_commands_and_queries_complete(bench: Bench) -> None:
    revision, slow = bench.node.revision, bench.send("gated")
    await bench.started()
    for value in range(2, 6):
        await bench.do("put", value=value)
        assert await bench.query("get") == value
    bench.control.gate.set()
    assert (await slow).json() == {"result": [1, 1], "revision": revision}


async def test_slow_query_does_not_hold_back_the_rest_of_its_batch(bench: Bench) -> None:
    outcomes: list[Outcome] = []
    bench.node.scheduler.occupy()
    for work in (lambda _: "before", lambda _: bench.control.gate.wait(), lambda _: "after"):
        bench.node.queries.submit(QueryJob(Group("ann", "any"), id, work, outcomes.append))
    await async_wait_until(lambda: len(outcomes) == 2)
    bench.control.gate.set()
    await async_wait_until(lambda: len(outcomes) == 3)
    assert ({outcomes[0].value, outcomes[1].value}, outcomes[2].value) == ({"before", "after"}, True)


async def test_transaction_of_a_blocked_query_is_closed_at_the_limit(bench: Bench) -> None:
    slow = bench.send("gated")
    await bench.started()
    (batch,) = bench.node.queries._slow
    with capture_logs() as events:
        bench.expire()
        problem = (await slow).json()
    assert (problem["status"], problem["code"], problem["retryable"]) == (500, "query_timeout", False)
    assert (batch.reader.closed, bench.control.started[0].is_alive(), bench.metrics.query_timeouts) == (True, True, 1)
    (event,) = [event for event in events if event["event"] == "query_timeout"]
    assert (event["query"], "in gated" in event["stack"]) == ("gated", True)


@pytest.mark.slow
@pytest.mark.parametrize("kinds", [("loop", "recursion", "generator"), ("reads", "sleep")])
async def test_endless_queries_are_paused_and_then_interrupted(bench: Bench, kinds: tuple[str, ...]) -> None:
    requests = []
    for kind in kinds:
        requests.append(bench.send("endless", kind=kind))
        await bench.started(len(requests))
        await async_wait_until(lambda kind=kind: kind == "sleep" or bench.control.started[-1].is_paused, interval=0.001)
    await bench.do("put", value=2)
    assert await bench.query("get") == 2
    bench.expire()
    assert {response.json()["code"] for response in await asyncio.gather(*requests)} == {"query_timeout"}
    await bench.ended()
    assert not bench.control.lock.locked()


@pytest.mark.parametrize("name", ENDLESS)
async def test_aborted_query_ends_and_cleans_up(bench: Bench, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr("oarlock.runtime.custom.queries.abort_points.GRACE_SECONDS", 0.05)

    def work(_: object) -> None:
        bench.control.started.append(threading.current_thread())
        ENDLESS[name](bench.control.lock)

    outcomes: list[Outcome] = []
    bench.node.queries.submit(QueryJob(Group("ann", name), id, work, outcomes.append))
    await bench.started()
    (batch,) = bench.node.queries._slow
    bench.expire()
    await bench.ended()
    assert (outcomes[0].error.code, type(batch.outcomes[0].error)) == ("query_timeout", QueryInterrupted)
    assert not bench.control.lock.locked()


@pytest.mark.parametrize("times_out", [False, True])
async def test_repeats_share_the_timeout_or_one_new_evaluation(bench: Bench, times_out: bool) -> None:
    requests = [bench.send("gated")]
    await bench.started()
    await bench.do("put", value=2)
    requests += [bench.send("gated") for _ in range(3)]
    (slow,) = bench.node.queries._slow.values()
    await async_wait_until(lambda: len(slow.repeats) == 3)
    (bench.expire if times_out else bench.control.gate.set)()
    results = [one.json()["code" if times_out else "result"] for one in await asyncio.gather(*requests)]
    assert results == (["query_timeout"] * 4 if times_out else [[1, 1], [2, 2], [2, 2], [2, 2]])
    assert len(bench.control.started) == (1 if times_out else 2)


async def test_blocked_queries_keep_their_threads_and_leave_the_rest_to_others(bench: Bench) -> None:
    requests = [bench.send("gated", label=label) for label in range(MAX_GROUP_THREADS)]
    await bench.started(MAX_GROUP_THREADS)
    bench.node.queries.timeout_seconds = 0.1
    await asyncio.gather(*requests)
    assert (await bench.send("gated")).json()["code"] == "overloaded"
    bench.node.queries.timeout_seconds = 600
    waiting = bench.send("gated")
    assert (await bench.query("get"), len(bench.control.started)) == (1, MAX_GROUP_THREADS)
    bench.control.gate.set()
    assert (await waiting).json()["result"] == [1, 1]


async def test_query_starts_again_if_a_snapshot_replaces_the_state(bench: Bench, tmp_path: Path) -> None:
    slow = bench.send("gated")
    await bench.started()
    await bench.do("put", value=2)
    install(bench.node, tmp_path / "copy")
    bench.control.gate.set()
    assert (await slow).json().get("result") == [2, 2]


async def test_query_keeps_its_state_during_a_defragmentation(bench: Bench) -> None:
    slow, before = bench.send("gated"), bench.node.environment
    await bench.started()
    defragmentation = asyncio.create_task(bench.node.defragment())
    await async_wait_until(lambda: bench.node.environment is not before)
    await bench.do("put", value=2)
    bench.control.gate.set()
    assert (await slow).json()["result"] == [1, 1]
    await defragmentation


async def test_member_stops_without_waiting_for_queries(bench: Bench) -> None:
    requests = [bench.send("gated"), bench.send("endless", kind="reads")]
    await bench.started(2)
    await bench.node.stop()
    assert {response.json()["code"] for response in await asyncio.gather(*requests)} == {"stopping"}
    bench.control.gate.set()
    bench.control.started.append(bench.node.queries._threads._pacer)
    await bench.ended()


async def test_reading_query_is_interrupted_without_preemption(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.runtime.custom.queries.threads.QueryThread.preempt", lambda _: None)
    slow = bench.send("endless", kind="reads")
    await bench.started()
    bench.expire()
    assert (await slow).json()["code"] == "query_timeout"
    await asyncio.to_thread(bench.control.started[0].join, 20)
    assert not bench.control.started[0].is_alive()


async def test_query_can_be_retried_if_no_thread_can_start(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr("oarlock.runtime.custom.queries.threads.QueryThread.start", refuse)
        assert (await bench.send("get")).json()["code"] == "not_ready"
    assert await bench.query("get") == 1


@pytest.mark.parametrize("is_related", [False, True])
async def test_live_query_notices_a_change_during_its_evaluation(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, is_related: bool
) -> None:
    monkeypatch.setattr("oarlock.service.live.evaluator.REST_FACTOR", 0)
    recorder = bench.watch_gated()
    await bench.started()
    await (bench.do("put", value=2) if is_related else bench.do("note"))
    bench.control.gate.set()
    await bench.settled()
    assert (recorder.values[-1], len(bench.control.started)) == (([2, 2], 2) if is_related else ([1, 1], 1))


@pytest.mark.parametrize("before", [1, -1])
async def test_new_subscriber_does_not_receive_the_outcome_of_an_older_state(bench: Bench, before: int) -> None:
    await bench.do("put", value=before)
    first = bench.watch_gated()
    await bench.started()
    await bench.do("put", value=2)
    second = bench.watch_gated()
    bench.control.gate.set()
    await bench.settled()
    assert (second.values, second.error, first.error is None) == ([[2, 2]], None, before > 0)


async def test_live_query_ends_at_the_limit_or_without_subscribers(bench: Bench) -> None:
    closed = bench.watch_gated()
    await bench.started()
    bench.hub.close(closed.subscription)
    recorder = bench.watch_gated()
    await bench.started(2)
    bench.expire()
    await async_wait_until(lambda: recorder.error)
    assert (recorder.error.code, closed.error, bench.metrics.live_queries_distinct) == ("query_timeout", None, 0)


def test_no_caller_and_no_query_can_take_all_threads() -> None:
    one_caller = [Group("ann", f"query{number}") for number in range(MAX_THREADS // 2)]
    one_query = [Group(number, "report") for number in range(MAX_THREADS // 2)]
    assert [may_start(Group(caller, "get"), one_caller) for caller in ("ann", "bob")] == [False, True]
    assert [may_start(Group("bob", query), one_query) for query in ("report", "get")] == [False, True]
    assert not may_start(Group("bob", "get"), one_caller + one_query)


def test_flood_of_one_caller_delays_another_caller_by_one_batch() -> None:
    waiting = WaitingJobs()
    waiting.record_duration("get", 0.0)
    for group in [Group("ann", "get")] * 1000 + [Group("bob", "get")]:
        waiting.queue_of(group).append(QueryJob(group, id, id, id))
    assert 100 < len(waiting.take_batch([])) < 200
    assert waiting.take_batch([])[0].group.caller == "bob"
