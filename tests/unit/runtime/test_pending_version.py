"""Tests that calls wait for a cluster version that is about to become active (rule 43, client lifecycle)."""

from __future__ import annotations

import asyncio
import threading

import pytest
from tests.integration.support.threaded_members import configured, local_urls
from tests.support.in_process_member import running_member, until
from tests.support.waiting import wait_until

from oarlock.runtime.lifecycle import client_gate
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.runtime.replica.replica import MemberVersions, Replica


@pytest.fixture
def activation(monkeypatch) -> asyncio.Event:
    """Keeps leaders from activating versions until the returned event is set."""
    allowed, raise_versions = asyncio.Event(), Replica._raise_versions
    monkeypatch.setattr(Replica, "_raise_versions", lambda self, now: allowed.is_set() and raise_versions(self, now))
    monkeypatch.setattr(client_gate, "ACTIVATION_SECONDS", 60)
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
    await until(node, lambda: len(node.clients._waiting[Kind.CALL]) == len(calls) or any(c.done() for c in calls))
    activation.set()
    assert [response.text for response in await asyncio.gather(*calls) if not response.is_success] == []


@pytest.mark.slow
def test_an_embedded_call_after_a_bootstrap_waits_for_the_version(tmp_path, activation) -> None:
    with configured(tmp_path, local_urls(1)).in_thread() as embedded:
        wait_until(lambda: any(peer.leader for peer in embedded.members))
        threading.Timer(0.3, activation.set).start()
        assert embedded.failed_timers.retry_all() == 0


@pytest.mark.parametrize("cause", ["an old member", "a stuck activation"])
async def test_calls_do_not_wait_for_a_version_that_does_not_come(member, monkeypatch, cause) -> None:
    if cause == "an old member":
        member.node.driver.replica.peer_versions["old"] = MemberVersions()
    else:
        monkeypatch.setattr(client_gate, "ACTIVATION_SECONDS", 0.05)
        member.node.clients._version_deadline = None
    assert (await member.client.put("/v1/kv/plain", content=b"x")).status_code == 201
    assert (await member.client.post("/v1/leases", json={"ttl_seconds": 5})).json()["code"] == "version_not_in_force"


@pytest.mark.parametrize(
    ("peer", "is_expected"),
    [
        (MemberVersions(5), True),
        (MemberVersions(4), False),
        (MemberVersions(5, holds=True), False),
        (MemberVersions(), False),
    ],
)
async def test_an_upgraded_member_expects_a_version_only_if_all_members_allow_it(member, peer, is_expected) -> None:
    replica = member.node.driver.replica
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replica, "cluster_version", 4)
        patch.setattr(replica, "_member_versions", lambda: {"own": MemberVersions(5), "peer": peer})
        assert replica.expects_version == is_expected
