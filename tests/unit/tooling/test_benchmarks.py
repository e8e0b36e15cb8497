"""What the benchmarks make of their figures: a missed target is told, and what is missing is compared with nothing."""

from __future__ import annotations

import asyncio

import pytest
from benchmarks import coordination, http_api
from benchmarks.harness.load_generators import Figure, LoadFailed, parse_wrk
from benchmarks.harness.scale import Scale
from benchmarks.machines import live_queries
from benchmarks.machines.counter_process import Increments
from benchmarks.report import page
from benchmarks.report.table import Report, at_least, at_most, compare, format_rate, paired, table

WRK = """  Thread Stats   Avg      Stdev     Max   +/- Stdev
  Latency Distribution
     50%  812.00us
     75%    2.10ms
     99%    1.20s
Requests/sec:   4908.25
"""


def test_wrk_output_is_parsed() -> None:
    assert parse_wrk(WRK) == Figure(4908.25, 0.812, 1200)
    with pytest.raises(LoadFailed):
        parse_wrk("unable to connect")
    with pytest.raises(LoadFailed):
        parse_wrk(WRK.replace("4908.25", "0.00"))


def test_ratios_are_computed_within_each_round() -> None:
    """The machine slows down between the two loads of the second round: the medians would say 4x."""
    row = paired("puts", [200, 200, 100], [100, 50, 50], format_rate, at_least(2.5), baseline="etcd")
    assert (row.ours, row.theirs, row.found, row.holds) == ("200/s", "50/s", "2.00x (2.00 to 3.00)", False)


def test_missed_target_is_reported() -> None:
    targets = (at_least(1.5), at_least(2), at_most(1), None)
    rows = [compare("puts", 150, 100, format_rate, target, baseline="etcd") for target in targets]
    assert [row.holds for row in rows] == [True, False, False, True]
    assert "| puts | 150/s | 100/s (etcd) | 1.50x | ≥ 2.00x MISSED |" in table([Report(rows)], targets=True)


def test_page_tables_omit_targets() -> None:
    report = Report([compare("puts", 150, 100, format_rate, at_least(2), baseline="etcd")])
    assert page.text("facts", Scale(1, 1, ()), [report]).splitlines()[-3:] == [
        "| Workload | Result | Baseline | Ratio |",
        "|---|---|---|---|",
        "| puts | 150/s | 100/s (etcd) | 1.50x |",
    ]
    missed = coordination.Row("watchers", "memory", "300 MB", "200 MB", holds=False)
    assert coordination.table([missed]).splitlines()[-1] == "| watchers | memory | 300 MB |"


def test_broken_guarantee_fails_the_benchmark_but_a_missed_target_does_not() -> None:
    missed = coordination.Row("watchers", "memory", "300 MB", "200 MB", holds=False)
    broken = coordination.Row("leases", "expired early", "1", "0", holds=False, is_guarantee=True)
    assert coordination.exit_status([missed]) == 0
    assert coordination.exit_status([missed, broken]) == 1


def test_missing_baseline_leaves_the_comparison_empty() -> None:
    row = compare("puts", 150, None, format_rate, at_least(2), baseline="etcd")
    assert "| puts | 150/s |  |  | ≥ 2.00x |" in table([Report([row])], targets=True)


def test_http_rate_is_that_of_three_members_and_five_are_relative_to_it() -> None:
    rate, ratio = http_api.rows(http_api.CONCURRENT[0], {3: [Figure(200, 1, 2)], 5: [Figure(150, 3, 4)]})
    assert (rate.ours, ratio.found) == ("200/s (p99 2.0 ms)", "0.75x")


STREAM = b"HTTP/1.1 200 OK\r\ncontent-type: application/x-ndjson\r\n"
CHUNKED = STREAM + b"transfer-encoding: chunked\r\n\r\n"
RESULT = b'{"result":"a","revision":1}\n'


def chunk(data: bytes) -> bytes:
    return b"%x\r\n%s\r\n" % (len(data), data)


def received(response: bytes) -> asyncio.StreamReader:
    reader = asyncio.StreamReader()
    reader.feed_data(response)
    reader.feed_eof()
    return reader


@pytest.mark.parametrize("response", [STREAM + b"\r\n" + RESULT, CHUNKED + chunk(RESULT[:5]) + chunk(RESULT[5:])])
async def test_live_query_that_ends_after_its_first_result_fails_the_benchmark(response: bytes) -> None:
    streams = [live_queries.results(received(response))]
    await live_queries.expect(streams, "a")
    with pytest.raises(LoadFailed, match="closed a live query"):
        await live_queries.expect(streams, "b")


@pytest.mark.parametrize(
    ("response", "message"),
    [
        (b"HTTP/1.1 200 OK\r\ncontent-type: application/json\r\n\r\n" + RESULT, "not an NDJSON stream"),
        (CHUNKED + chunk(b'{"code":"too_slow"}\n'), "instead of a result"),
        (CHUNKED + chunk(RESULT), "'a' instead of 'b'"),
    ],
)
async def test_wrong_response_to_a_live_query_fails_the_benchmark(response: bytes, message: str) -> None:
    with pytest.raises(LoadFailed, match=message):
        await live_queries.expect([live_queries.results(received(response))], "b")


def test_counter_that_loses_an_increment_fails_the_benchmark() -> None:
    increments = Increments(1)
    for total in (6, 5, 7):
        increments.add(total, 0)
    assert increments.figure()[0] > 0
    increments.add(7, 0)
    with pytest.raises(ValueError, match="consecutive"):
        increments.figure()
