"""Tests how the benchmark of noisy clients summarizes its observations and checks its targets."""

import pytest
from benchmarks.noisy_clients.results import (
    OURS,
    THEIRS,
    Noisy,
    Observation,
    QuietOutput,
    Run,
    breaks_guarantee,
    missed_targets,
    section,
    summarize,
)
from msgspec.structs import replace

HEALTHY = Run("a", elections=0, killed_members=0, peak_memory_bytes=10**8, loop_cpu_ms=20, noisy=None, quiet=None)


def shared(request_ms: float, event_ms: float, error: str = "", lost_leases: int = 0) -> Run:
    observations = [Observation("put", request_ms, error), Observation("event", event_ms)]
    return replace(HEALTHY, quiet=summarize(QuietOutput(observations, lost_leases)))


def test_failed_requests_count_toward_the_p99() -> None:
    quiet = summarize(QuietOutput([Observation("get", 1)] * 98 + [Observation("put", 5000, "timeout")] * 2, 0))
    assert quiet.p99_ms == {"request": 5000, "get": 1, "put": 5000}
    assert quiet.errors == {"put: timeout": 2}


@pytest.mark.parametrize(
    ("run", "missed"),
    [
        (shared(24, 100), []),
        (shared(26, 101), ["p99 of requests", "p99 of events"]),
        (shared(1, 1, "timeout", lost_leases=1), ["lost leases", "failed calls"]),
        (replace(HEALTHY, elections=None), ["elections"]),
        (replace(HEALTHY, killed_members=1, loop_cpu_ms=101), ["killed members", "longest iteration"]),
    ],
)
def test_each_missed_target_is_reported(run: Run, missed: list[str]) -> None:
    assert missed_targets({OURS: run, THEIRS: shared(10, 200)}) == missed


def test_only_completed_work_counts_as_throughput() -> None:
    ours, baseline = Noisy(600, 300, 10, {"ResourceExhausted": 900}), Noisy(600, 600, 10, {})
    runs = {OURS: replace(HEALTHY, noisy=ours), "Oarlock 0.3.0": replace(HEALTHY, noisy=baseline)}
    assert missed_targets(runs) == ["all work completed", "throughput of Oarlock 0.3.0"]
    text = section({"Alone": {"lists": runs}})
    assert "| 30.0 lists/s (50% completed) | 900 |" in text
    assert "| 60.0 lists/s | 0 | 0.50x |" in text


def test_lost_lease_or_member_breaks_a_guarantee_but_a_slow_request_does_not() -> None:
    assert breaks_guarantee(shared(1, 1, lost_leases=1))
    assert breaks_guarantee(replace(HEALTHY, killed_members=1))
    assert not breaks_guarantee(shared(4000, 4000))
