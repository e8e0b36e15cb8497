"""Tests the hub for live queries on a real member in the test's process."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest
import pytest_asyncio
from tests.support.board_machine import Board
from tests.support.in_process_member import install, running_member, until
from tests.support.live_board import LiveBoard, Recorder, live_board
from tests.unit.service.support import use_short_steps

from oarlock import Rejected
from oarlock.api.machine.query_stream import stream_type
from oarlock.runtime.errors import RequestError
from oarlock.runtime.settings import Tuning
from oarlock.service.auth import CLUSTER
from oarlock.service.live import evaluator, hub
from oarlock.typed import TypedMachine
from oarlock.typed.rows.changed_keys import MAX_KEYS


@pytest_asyncio.fixture
async def board(tmp_path: Path) -> AsyncIterator[LiveBoard]:
    async with live_board(tmp_path / "member") as running:
        yield running


async def test_unrelated_points_and_ranges_are_not_evaluated(board: LiveBoard) -> None:
    points = [board.watch("points", player=10 * n) for n in range(500)]
    ranges = [board.watch("between", start=10 * n + 1, stop=10 * n + 5) for n in range(500)]
    await board.settled()
    assert board.metrics.live_query_evaluations == 1000
    for player in (5, 9, 2507, 6000):
        await board.do("set", player=player, points=1)
    await board.settled()
    assert board.metrics.live_query_evaluations == 1000
    await board.do("fill", start=70, stop=72, points=3)
    await board.settled()
    assert board.metrics.live_query_evaluations == 1002
    assert (points[7].values, ranges[7].values) == ([None, 3], [[], [{"player": 71, "points": 3}]])


async def test_equal_subscriptions_share_one_evaluation_and_one_result(board: LiveBoard) -> None:
    first = board.watch("between", start=1, stop=5)
    await board.settled()
    await board.do("set", player=9, points=1)
    second = board.watch("between", stop=5, start=1)
    await board.settled()
    assert (board.metrics.live_query_evaluations, second.results[0].revision) == (1, board.node.revision)
    await board.do("set", player=2, points=1)
    await board.settled()
    assert board.metrics.live_query_evaluations == 2
    assert first.results[1] is second.results[1]
    for recorder in (first, second, second):
        board.hub.close(recorder.subscription)
    assert (board.metrics.live_queries, board.metrics.live_queries_distinct, board.node.on_applied) == (0, 0, [])
    assert (board.node.machine.runtime.on_changes, board.hub._evaluator._total_bytes) == ([], 0)


async def test_new_subscriber_does_not_receive_an_outdated_shared_result(board: LiveBoard) -> None:
    first = board.watch("points", player=1)
    await board.settled()
    first.subscription.query.throttled_until = board.node.loop.time() + 3600
    await board.do("set", player=1, points=5)
    board.watch("players")  # This evaluation comes first, so the shared result stays outdated for a moment.
    second = board.watch("points", player=1)
    await board.settled()
    assert (first.values, second.values) == ([None, 5], [5])


async def test_unchanged_result_is_not_sent_and_progress_advances(board: LiveBoard) -> None:
    await board.do("set", player=1, points=1)
    count = board.watch("players", heartbeat=0.01)
    await board.settled()
    await board.do("set", player=1, points=2)
    await until(board.node, lambda: board.node.revision in count.progress)
    assert (count.values, board.metrics.live_query_evaluations) == ([1], 2)


async def test_slow_subscriber_skips_to_the_latest_result(board: LiveBoard) -> None:
    slow = board.watch("points", player=1)
    await board.settled()
    for history in ((1, 2, 3), (4, 3)):
        slow.paused = True
        for points in history:
            await board.do("set", player=1, points=points)
            await board.settled()
        slow.resume()
        await board.settled()
    assert slow.values == [None, 3]


async def test_subscriber_that_reads_nothing_is_cut_off(board: LiveBoard, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hub, "SLOW_SECONDS", 0.0)
    slow = board.watch("points", player=1, heartbeat=0.01)
    await board.settled()
    slow.paused = True
    await until(board.node, lambda: slow.error)
    assert (slow.error.code, board.metrics.live_queries_cut_off, board.metrics.live_queries) == ("too_slow", 1, 0)


async def test_query_that_reads_the_time_is_evaluated_periodically(
    board: LiveBoard, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(evaluator, "TIMED_SECONDS", 0.01)
    clock = board.watch("now")
    await until(board.node, lambda: len(clock.results) >= 3)
    assert clock.values == sorted(set(clock.values))


async def test_query_that_reads_the_command_number_follows_every_command(board: LiveBoard) -> None:
    number, dice = board.watch("commands"), board.watch("dice")
    await board.settled()
    await board.do("set", player=1, points=None)  # This changes no row.
    await board.settled()
    assert number.values[1:] == [await board.query("commands")]
    assert len(set(dice.values)) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("stop", "match_seconds"), [(2 * MAX_KEYS, 60), (100, -1)])
async def test_large_change_reaches_only_the_queries_of_its_tables(
    board: LiveBoard, monkeypatch: pytest.MonkeyPatch, stop: int, match_seconds: float
) -> None:
    monkeypatch.setattr(evaluator, "MATCH_SECONDS", match_seconds)
    last, other = board.watch("points", player=stop - 1), board.watch("text", name="a")
    await board.settled()
    await board.do("fill", start=0, stop=stop, points=7)
    await board.settled()
    assert (last.values, other.values, board.metrics.live_query_evaluations) == ([None, 7], [""], 3)


async def test_subscriber_that_arrives_during_a_transaction_receives_its_changes(board: LiveBoard) -> None:
    applier, arrived = board.node.driver.state.applier, []
    begin = applier.environment.begin

    def begin_and_subscribe(entries, share):
        job = begin(entries, share=share)
        if not arrived:
            arrived.append(board.watch("points", player=1))
            query = arrived[0].subscription.query
            board.hub._evaluator.start(query, "", partial(board.hub._on_evaluated, query))
            board.node.queries._step()
        return job

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(applier.environment, "begin", begin_and_subscribe)
        await board.do("set", player=1, points=4)
    await board.settled()
    assert arrived[0].values in ([None, 4], [4])  # After a slow evaluation, the hub pauses, and skips a result.


async def test_every_query_is_evaluated_after_a_snapshot_is_installed(board: LiveBoard, tmp_path: Path) -> None:
    board.watch("points", player=1)
    await board.settled()
    install(board.node, tmp_path / "copy")
    board.hub._on_applied()
    await board.settled()
    assert board.metrics.live_query_evaluations == 2


async def test_every_query_is_evaluated_after_a_version_is_activated(tmp_path: Path) -> None:
    machine = TypedMachine(Board)
    async with running_member(tmp_path, bootstrap=False, machine=machine) as member:
        board, changes = LiveBoard(member, machine), []
        machine.runtime.on_changes.append(changes.append)
        await member.node.bootstrap("test", "test", 1)
        await until(member.node, lambda: member.node.ready and member.node.environment.class_version)
        (activation, *_) = [changed for changed in changes if changed.everything]
        board.watch("points", player=1)
        await board.settled()
        before = board.metrics.live_query_evaluations
        machine.runtime.on_changes[-1](activation)
        await board.do("note", name="unrelated", text="")
        await board.settled()
        assert board.metrics.live_query_evaluations == before + 1


@pytest.mark.slow
async def test_callers_take_turns_with_their_evaluations(board: LiveBoard) -> None:
    use_short_steps(board.node)
    recorders, other = [board.watch("points", player=n) for n in range(40)], Recorder()
    board.hub.subscribe(CLUSTER, Board._queries["points"], {"player": 99}, other, caller_name="other")
    while not other.values:  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert board.metrics.live_query_evaluations < 10
    await board.settled()
    assert all(recorder.values == [None] for recorder in recorders)


async def test_expensive_query_rests_without_delaying_others(board: LiveBoard, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(evaluator, "EXPENSIVE_SECONDS", 0.0)
        patch.setattr(evaluator, "REST_FACTOR", 1e12)
        expensive = board.watch("players", heartbeat=0.01)
        await board.settled()
    cheap, before = board.watch("points", player=1), board.node.revision
    await board.do("set", player=1, points=1)
    expensive.progress.clear()
    await until(board.node, lambda: cheap.values[-1:] == [1] and expensive.progress)
    assert (expensive.values, expensive.progress[-1]) == ([0], before)
    expensive.subscription.query.throttled_until = 0
    await until(board.node, lambda: expensive.values == [0, 1])


async def test_query_that_raises_ends_only_its_own_subscriptions(board: LiveBoard) -> None:
    await board.do("fill", start=1, stop=3, points=2)
    rejected, failed, other = board.watch("inverse", player=1), board.watch("inverse", player=2), board.watch("players")
    await board.settled()
    await board.do("set", player=1, points=None)
    await board.do("set", player=2, points=0)
    await board.settled()
    assert isinstance(rejected.error, Rejected)
    assert (failed.values, failed.error.code, type(failed.error.__cause__)) == (
        [0.5],
        "machine_error",
        ZeroDivisionError,
    )
    assert (other.values, other.error, board.metrics.live_queries) == ([2, 1], None, 1)


async def test_limits_reject_only_the_query_that_exceeds_them(
    board: LiveBoard, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hub, "MAX_SUBSCRIPTIONS", 3)
    monkeypatch.setattr(evaluator, "MAX_RESULT_BYTES", 1000)
    monkeypatch.setattr(board.hub._evaluator, "_max_bytes", 1500)
    a, b, c = (board.watch("text", name=name) for name in "abc")
    with pytest.raises(RequestError, match="limit of 3 live queries"):
        board.watch("players")
    for name, size in (("a", 900), ("b", 900), ("c", 1001)):
        await board.do("note", name=name, text="x", times=size)
        await board.settled()
    assert (a.error, b.error.code, c.error.code) == (None, "overloaded", "result_too_large")
    with pytest.raises(RequestError, match="arguments and results"):
        board.watch("text", name="x" * 1000)


async def test_queries_beyond_the_memory_for_reads_miss_no_change(
    board: LiveBoard, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(board.hub._evaluator, "_max_span_bytes", 10_000)
    sums = [board.watch("total", players=list(range(start, start + 20, 2))) for start in (0, 100)]
    await board.settled()
    assert [len(recorder.subscription.query.spans) for recorder in sums] == [10, 1]
    for player in (0, 18, 100, 101, 118):
        await board.do("set", player=player, points=1)
        await board.settled()
    assert [recorder.values for recorder in sums] == [[0, 1, 2]] * 2
    for recorder in sums:
        board.hub.close(recorder.subscription)
    assert board.hub._evaluator._span_bytes == 0


async def test_stalled_subscribers_hold_a_limited_size_of_outdated_results(
    board: LiveBoard, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each pair of subscribers stalls with a different result. Two of the outdated results fit."""
    settings = board.node.settings
    monkeypatch.setattr(board.node, "settings", replace(settings, tuning=Tuning(live_query_bytes=2500)))
    reading, pairs = board.watch("text", name="a"), []
    for letter in "abcde":
        await board.do("note", name="a", text=letter, times=1000)
        pairs.append([board.watch("text", name="a") for _ in range(2)])
        await board.settled()
        for recorder in pairs[-1]:
            recorder.paused = True
    await until(board.node, lambda: pairs[0][0].error and pairs[0][1].error)
    assert [recorder.error and recorder.error.code for pair in pairs for recorder in pair] == ["too_slow"] * 2 + [
        None
    ] * 8
    assert (pairs[0][0].subscription.sent, reading.error, reading.values[-1]) == (None, None, "e" * 1000)


