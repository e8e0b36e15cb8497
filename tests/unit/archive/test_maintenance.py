"""Drives an archiver's maintenance with a real directory, and with backups that have no state. Rule 54 (archives)."""

import asyncio
import io
from types import SimpleNamespace

import pytest

from oarlock.archive.formats import compress
from oarlock.archive.names import BaseName, ChunkName
from oarlock.archive.objects import load_catalog
from oarlock.archive.writing import maintenance
from oarlock.archive.writing.bases import store_base
from oarlock.archive.writing.members import Download, Members
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.state import ArchiverState, now_ms
from oarlock.errors import CallError
from oarlock.object_store.folder import Folder
from oarlock.object_store.interface import StoreError

DAY_MS = 86_400_000
DIGEST = compress(io.BytesIO(b"content that nobody replays"), _stored := io.BytesIO())
CONTENT = _stored.getvalue()


class Scene(Members):
    """The member's clock stands still at `wall_ms`."""

    def __init__(self, root):
        super().__init__("a", str)
        self.root, self.state, self.wall_ms = root / "archive", ArchiverState(), now_ms()
        self.downloads, self.downloads_fail, self.has_quorum = 0, False, True
        settings = ArchiverSettings(interval_seconds=0.001, keep_seconds=60)
        self.maintenance = maintenance.Maintenance(Folder(self.root, "archive"), self, root, settings, self.state)

    async def page(self, url, after=None):
        return SimpleNamespace(is_confirmed=self.has_quorum, is_leader=True, wall_ms=self.wall_ms)

    announced_digest = DIGEST

    async def download(self, url, timeline, path):
        self.downloads += 1
        if self.downloads_fail:
            raise CallError("the download failed")
        path.write_bytes(CONTENT)
        return Download(now_ms(), self.announced_digest)

    def store(self, timeline, name):
        path = self.root / timeline / name.path
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(CONTENT)
        return path

    def chunk(self, timeline="main"):
        self.store(timeline, name := ChunkName(4, 9, 1, 5 * DAY_MS, 9, self.wall_ms, DIGEST, False))
        return timeline, name

    def old_bases(self, timeline="main"):
        for after, last, days in (0, 3, 3), (3, 4, 2):
            ago_ms = days * DAY_MS
            self.store(
                timeline, ChunkName(after, last, 1, 5 * DAY_MS - ago_ms, last, self.wall_ms - ago_ms, DIGEST, False)
            )
        return [self.store(timeline, BaseName(n, n, self.wall_ms - (5 - n) * DAY_MS, DIGEST, False)) for n in (1, 2)]


@pytest.fixture
async def scene(tmp_path, monkeypatch):
    async def prepare_base(url, path, time_ms, recipients):
        return BaseName(9, 9, time_ms, DIGEST, False, len(CONTENT))

    monkeypatch.setattr(maintenance, "prepare_base", prepare_base)
    monkeypatch.setattr(maintenance, "RETRY_SECONDS", 0.001)
    monkeypatch.setattr(maintenance, "LOG_WAIT_SECONDS", 0)
    scene = Scene(tmp_path)
    task = asyncio.create_task(scene.maintenance.run())
    yield scene
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110
            await asyncio.sleep(0.005)


async def test_a_deleted_base_is_replaced(scene):
    scene.maintenance.on_uploaded(*scene.chunk())
    await until(lambda: scene.state.is_restorable)
    (base,) = scene.root.glob("main/base/*")
    base.unlink()
    await until(base.exists)


async def test_a_base_that_is_not_listed_is_a_problem(scene, tmp_path):
    scene.maintenance.on_uploaded(*scene.chunk())
    (scene.root / "main/base").symlink_to(tmp_path)
    await until(lambda: scene.state.problems or scene.downloads > 1)
    assert "lacks it" in scene.state.status().message


async def test_a_fast_archiver_clock_neither_dates_nor_repeats_a_base(scene):
    scene.wall_ms -= 30 * DAY_MS
    scene.maintenance.on_uploaded(*scene.chunk())
    await until(lambda: scene.state.is_restorable)
    await asyncio.sleep(0.1)
    assert (scene.state.base_ms, scene.downloads) == (scene.wall_ms, 1)


