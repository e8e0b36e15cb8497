"""Runs transactions, leases, locks and watches under faults, and shows that each of their oracles can fail."""

from collections import Counter
from collections.abc import Iterator

import msgspec
import pytest
from tests.simulation.infrastructure.scheduler import Violated
from tests.simulation.scenario import opened, run_scenario
from tests.simulation.scenarios.coordination import CoordinationScenario, Mover, TtlKeyScenario

EVENTS = 8_000
POINTS = (
    *("txn: succeeded", "txn: met a conflict", "lease: kept alive", "lease: had ended", "lock: held"),
    *("watch: several changes of one revision", "watch: a slow reader", "watch: refused, compacted"),
    *("watch: refused, too_slow", "watch: reconnected", "log: snapshot_installed"),
    "raft: a watched follower was notified of a commit",
)


@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("first", range(0, 24, 4))
def test_txn_lease_lock_and_watch_invariants_hold_under_faults(first: int) -> None:
    for seed in range(first, first + 4):
        run_scenario(seed, EVENTS, kind=CoordinationScenario)


@pytest.mark.ci_cases("0")
@pytest.mark.parametrize("first", range(0, 24, 4))
def test_stored_deadlines_expire_but_never_early_under_faults(monkeypatch: pytest.MonkeyPatch, first: int) -> None:
    monkeypatch.setattr("oarlock.kv.leases.ttl_key_deadlines.MAX_IN_MEMORY", 2)
    runs = [run_scenario(seed, EVENTS, kind=TtlKeyScenario) for seed in range(first, first + 4)]
    assert sum(run.clients.ledger.stored_deadlines for run in runs) > 20


@pytest.mark.long
def test_runs_reach_the_expected_coverage() -> None:
    reached: Counter[str] = Counter()
    for seed in range(100, 112):
        reached += run_scenario(seed, EVENTS, kind=CoordinationScenario).world.reached
    assert not [point for point in POINTS if not reached[point]]


@pytest.fixture(scope="module")
def scenario() -> Iterator[CoordinationScenario]:
    with opened(1, kind=CoordinationScenario) as one:
        one.run(3_000)
        yield one  # type: ignore[misc]


def test_oracle_detects_a_partially_applied_transfer(scenario: CoordinationScenario) -> None:
    with pytest.raises(Violated, match=r"^\[sum\]"):
        Mover(scenario.clients, 99)._check({"acc/1": 3, "acc/2": -2}, 7)


def test_oracle_detects_a_lease_that_expired_early(scenario: CoordinationScenario) -> None:
    scenario.clients.kept[7] = scenario.world.fastest_clock_ms()
    scenario.clients.ledger.ended_ms[7] = scenario.world.fastest_clock_ms() - 100
    with pytest.raises(Violated, match=r"^\[lease\]"):
        scenario.clients.check_at_end()
    del scenario.clients.kept[7]


def test_oracle_detects_two_holders_of_one_lock(scenario: CoordinationScenario) -> None:
    until_ms = scenario.world.fastest_clock_ms() + 1000
    scenario.clients.holds("one", 1, 10, until_ms)
    with pytest.raises(Violated, match=r"^\[lock\]"):
        scenario.clients.holds("one", 2, 11, until_ms)
    scenario.clients.record_release("one", 10)
    scenario.clients.holds("one", 2, 11, until_ms)
    with pytest.raises(Violated, match=r"^\[lock\]"):
        scenario.clients.holds("one", 3, 10, until_ms)


@pytest.mark.parametrize("wrong", ["missed", "twice", "halved", "ahead"])
def test_oracle_detects_incorrect_watch_events(scenario: CoordinationScenario, wrong: str) -> None:
    watcher, ledger = scenario.clients.watchers[0], scenario.clients.ledger
    watcher.next = revision = next(number for number, changes in ledger.changes.items() if len(changes) > 1)
    events = [
        {"key": key.decode(), "type": "put" if item else "delete", "value": item.value.decode() if item else ""}
        for key, item in ledger.changes[revision]
    ]
    message = {
        "missed": {"revision": revision + 1, "events": []},
        "twice": {"revision": revision, "events": events},
        "halved": {"revision": revision, "events": events[:1]},
        "ahead": {"revision": revision},
    }[wrong]
    if wrong == "twice":
        watcher.read(watcher._connection, msgspec.json.encode(message))
    with pytest.raises(Violated, match=r"^\[watch\]"):
        watcher.read(watcher._connection, msgspec.json.encode(message))
