"""The admin contract over HTTP, against one real member: bootstrap, membership, transfer, barrier, snapshot, reset."""

import asyncio
import shutil
from pathlib import Path
from typing import Any

import pytest
from tests.support.in_process_member import TOKEN, running_member, until
from tests.unit.api.http.support import Port
from tests.unit.api.support import code, status

from oarlock.api.peer_port import PeerApp

NEW = {"id": "m2-0123456789abcdef", "peer_url": "http://127.0.0.1:1", "client_url": "http://127.0.0.1:2"}


async def test_idle_member_reports_its_state_and_is_not_ready(tmp_path: Path) -> None:
    """Rule 16: an Idle member has no cluster, and guesses none."""
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        response = await status(member)
        assert (response.state, response.cluster_id, response.leader) == ("Idle", None, None)
        assert response.configuration is None
        assert (response.name, response.node_id) == ("m1", f"m1-{response.incarnation}")
        assert (response.peer_url, response.client_url) == ("http://127.0.0.1:1", "http://127.0.0.1:2")
        assert (await member.ops.get("/healthz/startup")).status_code == 200
        assert (await member.ops.get("/healthz/live")).status_code == 200
        assert (await member.ops.get("/healthz/ready")).status_code == 503


async def test_bootstrap_is_idempotent_and_rejects_a_different_request_with_409(tmp_path: Path) -> None:
    request = {"request_id": "r1", "cluster_id": "prod"}
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        first = await member.peer.post("/admin/bootstrap", json=request)
        assert first.status_code == 200
        assert first.json()["cluster_id"].startswith("prod+")
        assert first.json()["node_id"] == member.node.node_id
        again = await member.peer.post("/admin/bootstrap", json=request)
        assert again.json() == first.json()
        other = await member.peer.post("/admin/bootstrap", json={**request, "request_id": "r2"})
        assert code(other)[0] == 409
        await until(member.node, lambda: member.node.leader == member.node.node_id)
        assert (await member.client.put("/v1/kv/a", content=b"")).status_code == 201


async def test_writes_wait_for_min_voters(tmp_path: Path) -> None:
    """The latch of bootstrap: 503 not_applied, and not ready, until the configuration has had so many voters."""
    async with running_member(tmp_path / "data", min_voters=3) as member:
        response = await member.client.put("/v1/kv/a", content=b"")
        assert code(response) == (503, "awaiting_members")
        assert response.json()["outcome"] == "not_applied"
        assert int(response.headers["retry-after"]) >= 1
        assert (await member.ops.get("/healthz/ready")).status_code == 503
        assert (await status(member)).configuration.min_voters == 3  # type: ignore[union-attr]
        assert (await member.client.get("/v1/kv/a")).status_code == 404


async def test_configuration_change_requires_the_latest_configuration_id(tmp_path: Path) -> None:
    """Rule 12: the precondition is the place of the latest configuration entry."""
    async with running_member(tmp_path / "data") as member:
        now = (await status(member)).configuration
        assert now is not None
        me = [m.model_dump() for m in now.voters]
        stale = {"voters": me, "learners": [], "if_config": "0.0"}
        assert code(await member.peer.put("/admin/configuration", json=stale)) == (412, "precondition_failed")
        moved = [{**me[0], "client_url": "http://127.0.0.1:3"}]
        change = {"voters": moved, "learners": [], "if_config": now.id}
        response = await member.peer.put("/admin/configuration", json=change)
        assert response.status_code == 200, response.text
        after = (await status(member)).configuration
        assert after is not None
        assert (after.id, after.committed) == (response.json()["id"], True)
        assert after.voters[0].client_url == "http://127.0.0.1:3"
        assert code(await member.peer.put("/admin/configuration", json=change)) == (412, "precondition_failed")


