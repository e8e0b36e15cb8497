"""Tests that calls wait for a cluster version that is about to become active (rule 34, mixed versions)."""

import asyncio
import threading

import pytest
from tests.integration.support.threaded_members import configured, local_urls
from tests.support.in_process_member import running_member, until
from tests.support.waiting import wait_until

from oarlock.runtime.replica.cluster_version import ClusterVersion


@pytest.fixture
def activation(monkeypatch) -> asyncio.Event:
    """Keeps leaders from activating versions until the returned event is set."""
    allowed, propose = asyncio.Event(), ClusterVersion.raise_if_allowed
    monkeypatch.setattr(ClusterVersion, "raise_if_allowed", lambda self, now: allowed.is_set() and propose(self, now))
    return allowed


@pytest.fixture
async def member(tmp_path, activation):
    """The leader of a new cluster that has no version yet."""
    async with running_member(tmp_path / "data", bootstrap=False) as running:
        node = running.node
        await node.bootstrap("test", "test", 1)
        await until(node, lambda: node.leader == node.node_id)
        await node.read()
        yield running


async def test_calls_after_a_bootstrap_wait_for_the_version(member, activation) -> None:
    node, client = member.node, member.client
    requests = [
        client.post("/v1/leases", json={"ttl_seconds": 5}),
        client.post("/v1/txn", json={}),
        client.post("/v1/locks/x", json={"ttl_seconds": 5}),
        client.post("/v3/kv/put", json={"key": "aw=="}),
        member.peer.post("/admin/tokens", json={"name": "first"}),
    ]
    calls = [asyncio.create_task(request) for request in requests]
    await until(node, lambda: len(node.driver.replica.writes.queue) == len(calls) or any(c.done() for c in calls))
    activation.set()
    assert [response.text for response in await asyncio.gather(*calls) if not response.is_success] == []


@pytest.mark.slow
def test_an_embedded_call_after_a_bootstrap_waits_for_the_version(tmp_path, activation) -> None:
    with configured(tmp_path, local_urls(1)).in_thread() as embedded:
        wait_until(lambda: any(peer.leader for peer in embedded.members))
        threading.Timer(0.3, activation.set).start()
        assert embedded.failed_timers.retry_all() == 0
