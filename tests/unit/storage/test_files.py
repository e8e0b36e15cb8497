"""The real file system's edges, and that the simulated one forgets what it should and nothing else."""

import errno
import fcntl
import mmap
import os
import random
from pathlib import Path

import pytest
from structlog.testing import capture_logs
from tests.support.disk.fake_filesystem import SECTOR, Crash, SimulatedFiles, crash_at, failing, healthy

from oarlock.storage.filesystem import FREE_BYTES, RealFiles, read_file, remove_tree, replace_file, write_file

ROOT = Path("/")


def test_short_writes_are_completed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The kernel may write less than it was given; storage never takes that for a whole write."""
    files = RealFiles()
    handle = files.create(tmp_path / "file")
    real = os.pwritev
    monkeypatch.setattr(os, "pwritev", lambda fd, buffers, *rest: real(fd, [b"".join(buffers)[:5]], *rest))
    files.write(handle, (b"0123", b"4567", b"89"), 3)
    monkeypatch.undo()
    assert files.read(handle, 100, 0) == b"\0\0\x000123456789"
    many = [bytes([number % 256]) for number in range(3000)]
    files.write(handle, many, 0)
    assert files.read(handle, 3000, 0) == b"".join(many)
    files.close(handle)


def test_short_reads_are_completed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    files = RealFiles()
    write_file(files, tmp_path / "file", b"0123456789")
    real = os.pread
    monkeypatch.setattr(os, "pread", lambda fd, length, offset: real(fd, min(3, length), offset))
    assert read_file(files, tmp_path / "file") == b"0123456789"


@pytest.mark.parametrize("code", [errno.EMFILE, errno.ENFILE])
def test_storage_retries_when_file_descriptors_run_out(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    """Nothing has been written when the kernel says so: it is no failed write, and ends nothing (rule 5)."""
    replace_file(RealFiles(), tmp_path / "file", b"a")
    pauses: list[float] = []
    real, listdir = os.open, os.listdir

    def refused(call: object, *arguments: object) -> object:
        if len(pauses) % 3 < 2:  # the third try succeeds
            raise OSError(code, os.strerror(code))
        pauses.append(0)
        return call(*arguments)  # type: ignore[operator]

    monkeypatch.setattr(os, "open", lambda *arguments: refused(real, *arguments))
    monkeypatch.setattr(os, "listdir", lambda path: refused(listdir, path))
    monkeypatch.setattr(RealFiles, "pause", pauses.append)
    files = RealFiles()
    with capture_logs() as lines:
        assert files.listdir(tmp_path) == ["file"]
        assert read_file(files, tmp_path / "file") == b"a"
        replace_file(files, tmp_path / "file", b"b")  # makes a file, and syncs its directory
    assert len(pauses) == 4 * 3
    assert [line["event"] for line in lines] == 4 * ["open_files_exhausted"]
    monkeypatch.undo()
    assert read_file(files, tmp_path / "file") == b"b"


def test_replacing_leaves_no_temporary_file(tmp_path: Path) -> None:
    files = RealFiles()
    replace_file(files, tmp_path / "file", b"a")
    replace_file(files, tmp_path / "file", b"b")
    assert read_file(files, tmp_path / "file") == b"b"
    assert files.listdir(tmp_path) == ["file"]


def test_remove_tree_deletes_nested_directories(tmp_path: Path) -> None:
    files = RealFiles()
    (tmp_path / "a" / "b").mkdir(parents=True)
    (tmp_path / "a" / "b" / "c").write_text("c")
    remove_tree(files, tmp_path / "a")
    assert files.listdir(tmp_path) == []


# --- the simulated disk


@pytest.fixture
def disk() -> SimulatedFiles:
    return SimulatedFiles(random.Random(1))


def test_unsynced_contents_are_lost_by_sectors(disk: SimulatedFiles) -> None:
    write_file(disk, ROOT / "file", b"a" * 4 * SECTOR)
    disk.sync_directory(ROOT)
    handle = disk.open(ROOT / "file")
    disk.write(handle, (b"b" * 4 * SECTOR,), 0)
    assert read_file(disk, ROOT / "file") == b"b" * 4 * SECTOR
    disk.power_loss(0.5)
    left = read_file(disk, ROOT / "file")
    sectors = [left[at : at + SECTOR] for at in range(0, len(left), SECTOR)]
    assert {bytes(set(sector)) for sector in sectors} == {b"a", b"b"}


def test_unsynced_directory_entries_are_lost_independently(disk: SimulatedFiles) -> None:
    disk.mkdir(ROOT / "d")
    disk.sync_directory(ROOT)
    seen = set()
    for seed in range(60):
        disk = SimulatedFiles(random.Random(seed))
        write_file(disk, ROOT / "old", b"1")
        disk.sync_directory(ROOT)
        write_file(disk, ROOT / "new", b"2")
        disk.rename(ROOT / "old", ROOT / "moved")
        disk.power_loss(0.5)
        seen.add(tuple(disk.listdir(ROOT)))
    assert seen == {("old",), ("moved",), ("new", "old"), ("moved", "new")}


def test_rename_between_directories_is_atomic() -> None:
    seen = set()
    for seed in range(40):
        disk = SimulatedFiles(random.Random(seed))
        for name in ("x", "y"):
            disk.mkdir(ROOT / name)
        write_file(disk, ROOT / "x" / "file", b"1")
        for path in (ROOT, ROOT / "x", ROOT / "y"):
            disk.sync_directory(path)
        disk.rename(ROOT / "x" / "file", ROOT / "y" / "file")
        if seed % 2:
            disk.sync_directory(ROOT / "y")
        disk.power_loss(0.5)
        seen.add((seed % 2, *disk.listdir(ROOT / "x"), "|", *disk.listdir(ROOT / "y")))
    assert seen == {(0, "file", "|"), (0, "|", "file"), (1, "|", "file")}


def test_a_rename_whose_target_was_not_synced_may_lose_the_file() -> None:
    seen = set()
    for seed in range(20):
        disk = SimulatedFiles(random.Random(seed))
        for name in ("x", "y"):
            disk.mkdir(ROOT / name)
        write_file(disk, ROOT / "x" / "file", b"1")
        for path in (ROOT, ROOT / "x", ROOT / "y"):
            disk.sync_directory(path)
        disk.rename(ROOT / "x" / "file", ROOT / "y" / "file")
        disk.sync_directory(ROOT / "x")
        disk.power_loss(0.5)
        assert disk.listdir(ROOT / "x") == []
        seen.add(tuple(disk.listdir(ROOT / "y")))
    assert seen == {(), ("file",)}


def test_a_failed_sync_leaves_clean_pages(disk: SimulatedFiles) -> None:
    """ATC '20: the contents stay readable, a later sync succeeds, and still they are lost."""
    handle = disk.create(ROOT / "file")
    disk.sync_directory(ROOT)
    disk.write(handle, (b"data",), 0)
    disk.fail = failing("sync")
    with pytest.raises(OSError, match="injected"):
        disk.sync(handle)
    disk.fail = healthy
    disk.sync(handle)
    assert read_file(disk, ROOT / "file") == b"data"
    disk.power_loss(1)
    assert read_file(disk, ROOT / "file") == b""


