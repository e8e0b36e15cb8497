"""When a member compresses its older snapshot, and what it does if it needs that one (rules 5, 19 and 34)."""

import hashlib
import math

import pytest
from tests.support.in_process_member import running_member, until
from tests.unit.runtime.support import rot

from oarlock.kv import KvMachine
from oarlock.runtime.lifecycle import owner
from oarlock.runtime.snapshots import paced_sync, schedule
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.wal import Wal

VALUE = b"0123456789" * 120_000
FREE = 1 << 30


@pytest.fixture(autouse=True)
def housekeeping_by_hand(monkeypatch):
    monkeypatch.setattr(owner, "HOUSEKEEPING_SECONDS", 3600)
    monkeypatch.setattr(RealFiles, "free_bytes", lambda *_: FREE)
    monkeypatch.setattr(schedule, "MAX_WORK_SHARE", math.inf)  # The rest would hide the other reasons to wait.


async def two_snapshots(member):
    taken = []
    for key in "ab":
        (await member.client.put(f"/v1/kv/{key}", content=VALUE)).raise_for_status()
        taken.append(await member.node.take_snapshot())
    return taken


async def keep_house(member):
    await member.node.housekeeping.run()
    snapshots = member.node.driver.data.snapshots
    await until(member.node, lambda: not (snapshots.compressor.task or snapshots.is_taking or snapshots._checking))


def files(directory):
    return [path.name for path in sorted(directory.glob("snapshots/[0-9]*/state.*"))]


@pytest.mark.slow
async def test_older_snapshot_is_compressed_and_its_space_stays_reserved(tmp_path):
    async with running_member(tmp_path) as member:
        older, _ = await two_snapshots(member)
        await keep_house(member)
        await keep_house(member)
        assert files(tmp_path) == ["state.mdb.zst", "state.mdb"]
        assert member.node.driver.data.snapshots.file_for(older.digest) is None
        assert FREE - older.size_bytes < member.node.lifecycle.parts.disk.free_bytes < FREE - len(VALUE)


@pytest.mark.slow
@pytest.mark.parametrize("why", ["an old version", "a transfer", "a transfer that begins meanwhile", "no room"])
async def test_compression_is_skipped_for_old_versions_transfers_or_low_space(tmp_path, monkeypatch, why):
    if why == "an old version":
        monkeypatch.setattr(KvMachine, "version", 1)
    async with running_member(tmp_path) as member:
        member.node.driver.replica.writes.awaits_version = False
        older, newest = await two_snapshots(member)
        if why == "no room":
            monkeypatch.setattr(RealFiles, "free_bytes", lambda *_: newest.size_bytes + older.size_bytes // 2)
        if why.endswith("meanwhile"):
            member.node.driver.data.snapshots.compressor.start(older)
        if why.startswith("a transfer"):
            member.node.driver.data.snapshots.record_transfer("peer", older.digest)
        await keep_house(member)
        assert files(tmp_path) == ["state.mdb", "state.mdb"]


@pytest.mark.slow
async def test_space_planning_uses_the_compressed_size_of_the_older_snapshot(tmp_path, monkeypatch):
    async with running_member(tmp_path) as member:
        await two_snapshots(member)
        await keep_house(member)
        monkeypatch.setattr(RealFiles, "free_bytes", lambda *_: 0)
        rooms = []
        monkeypatch.setattr(
            schedule, "next_step", lambda space, **_: rooms.append(space) or schedule.SpaceAction.NOTHING
        )
        monkeypatch.setattr(Wal, "releasable_bytes", lambda *_: 0)
        await keep_house(member)
        (file,) = tmp_path.glob("snapshots/*/*.zst")
        assert [space.free + space.older for space in rooms] == [file.stat().st_size]
        assert member.node.status().storage.free_bytes == 0


@pytest.mark.slow
async def test_compression_does_not_touch_the_newest_snapshot(tmp_path):
    async with running_member(tmp_path) as member:
        _, newest = await two_snapshots(member)
        member.node.driver.data.snapshots.file_for(newest.digest).with_name("meta").write_bytes(b"rotten")
        await keep_house(member)
        assert (
            hashlib.sha256((await member.client.get("/v1/snapshot?fresh=false")).content).hexdigest() == newest.digest
        )


@pytest.mark.slow
async def test_snapshot_found_damaged_during_compression_is_quarantined(tmp_path):
    async with running_member(tmp_path) as member:
        older, _ = await two_snapshots(member)
        snapshots = member.node.driver.data.snapshots
        rot(snapshots.file_for(older.digest))
        await keep_house(member)
        await until(member.node, lambda: snapshots.inventory.damaged)
        assert files(tmp_path) == ["state.mdb"]


@pytest.mark.slow
@pytest.mark.parametrize("then", ["housekeeping", "a full disk", "a backup"])
async def test_member_starts_from_a_compressed_snapshot_and_takes_a_new_one(tmp_path, monkeypatch, then):
    async with running_member(tmp_path) as member:
        older, newest = await two_snapshots(member)
        await keep_house(member)
        rot(member.node.driver.data.snapshots.file_for(newest.digest))
    for state in (tmp_path / "state").iterdir():
        state.unlink()
    async with running_member(tmp_path, bootstrap=False) as member:
        assert [(await member.client.get(f"/v1/kv/{key}")).content for key in "ab"] == [VALUE, VALUE]
        snapshots = member.node.driver.data.snapshots
        assert snapshots.newest == older
        if then == "a full disk":
            monkeypatch.setattr(RealFiles, "free_bytes", lambda *_: 0 if any(tmp_path.glob("*/damaged-*")) else FREE)
        if then != "a backup":
            await keep_house(member)
        else:
            backup = await member.client.get("/v1/snapshot?fresh=false")
            assert hashlib.sha256(backup.content).hexdigest() == snapshots.newest.digest
        assert files(tmp_path) == ["state.mdb.zst", "state.mdb"]


@pytest.mark.slow
async def test_copy_of_a_snapshot_is_flushed_to_disk_in_steps(tmp_path, monkeypatch):
    async with running_member(tmp_path) as member:
        _, newest = await two_snapshots(member)
        steps = []
        monkeypatch.setattr(paced_sync, "STEP_BYTES", 1 << 20)
        monkeypatch.setattr(RealFiles, "write_back", lambda _, handle, length, offset: steps.append((offset, length)))
        await member.node.driver.data.snapshots.inventory.copy_to(newest, tmp_path / "copy")
        assert steps == [(0, 1 << 20), (1 << 20, 1 << 20)]
