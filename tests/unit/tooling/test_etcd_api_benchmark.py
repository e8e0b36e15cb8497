"""The comparison through etcd's API must use the faster etcd, and must not hide failed requests or missed targets."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from benchmarks.etcd_api.clients import CpuTime, Sample, parse_benchmark, parse_check, parse_load
from benchmarks.etcd_api.results import Result, section, tables, targets
from benchmarks.harness.load_generators import LoadFailed

SERVERS = ["Oarlock", "etcd 3.4", "etcd 3.6"]
BENCHMARK = "Summary:\n  Requests/sec:\t5120.5\n\nLatency distribution:\n  99% in 0.025 secs.\n  99.9% in 0.5 secs.\n"
CHECK = "PASS: Throughput is 998 writes/s\nPASS: Slowest request took 0.125000s\nPASS: Stddev is 0.002000s\nPASS\n"


def cells(name: str, result: Result) -> list[str]:
    """Returns the cells of a row after its title."""
    return [cell.strip() for cell in tables({name: result}, SERVERS).splitlines()[-1].split("|")[2:-1]]


def one_round(*values: float, cpu: tuple[float, ...] = (1e-4, 4e-4, 2.5e-4)) -> Result:
    samples = ([Sample(value, cpu=CpuTime(used, used / 2))] for value, used in zip(values, cpu, strict=True))
    return Result(dict(zip(SERVERS, samples, strict=True)))


def test_output_of_the_clients_is_parsed() -> None:
    assert parse_benchmark(BENCHMARK) == Sample(5120.5, 25)
    assert parse_load("900.5 12.250 70\n") == Sample(900.5, 12.25, operations=70)
    assert parse_check(CHECK) == Sample(998, 125, passed=True, operations=59_880)
    slow = "PASS: Throughput is 998 writes/s\nSlowest request took too long: 0.750000s\nPASS: Stddev is 0.01s\nFAIL\n"
    assert parse_check(slow) == Sample(998, 750, passed=False, operations=59_880)


@pytest.mark.parametrize(
    ("parse", "output"),
    [
        (parse_benchmark, f"{BENCHMARK}\nError distribution:\n  [1]\tetcdserver: too many requests\n"),
        (parse_load, '{"level":"warn","msg":"retrying of unary invoker failed"}\n900.5 12.250 70\n'),
        (parse_check, f"FAIL: Cleanup failed during key deletion: ERROR(context deadline exceeded)\n{CHECK}"),
    ],
)
def test_one_failed_request_fails_the_load(parse: Callable[[str], Sample], output: str) -> None:
    with pytest.raises(LoadFailed):
        parse(output)


def test_rate_and_cpu_time_are_each_compared_with_the_better_etcd() -> None:
    figures = ["280/s (CPU 100 µs)", "200/s (CPU 400 µs)", "100/s (CPU 250 µs)"]
    assert cells("put", one_round(280, 200, 100)) == [*figures, "1", "1.40x", "0.40x", "50 µs"]


def test_duration_is_compared_with_the_shortest_duration_of_etcd() -> None:
    assert cells("silent", one_round(0.4, 2, 1, cpu=(0, 0, 0)))[-3:] == ["0.40x", "", ""]


def test_idle_cluster_is_compared_only_by_cpu_time() -> None:
    assert cells("idle", one_round(3, 3, 3, cpu=(0.03, 0.01, 0.02)))[2:6] == ["CPU 20.0 ms/s", "1", "", "3.00x"]


def test_targets_apply_to_the_newest_etcd() -> None:
    assert targets({"put": one_round(280, 200, 100, cpu=(3, 10, 4))}, SERVERS).splitlines()[2:] == [
        "| put | 1.40x | 2.80x | ≥ 1.70x | Yes |",
        "| put: CPU time | 0.30x | 0.75x | ≤ 0.50x | **No** |",
    ]


def test_another_commit_has_its_own_ratio_and_is_never_the_baseline() -> None:
    result = one_round(280, 200, 100)
    result.samples["Oarlock 1234abcd"] = [Sample(560)]
    assert "1.40x" in cells("put", result)
    assert "| 2.80x | 0.50x | ≥ 1.70x | Yes |" in targets({"put": result}, [*SERVERS, "Oarlock 1234abcd"])


def test_row_that_failed_during_a_round_has_no_ratio() -> None:
    result = one_round(280, 200, 100)
    result.samples["Oarlock"] *= 2
    result.failed = True
    assert cells("put", result)[-3:-1] == ["The run failed", ""]
    assert targets({"put": result}, SERVERS) == ""


def test_failed_check_is_shown() -> None:
    result = Result({"Oarlock": [Sample(998, 750, passed=False, cpu=CpuTime(1e-3))]})
    assert "Passed 0 of 1: 998/s (slowest 750.0 ms, CPU 1,000 µs)" in cells("check", result)


def test_page_shows_the_cost_of_the_emulation_but_no_target() -> None:
    text = section("facts", {"production": Result({"Oarlock": [Sample(9, cpu=CpuTime(1, 1, 7e-5))]})}, SERVERS)
    assert "| Compare-and-put, 64 clients | 70 µs |  |  |" in text
    assert "Target" not in text


def test_page_names_rows_that_are_missing_or_from_a_separate_run() -> None:
    text = section("facts", {"put-1": Result(separate=True)}, SERVERS)
    assert '"`put`, 1 client" was measured in a separate run.' in text
    assert '"`put`, 64 clients on 8 connections" was not measured.' in text
