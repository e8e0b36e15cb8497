"""Tests the rates, the order and the limits of the load report, at given times."""

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from oarlock.api.load.report import LoadReport, recent_rows
from oarlock.api.load.response import MAX_SLOW_REQUESTS, load_response
from oarlock.api.load.rows import IDLE, MAX_CALLERS, MAX_PREFIXES, STEP_ROWS, Row, condense
from oarlock.runtime.metrics import Counters
from oarlock.runtime.sharing.load import KEPT_SLOW_REQUESTS, MAX_ROWS, LoadTable
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.long_operations import complete
from oarlock.wire.load_models import DEFAULT_SECONDS, MAX_SECONDS, MIN_SECONDS, LoadResponse, SlowRequestReport


@pytest.fixture
def table() -> LoadTable:
    table = LoadTable(Counters(), lambda: 0)
    table.started_at = 0.0
    return table


def send(table: LoadTable, per_second: int, start: float, end: float) -> None:
    for number in range(round((end - start) * per_second)):
        now = start + number / per_second
        table.record(RequestUsage(), "Put", False, now, now)


def request_rate(table: LoadTable, seconds: int, now: float) -> float:
    return sum(row.per_second.requests for row in recent_rows(table, seconds, now))


def row(caller: str, prefix: str = "a/", **rates: float) -> Row:
    return Row(caller, prefix, replace(IDLE, **rates))


def merged(*rows_of_members: list[Row]) -> LoadResponse:
    reports = [LoadReport(complete(condense(rows)), [], 0, 1) for rows in rows_of_members]
    return complete(load_response({f"m{number}-x": report for number, report in enumerate(reports)}, "m0-x", 0, 5))


@pytest.mark.parametrize("start", [100, 100.5, 101, 101.5])
def test_flood_appears_at_its_rate_within_seconds_and_then_disappears(table: LoadTable, start: float) -> None:
    send(table, 2, 0, start)
    send(table, 200, start, start + 5)
    assert 165 <= request_rate(table, DEFAULT_SECONDS, start + 5) <= 201
    assert request_rate(table, DEFAULT_SECONDS, start + 12) == 0
    assert request_rate(table, MAX_SECONDS, start + 12) == pytest.approx((1000 + 2 * 48) / 60, rel=0.03)


@pytest.mark.parametrize("seconds", [MIN_SECONDS, DEFAULT_SECONDS, MAX_SECONDS])
@pytest.mark.parametrize("uptime", [1.5, 3, 90.1, 91.9])
def test_steady_rate_does_not_depend_on_the_window_or_the_uptime(table: LoadTable, seconds: int, uptime: float) -> None:
    send(table, 50, 0, uptime)
    assert request_rate(table, seconds, uptime) == pytest.approx(50, rel=0.02)


@pytest.mark.parametrize("first_segment", ["sessions/", "/sessions/"])
def test_load_on_many_light_prefixes_is_attributed_to_their_first_segment(table: LoadTable, first_segment: str) -> None:
    keys = [f"{first_segment}{number}/data" for number in range(3 * MAX_ROWS)]
    for key in [*["app/config/a"] * 100, *keys]:
        table.record(RequestUsage(key=key.encode()), "Put", False, 0.5, 0.5)
    first, second, *_ = merged(list(recent_rows(table, 5, 1))).prefixes
    assert (first.prefix, second.prefix) == (first_segment, "app/config/")
    assert first.share > 0.9


def test_table_may_change_while_it_is_read(table: LoadTable) -> None:
    send(table, 1, 0, 4)
    rows = recent_rows(table, 5, 3.5)
    next(rows)
    table.record(RequestUsage(key=b"new/"), "Put", False, 3.6, 3.6)
    send(table, 1, 4, 100)
    assert len(list(rows)) == 1


@pytest.mark.parametrize(
    "flood",
    [
        [row("noisy", requests=3000)],
        [row("noisy", requests=10, request_bytes=10 << 20)],
        [row("noisy", response_bytes=10 << 20)],
        [row("noisy", requests=1, keys=50_000)],
        [row("noisy", f"{number}/", requests=1) for number in range(3000)],
        [Row("noisy", None, IDLE, 100 << 20)],
    ],
    ids=["requests", "values", "events", "scans", "many prefixes", "unread responses"],
)
def test_source_of_a_flood_is_first(flood: list[Row]) -> None:
    quiet = row("quiet", requests=200, keys=400, request_bytes=50_000, response_bytes=50_000)
    assert [each.caller for each in merged([quiet], [quiet, *flood]).callers] == ["noisy", "quiet"]


def test_rows_beyond_the_limits_are_added_to_the_others() -> None:
    rows = [row(f"c{caller}", f"{prefix}/", requests=caller) for caller in range(1, 81) for prefix in range(5)]
    load = merged(rows, rows)
    named = [(each.caller, each.per_second.requests) for each in load.callers if each.caller]
    assert named == [(f"c{caller}", 10 * caller) for caller in range(80, 80 - MAX_CALLERS, -1)]
    assert sum(each.prefix is not None for each in load.prefixes) == MAX_PREFIXES
    for part in (load.members, load.callers, load.prefixes):
        assert sum(each.per_second.requests for each in part) == 10 * sum(range(81))
    assert sum(each.share for each in load.callers) == pytest.approx(1, abs=0.01)


def test_one_step_reads_a_limited_number_of_rows() -> None:
    rows = iter([row("a")] * (STEP_ROWS + 7))
    next(condense(rows))
    assert len(list(rows)) == 7


def test_one_slow_request_is_logged_each_second_and_all_are_counted(table: LoadTable) -> None:
    usage = RequestUsage(queue_seconds=0.1, memory_seconds=0.2, raft_seconds=0.3, client_seconds=0.15)
    with capture_logs() as lines:
        for quarter in range(400):
            table.record(usage, "Range", False, quarter / 4 - 1, quarter / 4)
    assert [line["not_logged"] for line in lines] == [0] + [3] * 99
    parts = [lines[0][f"{part}_ms"] for part in ("total", "queue", "memory", "raft", "client", "work")]
    assert parts == [1000, 100, 200, 300, 150, 250]
    assert len(table.slow_requests) == KEPT_SLOW_REQUESTS
    assert sum(each.per_second.slow for each in recent_rows(table, 10, 100)) == pytest.approx(4)


def test_response_has_the_newest_slow_requests_of_all_members() -> None:
    slow = [SlowRequestReport("m", time_ms, "Put", "c", "", False, *[0] * 9) for time_ms in range(100)]
    reports = {"a-x": LoadReport([], slow[::2], 0, 1), "b-x": LoadReport([], slow[1::2], 0, 1)}
    assert complete(load_response(reports, "a-x", 100, 5)).slow_requests == slow[::-1][:MAX_SLOW_REQUESTS]
