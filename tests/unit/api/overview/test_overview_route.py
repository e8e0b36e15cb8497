"""Tests `GET /v1/overview` on a member that runs in the test's process."""

import asyncio
import json
from dataclasses import replace
from pathlib import Path

import pytest
from tests.support.in_process_member import PATIENCE_SECONDS, running_member

from oarlock.api.overview import collector
from oarlock.api.overview.collector import OverviewCollector
from oarlock.peers.client import PeerClient, PeerUnreachable, addresses
from oarlock.peers.tokens import ClusterTokens
from oarlock.runtime import load_history


def overview_tasks() -> list[asyncio.Task[object]]:
    return [task for task in asyncio.all_tasks() if task.get_coro().__qualname__.startswith(("Overview", "PeerPoller"))]


async def test_overview_shows_events_from_before_the_first_request(tmp_path: Path) -> None:
    async with running_member(tmp_path) as member:
        await member.client.put("/v1/kv/a", content=b"1")
        await member.node.take_snapshot()
        overview = (await member.client.get("/v1/overview")).json()
    assert overview["verdict"]["text"] == "Healthy: tolerates no failures with 1 voter"
    assert overview["events"][0]["kind"] == "snapshot_taken"
    assert {"started", "elected"} <= {event["kind"] for event in overview["events"]}


async def test_housekeeping_records_the_load_while_nobody_views_the_overview(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.runtime.lifecycle.owner.HOUSEKEEPING_SECONDS", 3600)
    async with running_member(tmp_path) as member:
        await member.client.put("/v1/kv/a", content=b"1")
        await member.node.housekeeping.run()
        await member.node.housekeeping.run()
        assert len(member.node.housekeeping.load_history.samples) == 1
        monkeypatch.setattr(load_history, "INTERVAL_SECONDS", 0.001)
        await member.client.put("/v1/kv/a", content=b"2")
        await asyncio.sleep(0.005)
        await member.node.housekeeping.run()
        assert overview_tasks() == []
        _, own = (await member.peer.get("/admin/samples")).json()["samples"]
        _, merged = (await member.client.get("/v1/overview")).json()["history"]
    assert (own["is_leader"], merged["leaderless"], merged["commit_lag"]) == (True, False, 0)
    assert merged["writes_per_second"] == own["writes_per_second"] > 0
    assert merged["commit_latency_ms"] == own["commit_latency_ms"] > 0


async def test_idle_member_has_an_overview(tmp_path: Path) -> None:
    async with running_member(tmp_path, bootstrap=False) as member:
        overview = (await member.client.get("/v1/overview")).json()
        assert (await member.client.get("/v1/overview?after=soon")).status_code == 400
        assert (await member.client.get("/v1/overview?since=1")).json()["code"] == "unknown_parameter"
    assert overview["verdict"]["text"].startswith("No cluster: m1 is waiting")


async def test_viewers_share_one_collection_and_a_change_ends_their_wait(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(collector, "INTERVAL_SECONDS", 3600)
    async with running_member(tmp_path) as member:
        shared = OverviewCollector(member.node)
        assert overview_tasks() == []
        first = await shared.overview(None)
        after = json.loads(first)["time_ms"]
        viewers = [asyncio.create_task(shared.overview(after)) for _ in range(50)]
        await asyncio.sleep(0)
        assert len(overview_tasks()) == 1 + len(viewers)
        viewers.pop().cancel()  # A viewer that leaves does not cancel the collection.
        member.node.lifecycle.notify_changed()
        second, *others = await asyncio.wait_for(asyncio.gather(*viewers), PATIENCE_SECONDS)
        assert second != first
        assert all(body is second for body in others)
        assert overview_tasks() == []


async def test_member_that_starts_to_stop_during_a_collection_returns_no_overview(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A stopping member cannot reach its peers, so its overview would report a healthy cluster as down."""
    async with running_member(tmp_path) as member:
        monkeypatch.setattr(OverviewCollector, "_poll_peers", lambda _: member.node.stop())
        response = await member.client.get("/v1/overview")
    assert (response.status_code, response.json().get("code")) == (503, "stopping")


async def test_request_waits_unless_the_latest_overview_is_newer_than_its_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Behind a load balancer, `after` is the time of a different member's overview."""
    monkeypatch.setattr(collector, "INTERVAL_SECONDS", 3600)
    async with running_member(tmp_path) as member:
        shared = OverviewCollector(member.node)
        first = await shared.overview(None)
        time_ms = json.loads(first)["time_ms"]
        earlier, later = (asyncio.create_task(shared.overview(time_ms + offset)) for offset in (-1, 1))
        await asyncio.sleep(0)
        member.node.lifecycle.notify_changed()
        assert await asyncio.wait_for(later, PATIENCE_SECONDS) is not first
        assert await earlier is first


async def test_member_without_recent_leader_contact_shows_only_the_overview_to_a_valid_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Tests the exception in safety rule 36 (replicated permissions)."""
    async with running_member(tmp_path) as member:
        admin = (await member.peer.post("/admin/access", json={"enabled": True})).json()["token"]
        created = await member.peer.post("/admin/tokens", json={"name": "brief", "read": ["a"], "ttl_seconds": 600})
        brief = created.json()["token"]

        async def status(path: str, token: str) -> int:
            headers = {"authorization": f"Bearer {token}"} if token else {}
            return (await member.client.get(path, headers=headers)).status_code

        monkeypatch.setattr("oarlock.service.auth.contact_age", lambda *_: 31.0)
        assert [await status("/v1/overview", token) for token in (admin, brief, "", "admin.x")] == [200, 200, 401, 503]
        others = ("/v1/kv/a?consistency=stale", "/v1/status", "/v1/tokens", "/v1/overview/", "/v1/overview/x")
        assert {await status(path, admin) for path in others} == {503}
        host, later = member.node.host, member.node.host.wall_ms() + 600_000
        member.node.host = replace(host, wall_ms=lambda: later)
        assert await status("/v1/overview", brief) == 503
        member.node.host = host


@pytest.mark.parametrize(
    ("response", "reason"),
    [
        (b"HTTP/1.1 200 OK\r\ncontent-length: 101\r\n\r\n" + b"x" * 101, "its response exceeds 100 bytes"),
        (b"HTTP/1.1 401 Unauthorized\r\ncontent-length: 0\r\n\r\n", "it rejects the cluster token"),
        (b"HTTP/1.1 302 Found\r\nlocation: /\r\ncontent-length: 0\r\n\r\n", "it responds with status 302"),
        (b"", "the connection failed"),
    ],
    ids=["too large", "unauthorized", "redirect", "closed"],
)
async def test_unusable_response_of_a_peer_has_a_short_reason(response: bytes, reason: str) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response)
        writer.close()

    client = PeerClient(ClusterTokens("t" * 32))
    async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
        (address,) = addresses(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", "")
        with pytest.raises(PeerUnreachable, match=reason):
            await client.get(address, "/admin/status", 100)
    await client.close()
