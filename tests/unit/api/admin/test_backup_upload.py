"""An Idle member takes a backup over its admin port, and begins a cluster with it (rules 16 and 35)."""

import asyncio
import gzip
import hashlib
import shutil
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest
from tests.support.in_process_member import TOKEN, RunningMember, running_member, until
from tests.unit.api.http.support import Port
from tests.unit.api.support import code, status
from tests.unit.machine.support import OLD

from oarlock.api.peer_port import PeerApp
from oarlock.runtime.admin.cluster_operations import finish_bootstrap
from oarlock.runtime.identity_writer import IdentityWriter
from oarlock.storage.filesystem import RealFiles

BACKUP = gzip.decompress(OLD.read_bytes())
DIGEST = hashlib.sha256(BACKUP).hexdigest()
REQUEST = {"request_id": "r1", "cluster_id": "prod", "restore": {"digest": DIGEST}}


async def send(
    member: RunningMember, data: bytes | AsyncIterator[bytes] = BACKUP, digest: str = DIGEST
) -> httpx.Response:
    return await member.peer.put(f"/admin/backups/{digest}", content=data)


async def test_bootstrap_from_a_backup_restores_the_keys_and_is_idempotent(tmp_path: Path) -> None:
    data = tmp_path / "data"
    async with running_member(data, bootstrap=False) as member:
        assert code(await member.peer.post("/admin/bootstrap", json=REQUEST)) == (409, "no_such_backup")
        assert (await send(member)).json() == {"digest": DIGEST, "size_bytes": len(BACKUP)}
        first, again = await asyncio.gather(*(member.peer.post("/admin/bootstrap", json=REQUEST) for _ in range(2)))
        assert first.status_code == 200, first.text
        assert first.json()["restored"]["keys"] == 3
        assert again.json() == first.json()
        assert code(await member.peer.post("/admin/bootstrap", json={**REQUEST, "restore": None}))[0] == 409
        assert code(await send(member)) == (409, "not_idle")
        await until(member.node, lambda: member.node.leader == member.node.node_id)
        response = await member.client.get("/v1/kv/app/a")
        assert (response.text, response.headers["etag"]) == ("one", '"4"')
        written = await member.client.put("/v1/kv/new", content=b"1")
        assert written.json()["revision"] == first.json()["restored"]["revision"] + 1
        assert not (data / "restore").exists()
    async with running_member(data, bootstrap=False) as member:
        await until(member.node, lambda: member.node.leader == member.node.node_id)
        assert (await member.client.get("/v1/kv/new")).text == "1"
        assert (await member.peer.post("/admin/bootstrap", json=REQUEST)).json() == first.json()


async def test_restore_accepts_only_the_backup_that_the_request_names(tmp_path: Path) -> None:
    other_backup = {**REQUEST, "restore": {"digest": "0" * 64}}
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        assert (await send(member)).status_code == 200
        response = await member.peer.post("/admin/bootstrap", json=other_backup)
        assert (response.status_code, response.json().get("code")) == (409, "no_such_backup")
        assert (await member.peer.post("/admin/bootstrap", json=REQUEST)).status_code == 200
        response = await member.peer.post("/admin/bootstrap", json=other_backup)
        assert (response.status_code, response.json().get("code")) == (409, "already_bootstrapped")


