"""The comparison through etcd's API must use the faster etcd, and must not hide failed requests or missed targets."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from benchmarks.etcd_api.clients import Sample, parse_benchmark, parse_check, parse_load
from benchmarks.etcd_api.results import Result, section, table
from benchmarks.harness.load_generators import LoadFailed

SERVERS = ["Oarlock", "etcd 3.4", "etcd 3.6"]
BENCHMARK = "Summary:\n  Requests/sec:\t5120.5\n\nLatency distribution:\n  99% in 0.025 secs.\n  99.9% in 0.5 secs.\n"
CHECK = "PASS: Throughput is 998 writes/s\nPASS: Slowest request took 0.125000s\nPASS: Stddev is 0.002000s\nPASS\n"


def cells(name: str, result: Result) -> list[str]:
    """Returns the cells of a row after its title."""
    return [cell.strip() for cell in table({name: result}, SERVERS, targets=True).splitlines()[-1].split("|")[2:-1]]


def one_round(*values: float) -> Result:
    return Result({server: [Sample(value)] for server, value in zip(SERVERS, values, strict=True)})


def test_output_of_the_clients_is_parsed() -> None:
    assert parse_benchmark(BENCHMARK) == Sample(5120.5, 25)
    assert parse_load("900.5 12.250\n") == Sample(900.5, 12.25)
    assert parse_check(CHECK) == Sample(998, 125, passed=True)
    slow = "PASS: Throughput is 998 writes/s\nSlowest request took too long: 0.750000s\nPASS: Stddev is 0.01s\nFAIL\n"
    assert parse_check(slow) == Sample(998, 750, passed=False)


@pytest.mark.parametrize(
    ("parse", "output"),
    [
        (parse_benchmark, f"{BENCHMARK}\nError distribution:\n  [1]\tetcdserver: too many requests\n"),
        (parse_load, '{"level":"warn","msg":"retrying of unary invoker failed"}\n900.5 12.250\n'),
        (parse_check, f"FAIL: Cleanup failed during key deletion: ERROR(context deadline exceeded)\n{CHECK}"),
    ],
)
def test_one_failed_request_fails_the_load(parse: Callable[[str], Sample], output: str) -> None:
    with pytest.raises(LoadFailed):
        parse(output)


def test_rate_is_compared_with_the_highest_rate_of_etcd() -> None:
    assert cells("put", one_round(280, 200, 100)) == ["280/s", "200/s", "100/s", "1", "1.40x", "≥ 1.50x", "**No**"]
    assert cells("put", one_round(300, 100, 200))[-3:] == ["1.50x", "≥ 1.50x", "Yes"]


def test_duration_is_compared_with_the_shortest_duration_of_etcd() -> None:
    assert cells("failover", one_round(0.4, 2, 1))[-3:] == ["0.40x", "≤ 0.30x", "**No**"]


def test_check_meets_its_target_only_if_oarlock_passes() -> None:
    result = Result({"Oarlock": [Sample(998, 750, passed=False)], "etcd 3.6": [Sample(999, 20)]})
    assert cells("check", result)[-2:] == ["Passes", "**No**"]
    assert "Passed 0 of 1: 998/s (slowest 750.0 ms)" in cells("check", result)


def test_page_shows_the_ratio_but_not_the_target() -> None:
    text = section("facts", {"put": one_round(280, 200, 100)}, SERVERS)
    assert "| 280/s | 200/s | 100/s | 1 | 1.40x |\n" in text
    assert "Target" not in text


def test_page_names_rows_that_are_missing_or_from_a_separate_run() -> None:
    text = section("facts", {"put-1": Result(separate=True)}, SERVERS)
    assert '"`put`, 1 client" was measured in a separate run.' in text
    assert '"`put`, 64 clients on 8 connections" was not measured.' in text
