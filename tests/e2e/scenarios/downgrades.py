"""Returning to the previous release works while the cluster version is held, and is rolled back otherwise."""

import asyncio
from functools import partial
from pathlib import Path

import pytest
from tests.e2e.cluster import IMAGES, Kubernetes, until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import NO_AUTH, Found
from tests.e2e.scenarios.rolling_update import ROLL_SECONDS, images, rolled
from tests.support.releases import V0_5_0, V0_6_0, V0_7_0, extract, since
from tools.images import build

from oarlock.kv.machine import KvMachine


def load(kube: Kubernetes, commit: str, directory: Path, *targets: str) -> str:
    """Loads that release's images under the names that it used, and returns their tag. Extracts it to `directory`."""
    extract(commit, directory)
    registry = "localhost" if commit in since(V0_5_0) else "docker.io"
    kube.load(*(build.archive(target, f"{registry}/oarlock/{target}:{commit}", directory) for target in targets))
    return commit


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("release", "hold", "cause"),
    [(V0_7_0, None, "cannot run with the cluster's data"), (V0_6_0, True, "runs release 0.6.0")],
    ids=["newer-data", "old-release"],
)
async def test_impossible_downgrade_is_rolled_back(
    installed: Kubernetes, found: Found, logs: LogKeeper, tmp_path: Path, release: str, hold: bool | None, cause: str
) -> None:
    """With the hold, the old release can read the data, but the other members refuse it."""
    await asyncio.to_thread(load, installed, release, tmp_path, "node")
    cluster = await asyncio.to_thread(found, f"back-{release}", holdClusterVersion=hold)
    good, version = images(cluster), 5 if hold else KvMachine.version
    until(f"cluster version {version}", lambda: cluster.get()["status"].get("clusterVersion") == version, 60)

    def taken_back() -> None:
        until("RolledBack", lambda: "RolledBack" in cluster.condition("Progressing")[1], ROLL_SECONDS)
        assert cause in cluster.condition("Progressing")[1]
        cluster.wait_members(3, 120)
        assert images(cluster) == good

    async with trial(cluster, logs, cluster.name) as tried, tried.disturbance(f"back to {release}", taken_back):
        await asyncio.to_thread(cluster.change, image=f"localhost/oarlock/node:{release}")


@pytest.mark.timeout(900)
async def test_held_upgrade_can_be_reverted_and_then_made_final(
    installed: Kubernetes, found: Found, logs: LogKeeper, tmp_path: Path
) -> None:
    released = f"localhost/oarlock/node:{await asyncio.to_thread(load, installed, V0_7_0, tmp_path, 'node')}"
    current = IMAGES["node"]
    # That release cannot start a cluster with authentication.
    cluster = await asyncio.to_thread(found, "held", image=released, auth=NO_AUTH)
    members = {member["nodeID"] for member in cluster.get()["status"]["members"]}

    def versions() -> tuple[int | None, int | None]:
        status = cluster.get()["status"]
        return status.get("clusterVersion"), status.get("heldClusterVersion")

    async with trial(cluster, logs, cluster.name) as tried:
        for name, image, hold, expected in (
            ("held upgrade", current, True, (5, KvMachine.version)),
            ("return to 0.7.0", released, True, (5, None)),
            ("final upgrade", current, None, (KvMachine.version, None)),
        ):
            async with tried.disturbance(name, partial(rolled, cluster, image)):
                await asyncio.to_thread(cluster.change, image=image, holdClusterVersion=hold)
            await asyncio.to_thread(until, f"versions {expected}", lambda goal=expected: versions() == goal, 90)
    assert {member["nodeID"] for member in cluster.get()["status"]["members"]} == members