def test_killing_the_process_loses_nothing_written(disk: SimulatedFiles) -> None:
    handle = disk.create(ROOT / "file")
    disk.write(handle, (b"data",), 0)
    disk.kill()
    assert read_file(disk, ROOT / "file") == b"data"
    with pytest.raises(KeyError):
        disk.write(handle, (b"late",), 0)


def test_simulated_disk_injects_enospc_crashes_bit_flips_and_lost_syncs(disk: SimulatedFiles) -> None:
    disk.capacity_bytes = 10
    with pytest.raises(OSError, match="no space") as caught:
        write_file(disk, ROOT / "file", b"x" * 11)
    assert caught.value.errno == errno.ENOSPC
    disk.capacity_bytes = None
    disk.fail = crash_at(1)
    with pytest.raises(Crash):
        write_file(disk, ROOT / "other", b"x")
    disk.fail = healthy
    write_file(disk, ROOT / "third", b"\0")
    disk.flip(ROOT / "third", 0, 2)
    assert disk.contents(ROOT / "third") == b"\4"
    disk.sync_directory(ROOT)
    disk.lying = True
    write_file(disk, ROOT / "fourth", b"x")
    disk.sync_directory(ROOT)
    disk.power_loss(0)
    assert "third" in disk.listdir(ROOT)
    assert "fourth" not in disk.listdir(ROOT)


LARGE = b"x" * (2 * FREE_BYTES + 5)


@pytest.mark.parametrize(("seconds", "sizes"), [(600, [2 * FREE_BYTES, FREE_BYTES, 0]), (0, [])])
def test_large_file_is_truncated_in_steps_after_its_unlink_is_durable(tmp_path, monkeypatch, seconds, sizes) -> None:
    monkeypatch.setattr("oarlock.storage.filesystem.FREE_SECONDS", seconds)
    path, steps = tmp_path / "large", []

    class Watched(RealFiles):
        def sync_directory(self, directory: Path) -> None:
            steps.append(self.listdir(directory))

        def truncate(self, handle: int, length: int) -> None:
            super().truncate(handle, length)
            steps.append(self.size(handle))

    path.write_bytes(LARGE)
    Watched().unlink_gradually(path)
    assert steps == ([[], *sizes] if hasattr(fcntl, "F_SETLEASE") else [])  # Only Linux can rule out other readers.
    with pytest.raises(FileNotFoundError):
        Watched().unlink_gradually(path)


def test_deleted_file_stays_intact_for_readers_mappings_and_hard_links(tmp_path: Path) -> None:
    """A backup that is being downloaded, a tool that has mapped it, a copy made of hard links."""
    opened, mapped, linked, other = (tmp_path / name for name in ("opened", "mapped", "linked", "other"))
    for path in (opened, mapped, linked):
        path.write_bytes(LARGE)
    other.hardlink_to(linked)
    (tmp_path / "symbolic").symlink_to(other)
    with mapped.open("rb") as file:
        view = mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ)
    with opened.open("rb") as reader, view:
        for path in (opened, mapped, linked, tmp_path / "symbolic"):
            RealFiles().unlink_gradually(path)
        assert [len(reader.read()), view.size(), other.stat().st_size] == [len(LARGE)] * 3
    assert list(tmp_path.iterdir()) == [other]
