"""Hides a real leader from the operator, while its followers still reach it."""

import pathlib

import pytest
from tests.integration.support.operator_harness import town
from tests.operator.controller.support import condition_text


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_real_followers_prove_the_quorum_of_an_unreachable_leader(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with town(tmp_path, monkeypatch, 3) as sim:
        await sim.until(sim.settled)
        leader = await sim.leader()
        sim.objects["Pod", leader.name]["status"]["podIP"] = f"{sim.network}.250"  # No member listens there.
        await sim.until(lambda: "LeaderUnreachable" in condition_text(sim, "Available"))
        assert f"from the leader {leader.node_id} in term {leader.term}" in condition_text(sim, "Available")

        next(member for member in sim.processes.values() if member.name == leader.name).stop()
        while not condition_text(sim, "Available").startswith("True"):
            await sim.operator.reconcile(woken=True)
        assert "MembersUnhealthy" in condition_text(sim, "Degraded")