async def test_a_base_that_is_dated_in_the_future_does_not_delay_the_next(scene):
    scene.store("main", BaseName(9, 9, scene.wall_ms + 30 * DAY_MS, DIGEST, False))
    scene.maintenance.on_uploaded(*scene.chunk())
    await until(lambda: scene.downloads)


def test_an_archive_that_ends_in_the_future_does_not_look_current():
    state = ArchiverState(is_restorable=True, protected_ms=now_ms() + DAY_MS)
    state.protected_at -= 100
    assert (state.status().problem, state.status().lag_seconds >= 100) == ("ClockSkew", True)


@pytest.mark.parametrize("event", ["on_rejected", "on_uploaded"])
async def test_retention_needs_neither_an_upload_nor_a_new_base(scene, event):
    scene.downloads_fail = True
    expired, needed = scene.old_bases()
    getattr(scene.maintenance, event)(*scene.chunk())
    await until(lambda: not expired.exists())
    assert (needed.exists(), scene.downloads > 0) == (True, event == "on_uploaded")


async def test_retention_spares_the_timeline_of_another_running_cluster(scene):
    own, running, ended = (scene.old_bases(timeline)[0] for timeline in ("main", "running", "ended"))
    scene.chunk("running")
    scene.maintenance.on_uploaded(*scene.chunk())
    await until(lambda: scene.state.earliest_ms == scene.wall_ms - 3 * DAY_MS)
    assert (own.exists(), running.exists(), ended.exists()) == (False, True, False)


async def test_an_outage_that_interrupts_a_base_does_not_lengthen_the_pauses(scene, monkeypatch):
    monkeypatch.setattr(maintenance, "OUTAGE_RETRY_SECONDS", 0.001)
    scene.downloads_fail = True
    scene.maintenance.on_uploaded(*scene.chunk())
    await until(lambda: scene.downloads)
    scene.has_quorum = False
    await until(lambda: scene.state.failures > 20)  # Doubling pauses would take 17 minutes.


async def test_download_that_differs_from_the_members_digest_is_not_stored(scene):
    scene.announced_digest = "f" * 64
    scene.maintenance.on_uploaded(*scene.chunk())
    await until(lambda: scene.downloads > 1)
    assert not list(scene.root.glob("main/base/*"))
    scene.announced_digest = DIGEST + "f" * 32
    await until(lambda: list(scene.root.glob("main/base/*")))


@pytest.fixture
def locked_bases(monkeypatch):
    """The start of the names of the bases that cannot be deleted."""
    starts, delete = [], Folder.delete

    async def delete_unless_locked(self, name):
        if self.location.endswith("/base") and name.startswith(tuple(starts)):
            raise StoreError("the blob has snapshots")
        await delete(self, name)

    monkeypatch.setattr(Folder, "delete", delete_unless_locked)
    return starts


async def test_a_locked_base_is_named_and_causes_no_gap_alert(scene, locked_bases):
    for last in range(1, 6):
        time_ms = scene.wall_ms - (7 - last) * DAY_MS
        scene.store("main", ChunkName(last - 1, last, 1, (last - 1) * DAY_MS, last, time_ms, DIGEST, False))
    locked, *_ = [
        scene.store("main", BaseName(n, n, scene.wall_ms - (8 - n) * DAY_MS, DIGEST, False)) for n in (0, 1, 4)
    ]
    locked_bases.append(locked.name)
    scene.maintenance.on_uploaded(*scene.chunk())
    await until(lambda: scene.state.problems)
    status = scene.state.status()
    assert (status.problem, status.gaps, scene.state.earliest_ms) == ("PruneFailed", 0, scene.wall_ms - 4 * DAY_MS)
    assert locked.name in status.message
    assert sorted(int(path.name[17:33]) for path in scene.root.glob("main/log/*")) == [1, 4, 5, 9]


async def test_a_wrong_base_that_cannot_be_deleted_does_not_count(tmp_path, locked_bases):
    locked_bases.append("")
    scene, base = Scene(tmp_path), BaseName(9, 9, now_ms(), DIGEST, False, len(CONTENT))
    scene.chunk()
    scene.store("main", base).write_bytes(CONTENT[::-1])
    (source := tmp_path / "base").write_bytes(CONTENT)
    with pytest.raises(StoreError, match="does not match"):
        await store_base(store := Folder(scene.root, "archive"), "main", base, source, "")
    assert not (await load_catalog(store)).ranges
