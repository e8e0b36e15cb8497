"""Clients that connect to Pod names survive the fastest rolling updates, although DNS still has the old addresses."""

import asyncio

import pytest
from tests.e2e.cluster import until
from tests.e2e.raftcluster import Found, RaftCluster
from tests.e2e.service_clients import undisturbed_clients

UPDATE_SECONDS = 300


def replace_every_pod(cluster: RaftCluster, memory: str) -> None:
    old_addresses = {pod["status"]["podIP"] for pod in cluster.pods()}
    cluster.change(resources={"requests": {"memory": memory}})

    def is_finished() -> bool:
        addresses = {pod["status"].get("podIP") for pod in cluster.pods()}
        return not addresses & old_addresses and not cluster.get()["status"].get("operation")

    until("every Pod has a new address", is_finished, UPDATE_SECONDS)


@pytest.mark.timeout(780)
async def test_clients_of_pod_names_survive_two_consecutive_updates(found: Found) -> None:
    cluster = found("names", minReadySeconds=0, dnsCacheSeconds=None)
    assert "cache 30" in (cluster.kube.state / "Corefile").read_text(), "set OARLOCK_DNS_SECONDS=30"
    pod_names = [f"names-{ordinal}.names-peers" for ordinal in range(3)]
    await asyncio.sleep(30)  # DNS may have cached the absence of these names while the Pods were being created.
    async with (
        undisturbed_clients(cluster, "static/", hosts=pod_names) as static,
        undisturbed_clients(cluster, "sync/", sync_seconds=5) as synchronized,
    ):
        for memory in ("96Mi", "112Mi"):
            for clients in (static, synchronized):
                clients.note(f"update to {memory}")
            await asyncio.to_thread(replace_every_pod, cluster, memory)
