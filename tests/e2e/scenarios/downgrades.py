"""Returning to an earlier release works while the cluster version is held, and is rolled back otherwise."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import httpx
import pytest
from tests.e2e.cluster import IMAGES, Kubernetes, until
from tests.e2e.load_trial import trial
from tests.e2e.logs import LogKeeper
from tests.e2e.raftcluster import Found, RaftCluster
from tests.e2e.scenarios.rolling_update import ROLL_SECONDS, images, rolled
from tests.support.releases import RELEASED, V0_3_0, V0_5_0, extract, since
from tools.images import build

from oarlock.kv.machine import KvMachine


def load(kube: Kubernetes, commit: str, directory: Path, *targets: str) -> str:
    """Loads that release's images under the names that it used, and returns their tag. Extracts it to `directory`."""
    extract(commit, directory)
    registry = "localhost" if commit in since(V0_5_0) else "docker.io"
    kube.load(*(build.archive(target, f"{registry}/oarlock/{target}:{commit}", directory) for target in targets))
    return commit


def load_under_former_names(kube: Kubernetes) -> None:
    """Loads the current images into the repositories of the releases up to 0.4.0, which an upgrade keeps."""
    kube.load(*(build.archive(target, name.replace("localhost/", "docker.io/")) for target, name in IMAGES.items()))


def lease(cluster: RaftCluster) -> bool:
    """Which no member of the oldest release could read; refused until every member knows leases."""
    response = httpx.post(f"{cluster.service()}/v1/leases", json={"ttl_seconds": 60}, trust_env=False)
    return response.status_code == 201


@pytest.mark.timeout(900)
async def test_downgrade_that_the_data_does_not_permit_is_rolled_back(
    installed: Kubernetes, found: Found, logs: LogKeeper, tmp_path: Path
) -> None:
    tag = await asyncio.to_thread(load, installed, RELEASED[0], tmp_path, "node")
    cluster = await asyncio.to_thread(found, "back")
    good = images(cluster)
    until("leases", lambda: lease(cluster), 30)

    def taken_back() -> None:
        until("RolledBack", lambda: "RolledBack" in cluster.condition("Progressing")[1], ROLL_SECONDS)
        assert "run a newer version" in cluster.condition("Progressing")[1]
        cluster.wait_members(3, 120)
        assert images(cluster) == good

    async with trial(cluster, logs, cluster.name) as tried, tried.disturbance(f"back to {RELEASED[0]}", taken_back):
        await asyncio.to_thread(cluster.change, image=f"oarlock/node:{tag}")


@pytest.mark.timeout(900)
async def test_held_upgrade_can_be_reverted_and_then_made_final(
    installed: Kubernetes, found: Found, logs: LogKeeper, tmp_path: Path
) -> None:
    released = f"oarlock/node:{await asyncio.to_thread(load, installed, V0_3_0, tmp_path, 'node')}"
    current = IMAGES["node"]
    cluster = await asyncio.to_thread(found, "held", image=released)
    members = {member["nodeID"] for member in cluster.get()["status"]["members"]}

    def versions() -> tuple[int | None, int | None]:
        status = cluster.get()["status"]
        return status.get("clusterVersion"), status.get("heldClusterVersion")

    async with trial(cluster, logs, cluster.name) as tried:
        for name, image, hold, expected in (
            ("held upgrade", current, True, (4, KvMachine.version)),
            ("return to 0.3.0", released, True, (4, None)),
            ("final upgrade", current, None, (KvMachine.version, None)),
        ):
            async with tried.disturbance(name, partial(rolled, cluster, image)):
                await asyncio.to_thread(cluster.change, image=image, holdClusterVersion=hold)
            await asyncio.to_thread(until, f"versions {expected}", lambda goal=expected: versions() == goal, 90)
    assert {member["nodeID"] for member in cluster.get()["status"]["members"]} == members
