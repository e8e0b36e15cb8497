"""Corrupts a running leader's snapshot when no new one is due. In random runs, a new snapshot soon replaces it."""

from collections.abc import Iterator
from dataclasses import replace

import pytest
from tests.simulation.infrastructure.process import Process
from tests.simulation.scenario import Scenario, opened


@pytest.fixture
def scenario() -> Iterator[Scenario]:
    """Three members without faults, whose logs are compacted, and which schedule no further snapshots."""
    with opened(3) as scenario:
        scenario.faults.enabled, scenario.admin.change_probability = [], 0.0
        scenario.admin.wanted = {process.name for process in scenario.processes[:3]}
        assert scenario.world.run(200_000, until=lambda: cut(scenario))
        scenario.clients.stopped = True
        scenario.world.run(20_000, 3.0)
        for process in scenario.processes:
            if process.node is not None and process.node.driver is not None:
                driver = process.node.driver
                driver.context.settings = replace(
                    driver.context.settings, snapshot_entries=100_000, snapshot_wal_bytes=64 << 20
                )
        yield scenario


def cut(scenario: Scenario) -> bool:
    leader = scenario.admin.leader()
    if leader is None or leader.node is None or leader.node.driver is None or len(scenario.admin.wanted) != 3:
        return False
    return leader.node.driver.core.first_index > 1 and scenario.clients.acknowledged > 150 and scenario.is_healthy()


def wipe_another(scenario: Scenario, leader: Process) -> Process:
    other = next(p for p in scenario.processes if p.name in scenario.admin.wanted and p is not leader)
    other.kill(power=True)
    other.swap_disk(None)
    other.start()
    return other


@pytest.mark.parametrize("rots", [False, True])
def test_wiped_member_catches_up_even_if_the_leaders_snapshots_are_corrupted(scenario: Scenario, rots: bool) -> None:
    leader = scenario.admin.leader()
    assert leader is not None
    if rots:
        for path in leader.disk.snapshot_files():
            leader.disk.flip(path, len(leader.disk.contents(path)) // 2, 3)
    other = wipe_another(scenario, leader)
    assert scenario.world.run(400_000, 10.0, lambda: scenario.world.events % 20 == 0 and scenario.is_healthy()), (
        scenario.states()
    )
    assert other.node is not None
    assert scenario.world.reached["log: snapshot_installed"]
    assert scenario.world.reached["log: snapshot_damaged"] == rots
    assert scenario.world.reached["raft: an offered snapshot was refused"] == rots