@pytest.mark.slow
async def test_unusable_backup_is_rejected_and_the_member_stays_idle(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unmeasured() -> AsyncIterator[bytes]:
        yield BACKUP

    async with running_member(tmp_path / "data", bootstrap=False) as member:
        assert code(await send(member, digest="0" * 64)) == (400, "wrong_digest")
        assert code(await send(member, digest="backup")) == (400, "invalid_argument")
        assert code(await send(member, unmeasured())) == (411, "length_required")
        other = b"no backup" * 1000
        digest = hashlib.sha256(other).hexdigest()
        assert (await send(member, other, digest)).status_code == 200
        response = await member.peer.post("/admin/bootstrap", json={**REQUEST, "restore": {"digest": digest}})
        assert code(response) == (422, "bad_backup")
        assert "oarlock snapshot save" in response.json()["detail"]
        assert (await send(member)).status_code == 200
        absent = {**REQUEST, "restore": {"digest": DIGEST, "prefix": "none/"}}
        assert code(await member.peer.post("/admin/bootstrap", json=absent)) == (422, "bad_backup")
        with monkeypatch.context() as full:
            full.setattr(member.node.directory, "free_bytes", lambda: 2 * len(BACKUP) - 1)
            assert code(await send(member)) == (507, "out_of_space")
        assert (await status(member)).state == "Idle"
        one = {**REQUEST, "restore": {"digest": DIGEST, "prefix": "app/"}}
        response = await member.peer.post("/admin/bootstrap", json=one)
        assert response.json()["restored"]["keys"] == 2


async def test_housekeeping_does_not_bootstrap_a_second_cluster_during_a_restore(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It finishes bootstraps that were broken off, and finds one here before the member begins anew."""
    update = IdentityWriter.update

    async def late(writer: IdentityWriter, *expected: object, **changes: object) -> bool:
        has_changed = await update(writer, *expected, **changes)
        if "cluster_id" in changes:
            await finish_bootstrap(member.node.lifecycle)
        return has_changed

    async with running_member(tmp_path / "data", bootstrap=False) as member:
        assert (await send(member)).status_code == 200
        with monkeypatch.context() as patched:
            patched.setattr(IdentityWriter, "update", late)
            assert (await member.peer.post("/admin/bootstrap", json=REQUEST)).status_code == 200
        await until(member.node, lambda: member.node.leader == member.node.node_id)
        assert (await member.client.get("/v1/kv/app/a")).text == "one"


async def test_slow_upload_succeeds_and_an_aborted_upload_leaves_no_files(tmp_path: Path) -> None:
    head = f"PUT /admin/backups/{DIGEST} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {TOKEN}\r\n"
    partial = f"{head}content-length: {len(BACKUP)}\r\n\r\n".encode() + BACKUP[:10_000]
    home = tmp_path / "data" / "restore"
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        port = Port()
        port.app = PeerApp(member.node, member.limits, member.counts)  # type: ignore[method-assign]
        protocol, transport = port.connect()
        protocol.data_received(partial)
        await until(member.node, (home / "partial" / "state.mdb").exists)
        protocol.sweep(asyncio.get_running_loop().time() + 3600)
        protocol.data_received(BACKUP[10_000:])
        await port.settle()
        assert transport.written.startswith(b"HTTP/1.1 200")
        assert (home / "received" / "state.mdb").read_bytes() == BACKUP
        protocol, _ = port.connect()
        protocol.data_received(partial)
        await until(member.node, (home / "partial" / "state.mdb").exists)
        protocol.connection_lost(None)
        await port.settle()
        assert not home.exists()


@pytest.mark.slow
async def test_unused_backup_is_deleted_after_bootstrap(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data", bootstrap=False) as member:
        assert (await send(member)).status_code == 200
        assert (await member.peer.post("/admin/bootstrap", json={**REQUEST, "restore": None})).status_code == 200
        await until(member.node, lambda: not (tmp_path / "data" / "restore").exists())


@pytest.mark.slow
async def test_crash_at_any_step_leaves_the_member_idle_or_fully_restored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The disk as it is before each change of a name; then a member starts on it."""
    data, copies = tmp_path / "data", []
    rename, lock = RealFiles.rename, threading.Lock()

    def noted(files: RealFiles, old: Path, new: Path) -> None:
        with lock:  # Another thread must not rename a file while it is being copied.
            copies.append(tmp_path / f"copy-{len(copies)}")
            shutil.copytree(data, copies[-1])
            rename(files, old, new)

    async with running_member(data, bootstrap=False) as member:
        monkeypatch.setattr(RealFiles, "rename", noted)
        await send(member)
        assert (await member.peer.post("/admin/bootstrap", json=REQUEST)).status_code == 200
        monkeypatch.undo()
    found = []
    for copy in copies:
        async with running_member(copy, bootstrap=False) as member:
            await until(member.node, lambda: member.node.driver is not None)
            found.append((await status(member)).cluster_id is not None)
            if not found[-1]:
                assert not (copy / "restore").exists()
                assert (await send(member)).status_code == 200
                assert (await member.peer.post("/admin/bootstrap", json=REQUEST)).status_code == 200
            await until(member.node, lambda: member.node.leader == member.node.node_id)
            assert (await member.client.get("/v1/kv/app/a")).text == "one"
    assert found == sorted(found)
    assert {False, True} == set(found)
