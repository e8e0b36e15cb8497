"""A real Node whose disk runs short: history expires while nobody writes, and what is left over makes room (rules 5,
20, 24, 28). The member's clock is moved by hand, and each round of housekeeping is the test's own."""

import asyncio
import contextlib
import errno
import sys
from collections.abc import Sequence
from pathlib import Path

import pytest
from tests.integration.runtime.support import (
    MB,
    PATIENCE,
    bootstrapped,
    running,
    settings,
    store,
    until,
)
from tests.support.node_control import stop_housekeeping
from tests.support.settings import override
from tests.support.waiting import async_wait_until

from oarlock.kv import compaction, encode_put
from oarlock.kv.retention import RETAIN_MS
from oarlock.machine.errors import StateOutOfSpace
from oarlock.storage.filesystem import RealFiles


class SmallDisk(RealFiles):
    """It says what would be free if it had `capacity_bytes`."""

    def __init__(self, home: Path, capacity_bytes: int) -> None:
        self.home, self.capacity_bytes = home, capacity_bytes

    def free_bytes(self, path: Path) -> int:
        used = 0
        for file in self.home.rglob("*"):
            with contextlib.suppress(FileNotFoundError):
                used += file.stat().st_blocks * 512
        return max(0, self.capacity_bytes - used)


async def test_idle_cluster_writes_one_entry_to_expire_its_history(tmp_path: Path) -> None:
    """Rule 28: cluster time stands still without entries; the one that is due carries the time that makes it due."""
    async with store(tmp_path) as m:
        for n in range(20):
            await m.put(b"hot", b"%d" % n)
        await m.keep_house()
        assert m.revisions() == 20
        before = m.last_index
        await m.keep_house(RETAIN_MS / 1000 + 1)
        await m.keep_house()
        assert m.revisions() == 1
        assert m.last_index == before + 1
        for _ in range(20):
            await m.keep_house(1000)
        assert m.last_index == before + 1


