"""Recoveries of clusters that lost their quorum, and of some that did not (rule 37)."""

from collections import Counter

import pytest
from tests.simulation.infrastructure.scheduler import Violated
from tests.simulation.scenario import run_scenario
from tests.simulation.scenarios.recoveries import Acknowledged, Recoveries, check_kept

EVENTS = 15_000


@pytest.mark.ci_cases("8")
@pytest.mark.parametrize("first", range(0, 16, 8))
def test_two_clusters_never_both_accept_writes(first: int) -> None:
    """Keep seed 15 in this range: it failed once, when an interrupted recovery left a learner frozen."""
    reached: Counter[str] = Counter()
    for seed in range(first, first + 8):
        reached += run_scenario(seed, EVENTS, kind=Recoveries).world.reached
    assert reached["a cluster was recovered"] >= 6
    assert reached["a disk was destroyed"] >= 6


def test_oracles_detect_injected_violations() -> None:
    acknowledged = Acknowledged()
    acknowledged.add(b"a", "one", 5, started_at=1.0, now=2.0)
    acknowledged.add(b"b", "two", 9, started_at=3.0, now=4.0)
    acknowledged.add(b"c", "one", 6, started_at=3.5, now=4.5)  # sent before the second cluster's first write
    with pytest.raises(Violated, match="two clusters"):
        acknowledged.add(b"d", "one", 7, started_at=4.1, now=4.6)
    with pytest.raises(Violated, match="revision"):
        acknowledged.add(b"e", "three", 8, started_at=5.0, now=6.0)
    with pytest.raises(Violated, match="kept"):
        check_kept([b"a"], "m0")