async def test_member_without_a_leader_ends_its_live_queries(board: LiveBoard, monkeypatch: pytest.MonkeyPatch) -> None:
    recorder = board.watch("players")
    with monkeypatch.context() as patch:
        patch.setattr(hub, "NO_LEADER_SECONDS", 0.0)
        patch.setattr(type(board.node), "leader", "")
        await until(board.node, lambda: recorder.error)
    assert recorder.error.code == "no_leader"


async def test_stopping_member_ends_its_live_queries(board: LiveBoard) -> None:
    recorder = board.watch("players")
    await board.settled()
    await board.node.stop()
    await until(board.node, lambda: recorder.error)
    assert recorder.error.code == "stopping"


async def test_error_before_the_first_result_is_an_ordinary_response(board: LiveBoard) -> None:
    client, live = board.member.client, {"accept": "text/event-stream"}
    paths = ("inverse?player=1", "points?player=x", "points?player=1")
    responses = [await client.get(f"/v1/queries/{path}", headers=live) for path in paths]
    assert [(one.status_code, one.json()["code"]) for one in responses] == [
        (409, "unknown_player"),
        (400, "invalid_argument"),
        (501, "no_streams"),
    ]
    assert "oarlock_live_queries 0.0" in (await board.member.ops.get("/metrics")).text
    described = (await client.get("/openapi.json")).json()["paths"]["/v1/queries/points"]["post"]
    assert "text/event-stream" in described["responses"]["200"]["content"]


@pytest.mark.parametrize(
    ("accept", "expected"),
    [
        (b"*/*", None),
        (b"application/json", None),
        (b"application/json, text/event-stream", None),
        (b"text/event-stream;q=0", None),
        (b"text/event-stream;q=x", None),
        (b"Text/Event-Stream, */*", b"text/event-stream"),
        (b"application/json; q=0.5, application/x-ndjson", b"application/x-ndjson"),
        (b"application/x-ndjson;q=0.1, text/event-stream", b"text/event-stream"),
    ],
)
def test_stream_must_be_requested_explicitly(accept: bytes, expected: bytes | None) -> None:
    assert stream_type({"headers": [(b"accept", accept)]}) == expected