async def test_ballast_exists_before_the_first_write(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule 5: another program may fill the disk before the first round of housekeeping."""
    monkeypatch.setattr("oarlock.runtime.lifecycle.owner.HOUSEKEEPING_SECONDS", 3600)
    async with running(tmp_path, override(settings(tmp_path), ballast_bytes=4096)) as node:
        await until(node, "Idle")
        assert node.directory.ballast.reserved_bytes() == 4096


async def test_idle_member_checks_its_ballast_less_often(tmp_path: Path) -> None:
    async with store(tmp_path, override(settings(tmp_path), idle_file_check_seconds=200)) as m:
        ballast = m.node.directory.ballast
        await m.put(b"a", b"1")
        # The entry that activates the cluster version must not arrive while the member is meant to be idle.
        await async_wait_until(lambda: m.node.driver.replica.version.active == m.node.machine.version)
        await m.keep_house()
        assert ballast.release()
        await m.keep_house()
        assert not ballast.reserved_bytes()
        await m.keep_house(201)
        assert ballast.release()
        await m.put(b"a", b"2")
        await m.keep_house()
        assert ballast.reserved_bytes()


async def test_member_that_is_low_on_space_reserves_its_ballast_as_soon_as_it_fits(tmp_path: Path) -> None:
    disk = SmallDisk(tmp_path, 10 * MB)
    async with store(tmp_path, files=disk) as m:
        await m.keep_house()
        assert (m.low, m.node.directory.ballast.reserved_bytes()) == (True, 0)
        disk.capacity_bytes = 20 * MB
        await m.keep_house()
        assert (m.low, m.node.directory.ballast.reserved_bytes()) == (True, m.node.settings.tuning.ballast_bytes)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has fallocate")
async def test_state_file_has_space_to_grow_that_no_other_program_can_take(tmp_path: Path) -> None:
    async with store(tmp_path) as m:
        for key in (b"a", b"b"):
            await m.put(key, bytes(MB))
            m.node.environment.flush()  # A later commit would use the space that housekeeping has just reserved.
            await m.keep_house()
            status = m.node.environment.path.stat()
            assert status.st_blocks * 512 - status.st_size > MB // 2


async def test_ballast_is_released_for_a_sweep_that_runs_out_of_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rule 5: to free pages, LMDB writes a few first."""
    async with store(tmp_path, override(settings(tmp_path), ballast_bytes=4096)) as m:
        await m.put(b"hot", b"1")
        await m.put(b"hot", b"2")
        await m.keep_house()
        ballast = m.node.directory.ballast
        assert ballast.reserved_bytes() == 4096
        sweep_all = compaction.sweep

        def needs_room(*args: object) -> None:
            if ballast.reserved_bytes():
                raise StateOutOfSpace("no room")
            sweep_all(*args)  # type: ignore[arg-type]

        monkeypatch.setattr(compaction, "sweep", needs_room)
        await m.keep_house(RETAIN_MS / 1000 + 1)
        assert (
            not m.node.housekeeping.maintain()
        )  # The round may have tried this too, if its compaction was applied in time.
        assert m.revisions() == 2
        await m.keep_house()
        assert m.low
        assert m.revisions() == 1
        await m.keep_house()
        assert not m.low
        await m.keep_house()
        assert ballast.reserved_bytes() == 4096


async def test_older_snapshot_is_deleted_for_a_sweep_if_the_ballast_is_too_small(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with store(tmp_path, override(settings(tmp_path), ballast_bytes=4096)) as m:
        assert m.node.driver is not None
        for value in (b"1", b"2"):
            await m.put(b"hot", value)
            await m.node.take_snapshot()
        snapshots = tmp_path / "m/snapshots"
        newest = m.node.driver.data.snapshots.newest
        assert len(list(snapshots.iterdir())) == 2
        sweep_all = compaction.sweep

        def needs_room(*args: object) -> None:
            if len(list(snapshots.iterdir())) > 1:
                raise StateOutOfSpace("no room")
            sweep_all(*args)  # type: ignore[arg-type]

        monkeypatch.setattr(compaction, "sweep", needs_room)
        await m.keep_house(RETAIN_MS / 1000 + 1)
        for _ in range(6):
            await m.keep_house()
        assert m.revisions() == 1
        assert m.node.driver.data.snapshots.newest is not None
        assert newest is not None
        assert m.node.driver.data.snapshots.newest.index >= newest.index, "the newest never goes"


@pytest.mark.ci_cases("12 MB of 100 are live")
@pytest.mark.parametrize("live", [0, 5, 12], ids=lambda live: f"{live} MB of 100 are live")
async def test_puts_are_accepted_again_once_the_history_that_filled_the_disk_expires(tmp_path: Path, live: int) -> None:
    """Rules 5 and 20. What is live fits more than once: cleaning up may need the room of the older snapshot, and a
    second time it finds a store whose file is large and empty."""
    small_disk = override(settings(tmp_path), snapshot_wal_bytes=12 * MB, low_space_bytes=12 * MB, ballast_bytes=MB)
    async with store(tmp_path, small_disk, SmallDisk(tmp_path, 100 * MB)) as m:
        driver = m.node.driver
        assert driver is not None
        await m.keep_house()
        for n in range(live):
            await m.put(b"live/%d" % n, bytes(MB))
        for _ in range(3):
            assert await m.fill() > 5
            assert m.node.directory.files.free_bytes(tmp_path) > 8 * MB
            await m.keep_house(RETAIN_MS / 1000 + 1)
            for _ in range(30):
                newest = driver.data.snapshots.newest
                assert newest is not None
                file = driver.data.snapshots.file_for(newest.digest)
                assert file is not None
                assert file.exists()
                await m.keep_house()
            if len(driver.data.snapshots.inventory.metas) == 1:  # The next entry lets the member replace its fallback.
                await m.put(b"hot", b"")
                await m.keep_house()
            taken = m.node.metrics.snapshots_taken
            await m.put(b"hot", b"")
            for _ in range(8):
                await m.keep_house()
            assert m.node.metrics.snapshots_taken == taken, "nothing is gained by another"


async def test_quarantines_of_removed_members_are_deleted_before_puts_are_rejected(tmp_path: Path) -> None:
    """A volume that has been through four lives: the oldest goes first, no more than is needed, and what may be the
    only correct copy stays, however full the disk."""
    no_ballast = override(settings(tmp_path), low_space_bytes=10 * MB, ballast_bytes=0)
    files = SmallDisk(tmp_path, 1000 * MB)
    async with store(tmp_path, no_ballast, files) as m:
        node = m.node
        for life, removed in enumerate((True, False, True, True)):
            (node.directory.wal / "kept").write_bytes(bytes(20 * MB))
            assert node.driver is not None
            node.driver.replica.reports.states_alike = True  # as a leader says where there are others
            await m.keep_house()
            assert node.lifecycle.parts.identity_writer._saving_alike is not None
            await node.lifecycle.parts.identity_writer._saving_alike
            if removed:
                node.lifecycle.mark_removed("somebody")
            else:
                node.lifecycle.mark_stale("it is of another cluster")
            await node.reset(f"reset {life}", node.node_id)
            await bootstrapped(node, f"life {life}")
            stop_housekeeping(node)

        async def left() -> list[str]:
            await m.keep_house()
            return [one.name for one in node.status().storage.quarantines]

        assert await left() == ["quarantine-1", "quarantine-2", "quarantine-3", "quarantine-4"]
        files.capacity_bytes -= files.free_bytes(tmp_path) - 15 * MB
        assert await left() == ["quarantine-2", "quarantine-3", "quarantine-4"]
        assert not m.low
        files.capacity_bytes -= 70 * MB
        assert await left() == ["quarantine-2"]
        assert (tmp_path / "m/quarantine-2/wal/kept").exists()


class FullUntilDiscarded(RealFiles):
    """No room for a directory as long as there is a quarantine."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self.refused = 0

    def mkdir(self, path: Path) -> None:
        if path.name == "snapshots" and (self.home / "quarantine-1").exists():
            self.refused += 1
            raise OSError(errno.ENOSPC, "full")
        super().mkdir(path)


async def test_startup_on_a_full_disk_deletes_the_quarantine_of_a_removed_member(tmp_path: Path) -> None:
    """Housekeeping begins only after it."""
    async with store(tmp_path) as m:
        assert m.node.driver is not None
        m.node.driver.replica.reports.states_alike = True
        await m.keep_house()
        m.node.lifecycle.mark_removed("somebody")
        await m.node.reset("reset", m.node.node_id)
        await until(m.node, "Idle")
    (tmp_path / "m/snapshots").rmdir()
    files = FullUntilDiscarded(tmp_path / "m")
    async with store(tmp_path, files=files) as m:
        assert files.refused == 1
        await m.put(b"hot", b"1")


class FullLog(RealFiles):
    """While it is full, nothing more can be written to the log."""

    full = False

    def write_durably(self, handle: int, parts: Sequence[bytes], offset: int) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "full")
        super().write_durably(handle, parts, offset)


async def test_housekeeping_continues_while_a_write_waits_for_space(tmp_path: Path) -> None:
    """Rule 5: what makes room is let go of there."""
    files = FullLog()
    async with store(tmp_path, files=files) as m:
        files.full = True
        write = m.node.propose(encode_put(b"hot", b"1"))
        async with asyncio.timeout(PATIENCE):
            while not m.node.driver.data.log_tail.disk_full:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            await m.node.housekeeping.run()
            assert not write.done()
            files.full = False
            await write


async def test_extended_history_uses_only_space_that_the_volume_can_spare(tmp_path: Path) -> None:
    """With `all`, a slow writer would fill any disk. The history is compacted long before, and no put is rejected."""
    unlimited = override(
        settings(tmp_path), keep_revisions=None, snapshot_wal_bytes=4 * MB, low_space_bytes=4 * MB, ballast_bytes=0
    )
    async with store(tmp_path, unlimited, SmallDisk(tmp_path, 80 * MB)) as m:
        kept = []
        for _ in range(30):
            await m.put(b"hot", bytes(MB))
            await m.keep_house(RETAIN_MS / 1000 + 1)
            kept.append(m.revisions())
            assert not m.low
        assert kept[:5] == [1, 2, 3, 4, 5]
        assert m.node.environment.path.stat().st_size < 80 * MB // 5


@pytest.mark.long
async def test_history_by_age_uses_only_space_that_the_volume_can_spare(tmp_path: Path) -> None:
    one_day = override(
        settings(tmp_path),
        keep_history_seconds=86_400,
        snapshot_wal_bytes=4 * MB,
        low_space_bytes=4 * MB,
        ballast_bytes=0,
    )
    async with store(tmp_path, one_day, SmallDisk(tmp_path, 80 * MB)) as m:
        kept = []
        for _ in range(20):
            await m.put(b"hot", bytes(MB))
            await m.keep_house(RETAIN_MS / 1000 + 1)
            kept.append(m.revisions())
        assert kept[:5] == [1, 2, 3, 4, 5]
        assert max(kept) < 16
