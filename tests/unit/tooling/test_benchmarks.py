"""The benchmarks detect failed requests, wrong results and broken guarantees."""

import asyncio
import re
import subprocess
import sys
from collections.abc import Callable

import pytest
from benchmarks import coordination
from benchmarks.etcd_api.clients import CpuTime, Sample, parse_benchmark, parse_check, parse_load
from benchmarks.etcd_api.loads import sample_of_clients
from benchmarks.etcd_api.results import Result, tables
from benchmarks.harness.load_generators import Figure, LoadFailed, parse_wrk
from benchmarks.kubernetes_load import results as kubernetes
from benchmarks.kubernetes_load.model import Outcome, Plan
from benchmarks.machines import live_queries
from benchmarks.machines.counter_process import Increments
from benchmarks.noisy_clients.results import Noisy, Observation, QuietOutput, Run, breaks_guarantee, summarize
from msgspec.structs import replace
from tests.support import manual

WRK = """  Thread Stats   Avg      Stdev     Max   +/- Stdev
  Latency Distribution
     50%  812.00us
     75%    2.10ms
     99%    1.20s
Requests/sec:   4908.25
"""


def test_every_documented_benchmark_can_be_imported() -> None:
    """CI runs no benchmark, so nothing else would notice that one imports a name that has been removed."""
    root = manual.DOCS.parent
    modules = re.findall(r"^\| `(benchmarks[\w.]*)` \|", (root / "benchmarks/README.md").read_text(), re.MULTILINE)
    assert "benchmarks" in modules
    entries = [f"{name}.__main__" if (root / name.replace(".", "/")).is_dir() else name for name in modules]
    subprocess.run([sys.executable, "-c", f"import {', '.join(entries)}"], cwd=root, check=True)


def test_wrk_output_is_parsed() -> None:
    assert parse_wrk(WRK) == Figure(4908.25, 0.812, 1200)
    with pytest.raises(LoadFailed):
        parse_wrk("unable to connect")
    with pytest.raises(LoadFailed):
        parse_wrk(WRK.replace("4908.25", "0.00"))


def test_broken_guarantee_fails_the_benchmark_but_a_missed_target_does_not() -> None:
    missed = coordination.Row("watchers", "memory", "300 MB", "200 MB", holds=False)
    broken = coordination.Row("leases", "expired early", "1", "0", holds=False, is_guarantee=True)
    assert coordination.exit_status([missed]) == 0
    assert coordination.exit_status([missed, broken]) == 1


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


BENCHMARK = "Summary:\n  Requests/sec:\t5120.5\n\nLatency distribution:\n  99% in 0.025 secs.\n  99.9% in 0.5 secs.\n"
CHECK = "PASS: Throughput is 998 writes/s\nPASS: Slowest request took 0.125000s\nPASS: Stddev is 0.002000s\nPASS\n"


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


def test_step_with_an_error_or_slow_events_or_no_samples_is_not_sustained() -> None:
    assert Outcome({"writes": 1000, "events": 1000}, {}, {}).sustained
    assert not Outcome({"writes": 1, "events": 1001}, {}, {}).sustained
    assert not Outcome({"writes": 1}, {}, {"an event is missing": 1}).sustained
    assert not Outcome({}, {}, {}).sustained


@pytest.mark.parametrize(("rounds", "ratios"), [(2, " | "), (3, "0.50x (0.50 to 0.50) | 2.00x (2.00 to 2.00)")])
def test_latency_is_compared_with_etcd_only_after_three_rounds(rounds: int, ratios: str) -> None:
    figures = {"Oarlock": (0.02, 2), "etcd 3.6": (0.04, 1)}
    samples = {name: [Sample(latency, cpu=CpuTime(cpu))] * rounds for name, (latency, cpu) in figures.items()}
    assert f"| {rounds} | {ratios} |" in tables({"follower-read": Result(samples)}, list(samples))


def test_row_beside_a_quiet_client_leads_with_the_latency_of_that_client() -> None:
    figures = {"Oarlock": (80, 50), "etcd 3.6": (200, 500)}
    samples = {name: [Sample(*figure)] * 3 for name, figure in figures.items()}
    text = tables({"bulk-shared": Result(samples)}, list(samples))
    assert "| 50.0 ms (beside 80/s" in text
    assert "| 3 | 0.10x " in text


def test_kubernetes_ratio_is_the_median_of_three_rounds() -> None:
    def section(*pairs: tuple[float, float]) -> str:
        rounds: kubernetes.Rounds = {"Oarlock": [], "etcd 3.6": []}
        for pair in pairs:
            for runs, multiple in zip(rounds.values(), pair, strict=True):
                step = kubernetes.Step(Plan(multiple, 30), Outcome({"writes": 1}, {}, {}), [0.5], [0.5], 0.1)
                runs.append(kubernetes.Run([step], step))
        return kubernetes.section(rounds)

    assert "Oarlock sustains" not in section((4, 1), (2, 2))
    assert "Oarlock sustains 1.50x (1.25 to 2.75) the load of etcd 3.6." in section((4, 1), (2, 2), (3, 2))


HEALTHY = Run("a", elections=0, killed_members=0, peak_memory_bytes=10**8, loop_cpu_ms=20, noisy=None, quiet=None)


def shared(request_ms: float, event_ms: float, error: str = "", lost_leases: int = 0) -> Run:
    observations = [Observation("put", request_ms, error), Observation("event", event_ms)]
    return replace(HEALTHY, quiet=summarize(QuietOutput(observations, lost_leases)))


def test_failed_requests_count_toward_the_p99() -> None:
    quiet = summarize(QuietOutput([Observation("get", 1)] * 98 + [Observation("put", 5000, "timeout")] * 2, 0))
    assert quiet.p99_ms == {"request": 5000, "get": 1, "put": 5000}
    assert quiet.errors == {"put: timeout": 2}


def test_failure_of_either_client_fails_a_load_of_bulk_transactions() -> None:
    noisy = Noisy(expected=600, completed=600, seconds=3, errors={})
    assert sample_of_clients(noisy, shared(7, 9).quiet) == Sample(200, 7, operations=600)
    for clients in (
        (replace(noisy, errors={"timeout": 1}), None),
        (replace(noisy, completed=599), None),
        (noisy, shared(7, 9, "timeout").quiet),
        (noisy, shared(7, 9, lost_leases=1).quiet),
    ):
        with pytest.raises(LoadFailed):
            sample_of_clients(*clients)


def test_lost_lease_or_member_breaks_a_guarantee_but_a_slow_request_does_not() -> None:
    assert breaks_guarantee(shared(1, 1, lost_leases=1))
    assert breaks_guarantee(replace(HEALTHY, killed_members=1))
    assert not breaks_guarantee(shared(4000, 4000))