async def test_unreachable_new_member_is_not_added_to_the_configuration(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        now = (await status(member)).configuration
        assert now is not None
        change = {"voters": [m.model_dump() for m in now.voters], "learners": [NEW], "if_config": now.id}
        response = await member.peer.put("/admin/configuration", json=change)
        assert code(response) == (409, "member_unreachable")
        assert response.json()["outcome"] == "not_applied"
        assert (await status(member)).configuration == now


async def test_transfer_to_a_non_member_is_rejected_with_409(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        assert code(await member.peer.post("/admin/transfer", json={"target": NEW["id"]}))[0] == 409
        me = await member.peer.post("/admin/transfer", json={"target": member.node.node_id})
        assert me.json() == {"leader": member.node.node_id, "term": member.node.term}


async def test_leader_only_requests_return_421_on_a_non_leader(tmp_path: Path) -> None:
    """An Idle member leads nothing, and knows nobody who does."""
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        change = {"voters": [NEW], "learners": [], "if_config": "1.1"}
        for response in (
            await member.peer.put("/admin/configuration", json=change),
            await member.peer.post("/admin/transfer", json={"target": NEW["id"]}),
        ):
            assert code(response) == (421, "not_leader")
            assert response.json()["leader"] in ("", None)
            assert response.json()["outcome"] == "not_applied"


async def test_barrier_index_advances_after_a_write(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        first = (await member.peer.get("/admin/barrier")).json()
        await member.client.put("/v1/kv/a", content=b"")
        second = (await member.peer.get("/admin/barrier")).json()
        assert second["index"] > first["index"]
        assert second["term"] == member.node.term


async def test_barrier_without_a_leader_fails_as_not_applied(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        response = await member.peer.get("/admin/barrier?timeout_seconds=0.2")
        assert response.status_code in (503, 504)
        assert response.json()["outcome"] == "not_applied"


async def test_snapshot_is_taken_and_served_with_its_digest(tmp_path: Path) -> None:
    import base64
    import hashlib

    async with running_member(tmp_path / "data") as member:
        await member.client.put("/v1/kv/a", content=b"1")
        taken = (await member.peer.post("/admin/snapshot")).json()
        assert taken["index"] == member.node.status().applied_index
        served = await member.client.get("/v1/snapshot")
        digest = hashlib.sha256(served.content).digest()
        assert digest.hex() == taken["digest"]
        assert served.headers["repr-digest"] == f"sha-256=:{base64.b64encode(digest).decode()}:"
        assert int(served.headers["content-length"]) == len(served.content) == taken["size_bytes"]
        head = await member.client.head("/v1/snapshot")
        assert dict(head.headers) | {"x-request-id": ""} == dict(served.headers) | {"x-request-id": ""}
        await member.client.put("/v1/kv/a", content=b"2")
        last = await member.client.get("/v1/snapshot?fresh=false")
        fresh = await member.client.get("/v1/snapshot")
        assert last.headers["oarlock-snapshot-index"] == str(taken["index"])
        assert int(fresh.headers["oarlock-snapshot-index"]) > taken["index"]
        model = (await status(member)).snapshot
        assert model is not None
        assert model.index == int(fresh.headers["oarlock-snapshot-index"])
        await member.client.put("/v1/kv/a", content=b"3")
        backup = await member.peer.get("/admin/snapshot")
        assert int(backup.headers["oarlock-snapshot-index"]) == member.node.status().applied_index > model.index
        assert int(backup.headers["oarlock-snapshot-revision"]) == member.node.status().revision
        assert backup.content == (await member.client.get("/v1/snapshot")).content


async def test_failure_of_the_first_snapshot_is_reported_in_the_status(tmp_path: Path) -> None:
    """There is none yet to hang the failure on; until one is taken the log only grows."""
    async with running_member(tmp_path / "data") as member:
        assert (await status(member)).snapshot is None
        directory = member.node.directory.snapshots
        shutil.rmtree(directory)
        directory.write_bytes(b"")  # a file where the directory was
        assert code(await member.peer.post("/admin/snapshot"))[1] == "snapshot_failed"
        snapshot = (await status(member)).snapshot
        assert snapshot is not None
        assert snapshot.index == 0
        assert snapshot.failure
        directory.unlink()
        directory.mkdir()
        assert (await member.peer.post("/admin/snapshot")).status_code == 200
        taken = (await status(member)).snapshot
        assert taken is not None
        assert taken.index > 0
        assert taken.failure is None


async def test_reset_is_rejected_for_a_participating_member_or_a_wrong_node_id(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        mine = {"request_id": "r", "node_id": member.node.node_id}
        assert code(await member.peer.post("/admin/reset", json=mine))[0] == 409
        other = await member.peer.post("/admin/reset", json={**mine, "node_id": NEW["id"]})
        assert code(other)[0] == 409
        assert (await status(member)).state == "Participating"


async def test_reset_of_an_idle_member_quarantines_its_data(tmp_path: Path) -> None:
    """Nothing is deleted, the id is new, and the same request gets the same answer."""
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        old = member.node.node_id
        request = {"request_id": "r", "node_id": old}
        response = await member.peer.post("/admin/reset", json=request)
        assert response.status_code == 200, response.text
        assert response.json()["node_id"] == member.node.node_id != old
        assert (tmp_path / "data" / response.json()["quarantine"]).is_dir()
        again = await member.peer.post("/admin/reset", json=request)
        assert again.json() == response.json()


async def test_notes_are_kept_over_a_restart(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        assert (await member.peer.put("/admin/notes", json={"pod_uid": "p1", "volume_uid": "v1"})).status_code == 204
        assert (await member.peer.put("/admin/notes", json={"pod_uid": "p2"})).status_code == 204
        response = await status(member)
        assert (response.pod_uid, response.volume_uid) == ("p2", "v1")
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        response = await status(member)
        assert (response.pod_uid, response.volume_uid) == ("p2", "v1")


async def test_concurrent_backup_downloads_all_succeed(tmp_path: Path) -> None:
    """They read the same file, and LMDB opens none twice."""
    async with running_member(tmp_path / "data") as member:
        for value in (b"1", b"2", b"3"):
            assert (await member.client.put("/v1/kv/a", content=value)).is_success
            responses = await asyncio.gather(*[member.peer.get("/admin/snapshot") for _ in range(4)])
            assert [response.status_code for response in responses] == [200] * 4


async def test_status_accepts_only_an_authenticated_get_without_parameters(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        assert code(await member.peer.get("/admin/status?fresh=1")) == (400, "unknown_parameter")
        refused = await member.peer.post("/admin/status")
        assert (code(refused), refused.headers["allow"]) == ((405, "method_not_allowed"), "GET")
        assert (await member.stranger.get("/admin/status")).status_code == 401
        await status(member)
        assert 'route="GET /admin/status"' in (await member.ops.get("/metrics")).text


async def test_stopping_member_rejects_requests_as_not_applied(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        await member.client.put("/v1/kv/a", content=b"1")
        stopping = asyncio.ensure_future(member.node.stop())
        await asyncio.sleep(0)
        for response in (await member.client.put("/v1/kv/a", content=b"2"), await member.client.get("/v1/kv/a")):
            assert code(response) == (503, "stopping")
            assert response.json()["outcome"] == "not_applied"
        await stopping


@pytest.mark.parametrize(("path", "stays"), [("/raft/stream", False), ("/admin/barrier", True)])
async def test_half_close_ends_a_raft_stream_but_not_an_admin_request(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, path: str, stays: bool
) -> None:
    """One that dies closes its connections, and is missed at once; a caller that only closes its sending side waits."""

    async def lasting(scope: Any, receive: Any, send: Any) -> None:
        while (await receive())["type"] != "http.disconnect":
            pass

    async with running_member(tmp_path / "data") as member:
        monkeypatch.setattr(member.node.transport, "asgi", lasting)
        port = Port()
        port.app = PeerApp(member.node, member.limits, member.counts)  # type: ignore[method-assign]
        protocol, _ = port.connect()
        protocol.data_received(f"GET {path} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {TOKEN}\r\n\r\n".encode())
        await asyncio.sleep(0)
        assert protocol.eof_received() is stays
        protocol.connection_lost(None)
        await port.settle()
