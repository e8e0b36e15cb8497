"""A new RaftCluster can start empty, although its members remember the cluster of a deleted one."""

from pathlib import Path

import pytest
from tests.integration.support.operator_harness import town
from tests.support.waiting import async_wait_until


@pytest.mark.slow
async def test_cluster_is_bootstrapped_once_the_last_old_volume_is_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with town(tmp_path, monkeypatch, 2) as sim:
        await sim.until(sim.settled)
        old_cluster = (await sim.status(0)).cluster_id
        sim.delete_cluster()
        sim.delete_claim(0)
        sim.make_cluster(2)
        sim.operator = sim.reconciler(members=sim.members)

        async def seed_knows_old_cluster() -> bool:
            await sim.turn()
            return any("member_data_lost" in member.log.read_text() for member in sim.processes.values())

        await async_wait_until(seed_knows_old_cluster, seconds=60)
        await sim.turn()
        assert (await sim.status(0)).known_cluster.cluster_id == old_cluster
        sim.delete_claim(1)
        sim.delete_pod(1)
        await sim.until(sim.settled)
        assert (await sim.status(0)).cluster_id not in (None, old_cluster)
