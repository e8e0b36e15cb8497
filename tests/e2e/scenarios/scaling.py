"""3 to 5 to 3 to 1 to 3 under load, with volumes that stay and with volumes that go."""

import asyncio
import os

import pytest
from tests.e2e.cluster import until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster

STEPS = ((5, "ScaleOut"), (3, "ScaleIn"), (1, "ScaleIn"), (3, "ScaleOut"))


async def scale(cluster: RaftCluster, logs: LogKeeper, *, killing: bool) -> None:
    async with trial(cluster, logs, cluster.name) as tried:
        for replicas, kind in STEPS:

            def goal(replicas: int = replicas) -> None:
                cluster.wait_members(replicas, 120)

            name = f"kubectl scale --replicas={replicas}"
            async with tried.planned(name, goal, kill=kind if killing else None):
                await asyncio.to_thread(cluster.scale, replicas)


@pytest.mark.timeout(600)
@pytest.mark.parametrize("killing", [False, True], ids=["plain", "operator-killed"])
async def test_scaling_with_retained_volumes_never_reuses_a_node_id(
    found: Found, logs: LogKeeper, killing: bool
) -> None:
    """A member that comes back over a leftover volume starts anew: its old id has a tombstone."""
    cluster = found(f"stay{'-k' * killing}", storage={"size": "320Mi", "retention": {"whenScaled": "Retain"}})
    first = {member["pod"]: member["nodeID"] for member in cluster.get()["status"]["members"]}
    await scale(cluster, logs, killing=killing)
    last = {member["pod"]: member["nodeID"] for member in cluster.get()["status"]["members"]}
    assert len(cluster.claims()) == 5
    assert first[f"{cluster.name}-0"] == last[f"{cluster.name}-0"]
    assert all(first[pod] != last[pod] for pod in list(first)[1:]), "an id that was removed came back"


@pytest.mark.timeout(600)
@pytest.mark.parametrize("killing", [False, True], ids=["plain", "operator-killed"])
async def test_scaling_with_the_delete_policy_removes_the_volumes_of_removed_members(
    found: Found, logs: LogKeeper, killing: bool
) -> None:
    cluster = found(f"go{'-k' * killing}", storage={"size": "320Mi", "retention": {"whenScaled": "Delete"}})
    first = {name: claim["metadata"]["uid"] for name, claim in cluster.claims().items()}
    await scale(cluster, logs, killing=killing)
    last = {name: claim["metadata"]["uid"] for name, claim in cluster.claims().items()}
    assert len(last) == 3, "volumes of members that left are still there"
    assert [name for name in first if first[name] == last[name]] == [f"data-{cluster.name}-0"]


@pytest.mark.timeout(1200)
def test_leftover_data_never_fills_the_volumes(found: Found) -> None:
    """Four times from 5 to 3 and back with 120 MB of data on volumes of 1 GiB: each time more is set aside."""
    cluster = found("cycles", replicas=5, storage={"size": "1Gi", "retention": {"whenScaled": "Retain"}})
    value = os.urandom(1 << 20)
    with cluster.access().http() as client:

        def put(key: str) -> None:
            until(f"{key} is written", lambda: client.put(f"/v1/kv/{key}", content=value).is_success, 60)

        for number in range(120):
            put(f"large-{number}")
        for cycle in range(4):
            for replicas in (3, 5):
                cluster.scale(replicas)
                cluster.wait_members(replicas, 240)
            put(f"after-{cycle}")
        for url in cluster.members().values():
            assert client.get(f"{url}/v1/kv/large-119").content == value
    for pod in cluster.ready_pods():
        storage = cluster.admin(pod, "GET", "/admin/status")["storage"]
        print(f"{pod}: {storage['free_bytes'] >> 20} MiB free, {len(storage['quarantines'])} quarantines")
        assert not storage["low_on_space"]
        assert storage["healthy"]
