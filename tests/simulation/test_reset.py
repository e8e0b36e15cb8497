"""Requests a reset before the member's removal is committed. With real processes, that window is too short to hit."""

import pytest
from tests.simulation.scenario import opened

from oarlock.runtime.admin.reset import _quarantine_cause
from oarlock.runtime.errors import RequestError


def test_voter_rejects_a_reset_until_its_removal_is_committed() -> None:
    """The other members may have only the joint configuration, in which an election needs this member's vote."""
    with opened(3) as scenario:
        scenario.faults.enabled, scenario.admin.change_probability = [], 0.0
        assert scenario.world.run(60_000, until=scenario.is_healthy)
        leader = scenario.admin.leader()
        node = leader.node
        scenario.admin.wanted.remove(leader.name)
        assert scenario.world.run(60_000, until=lambda: node.driver.replica.participant(node.node_id) is None)
        with pytest.raises(RequestError, match="not known to be committed") as caught:
            _quarantine_cause(node.lifecycle, None)
        assert caught.value.retryable
        assert scenario.world.run(60_000, until=scenario.is_healthy)
