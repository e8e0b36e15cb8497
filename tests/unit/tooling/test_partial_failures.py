"""The benchmark of partial failures reports outages, and detects a fault that had no effect."""

import math

import msgspec
import pytest
from benchmarks.harness.limited_disk import Counters
from benchmarks.noisy_clients.results import Observation, QuietOutput
from benchmarks.partial_failures.faults import (
    cpu_evidence,
    delay_evidence,
    disk_evidence,
    drop_evidence,
    freeze_evidence,
)
from benchmarks.partial_failures.results import Figures, Results, Run, figures_of, section
from benchmarks.partial_failures.scenarios import SCENARIOS, matching
from msgspec.structs import replace


def observed(kind: str, start: float, end: float, error: str = "", member: int = 0) -> Observation:
    return Observation(kind, (end - start) * 1000, error, member, start)


def figures(*observations: Observation) -> Figures:
    return figures_of(QuietOutput(list(observations), 0), start=10, end=40)


HEALTHY = Run(30, "a", {}, 0, 0, figures(observed("put", 20, 21), observed("event", 20, 21), observed("get", 22, 23)))


def test_calls_count_if_they_start_during_the_fault() -> None:
    found = figures(observed("put", 9, 19, "early"), observed("put", 11, 12), observed("get", 39, 49, "timeout"))
    assert found.calls == {"request": 2, "put": 1, "get": 1}
    assert (found.failed, found.p99_ms["request"], found.last_failure_seconds) == ({"get": 1}, 10_000, 29)


@pytest.mark.parametrize(("responses", "gap"), [([], 30), ([9, 35], 25), ([12, 45], 28), ([38, 11, 15], 23)])
def test_time_without_a_write_includes_both_ends_of_the_fault(responses: list[int], gap: int) -> None:
    puts = [observed("put", at - 6, at) for at in responses]
    assert figures(*puts, observed("put", 24, 25, "no leader"), observed("get", 25, 26)).write_gap_seconds == gap


def test_watch_is_behind_after_a_late_or_missing_event_but_not_after_a_slow_put() -> None:
    found = figures(
        observed("put", 10, 19),
        observed("event", 10, 18, member=0),
        observed("event", 10, 25, member=1),
        observed("event", 10, 50, "the event did not arrive", member=2),
        observed("put", 11, 12, "timeout"),
        observed("event", 11, 30, member=0),
    )
    assert (found.watch_lag_seconds, found.watches_behind) == ([0, 6, 31], 2)


@pytest.mark.parametrize(
    ("flush_seconds", "after", "took_effect"),
    [
        (0.3, Counters(110, 4.1, 0), True),
        (0.3, Counters(110, 1.1, 0), False),
        (0.3, Counters(110, 9, 0), False),
        (0.3, Counters(100, 1, 1), False),
        (math.inf, Counters(100, 1, 1), True),
        (math.inf, Counters(100, 1, 0), False),
        (math.inf, Counters(110, 2, 1), False),
    ],
)
def test_disk_fault_must_affect_the_requests(flush_seconds: float, after: Counters, took_effect: bool) -> None:
    assert disk_evidence(flush_seconds, Counters(100, 1, 0), after).took_effect == took_effect


def test_frozen_file_system_must_block_the_member() -> None:
    assert freeze_evidence(threads=1).took_effect
    assert not freeze_evidence(threads=0).took_effect


def test_network_fault_must_affect_the_packets() -> None:
    assert delay_evidence(0.75, 0.62, packets=100).took_effect
    assert not delay_evidence(0.75, 0.45, packets=100).took_effect  # Only one direction is delayed.
    assert not delay_evidence(0.75, 0.75, packets=0).took_effect
    assert drop_evidence({"a": 0, "b": 5}).took_effect
    assert not drop_evidence({"a": 0, "b": 0}).took_effect


def test_member_must_run_under_its_cpu_limit() -> None:
    assert cpu_evidence(0.05, 0.02, periods=100, throttled=0).took_effect
    assert not cpu_evidence(0.05, 0.02, periods=0, throttled=0).took_effect
    assert not cpu_evidence(0.05, 0.1, periods=100, throttled=50).took_effect


def test_scenarios_select_members_by_role() -> None:
    victims = {name: SCENARIOS[name].victims("abc", leader="a") for name in matching("cpu-*", "control", "cpu-all")}
    assert victims == {"control": [], "cpu-leader": ["a"], "cpu-follower": ["b"], "cpu-all": ["a", "b", "c"]}


def test_any_failure_disturbs_the_control() -> None:
    assert HEALTHY.is_undisturbed
    for elections in (1, None):
        assert not replace(HEALTHY, elections=elections).is_undisturbed
    for change in ({"failed": {"put": 1}}, {"lost_leases": 1}, {"watch_lag_seconds": [6]}):
        assert not replace(HEALTHY, client=replace(HEALTHY.client, **change)).is_undisturbed


def test_table_of_saved_results_distinguishes_missing_figures_from_zero() -> None:
    outage = Run(30, "a", {}, None, 1, figures(observed("put", 10, 20, "timeout"), observed("get", 11, 12)))
    saved = msgspec.json.encode({"hung-disk-leader": {"etcd": outage}, "control": {"Oarlock": HEALTHY}})
    assert section(msgspec.json.decode(saved, type=Results)).splitlines()[-2:] == [
        "| None | none | Oarlock | 0 of 1 | 0 of 1 | 1,000 ms | 19.00 s | 0 | 0 | 0 |",
        "| Hung disk | leader | etcd (1 exited) | 1 of 1 | 0 of 1 | 10,000 ms | 30.00 s | unknown | 0 | no writes |",
    ]
