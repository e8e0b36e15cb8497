"""Restarts members gracefully under the workloads of etcd's Go client and Oarlock's Python client."""

import asyncio
import base64
from pathlib import Path
from typing import Any

import pytest
from tests.etcd.applications.processes import until
from tests.etcd.applications.store import NAMES, idle_members
from tests.etcd.restarts import workloads
from tests.etcd.restarts.workloads import GO, PYTHON, Settings
from tests.integration.support.commands import Shell
from tests.support.process_cluster import ProcessCluster

STOP_SECONDS = 30  # This is the default grace period of Kubernetes.

pytestmark = pytest.mark.timeout(900)


async def bootstrap(cluster: ProcessCluster, *names: str) -> list[str]:
    """Returns the client URLs."""

    async def serves_etcd() -> bool:
        return all(status["cluster_version"] >= 4 for status in (await cluster.statuses()).values())

    await cluster.begin(*names)
    await until("every member serves etcd's API", serves_etcd)
    return [member.client_url for member in cluster.members.values()]


async def enable_authentication(cluster: ProcessCluster) -> str:
    """Returns the administrator token."""
    leader = cluster.members[await cluster.leader()]
    response = await cluster.http.post(f"{leader.peer_url}/admin/access", json={"enabled": True})
    return str(response.raise_for_status().json()["token"])


async def gateway(cluster: ProcessCluster, path: str, token: str = "", **request: object) -> Any:
    url = f"{cluster.members['a'].client_url}/v3/{path}"
    response = await cluster.http.post(url, json=request, headers={"Authorization": token})
    assert response.is_success, response.text
    return response.json()


@pytest.mark.parametrize(
    ("tls", "authentication", "restarts"),
    [
        pytest.param(False, False, 4, id="plaintext"),
        pytest.param(True, True, 4, id="tls-authentication"),
        pytest.param(False, False, 20, id="long-plaintext", marks=pytest.mark.long),
        pytest.param(True, True, 20, id="long-tls-authentication", marks=pytest.mark.long),
        pytest.param(True, False, 20, id="long-tls", marks=pytest.mark.long),
        pytest.param(False, True, 20, id="long-authentication", marks=pytest.mark.long),
    ],
)
async def test_clients_do_not_notice_graceful_restarts(
    tmp_path: Path, tls: bool, authentication: bool, restarts: int
) -> None:
    """Every second restart is the leader's. The others stop the follower that has been running longest.

    Automatic compaction would start only after five minutes, so the test compacts the history itself. The idle watch
    and the standby therefore cannot resume at the revision at which they started.
    """
    async with idle_members(tmp_path, tls=tls) as store:
        cluster = store.cluster
        endpoints = await bootstrap(cluster, *NAMES)
        token = await enable_authentication(cluster) if authentication else ""
        settings = Settings(endpoints, token=token, ca_file=str(tmp_path / "ca.pem") if tls else "")
        oldest_first = list(NAMES)
        async with workloads.undisturbed(settings) as clients:
            revision = 0
            for number in range(restarts):
                if revision:
                    await gateway(cluster, "kv/compaction", token, revision=revision)
                revision = (await gateway(cluster, "kv/range", token, key="AA=="))["header"]["revision"]
                leader = await cluster.leader()
                name = leader if number % 2 else next(name for name in oldest_first if name != leader)
                oldest_first.remove(name)
                oldest_first.append(name)
                clients.note(f"restart {number + 1}: SIGTERM to {name}, while {leader} is the leader")
                assert await asyncio.to_thread(cluster.members[name].stop, STOP_SECONDS) == 0
                clients.note(f"{name} has exited")
                cluster.members[name].start()
                await cluster.ready(name)
                clients.note(f"{name} is ready")
                await clients.progress()


async def test_clients_do_not_notice_the_removal_of_the_leader(tmp_path: Path) -> None:
    async with idle_members(tmp_path, tls=False) as store:
        cluster = store.cluster
        async with workloads.undisturbed(Settings(await bootstrap(cluster, *NAMES))):
            leader = await cluster.leader()
            node_id = (await cluster.status(leader))["node_id"]
            await asyncio.to_thread(Shell.of(cluster).output, "member", "remove", node_id)
            assert (await cluster.status(leader))["drain"] == "drained"


async def test_the_workloads_report_every_kind_of_violation(tmp_path: Path) -> None:
    async with idle_members(tmp_path, tls=False) as store:
        cluster = store.cluster
        settings = Settings(await bootstrap(cluster, "a"))
        async with workloads.running(settings, (GO, PYTHON)) as clients:

            async def expect(*kinds: str) -> None:
                for workload in clients.each:
                    await workload.until(str(kinds), lambda w=workload: {v.kind for v in w.violations} >= {*kinds})

            assert not any(workload.violations for workload in clients.each)
            for workload in clients.each:
                key = f"{settings.prefix}{workload.name}/busy"
                await gateway(cluster, "kv/deleterange", key=base64.b64encode(key.encode()).decode())
            await expect("wrong event", "wrong result")

            for lease in (await gateway(cluster, "lease/leases"))["leases"]:  # A short-lived lease may be gone by now.
                url = f"{settings.endpoints[0]}/v3/lease/revoke"
                response = await cluster.http.post(url, json=lease, headers={"Authorization": ""})
                assert response.status_code in (200, 404), response.text
            await expect("lost lock", "lost lease")

            await enable_authentication(cluster)
            await expect("failed call", "ended watch")
            with pytest.raises(AssertionError, match="clients noticed a disruption"):
                clients.check()
