"""The simulated disk loses exactly those parts of `state/` that rule 46 (checkpoints) does not rely on."""

import random
from pathlib import Path

import pytest
from tests.simulation.infrastructure.disk import Disk
from tests.simulation.infrastructure.state_files import PAGE_BYTES
from tests.support.disk.fake_filesystem import failing, healthy

from oarlock.storage.directory import DataDirectory
from oarlock.storage.filesystem import write_file

OLD, NEW = b"o" * PAGE_BYTES, b"n" * PAGE_BYTES


def disks_with_a_durable_file(root: Path) -> list[tuple[Disk, Path]]:
    disks = [Disk(random.Random(seed), root / str(seed)) for seed in range(30)]
    for disk in disks:
        DataDirectory.open(disk.root, "member", disk)
        disk.mkdir(disk.state.path)
        write_file(disk, disk.state.path / "file", OLD * 2)
        disk.sync_directory(disk.state.path)
        disk.sync_directory(disk.root)
    return [(disk, disk.state.path / "file") for disk in disks]


def test_power_loss_damages_only_unsynced_pages_and_the_length(tmp_path: Path) -> None:
    contents = []
    for disk, path in disks_with_a_durable_file(tmp_path):
        path.write_bytes(OLD + NEW * 3)
        disk.kill()
        assert path.read_bytes() == OLD + NEW * 3
        disk.power_loss()
        contents.append(path.read_bytes())
    assert {content[:PAGE_BYTES] for content in contents} == {OLD}
    assert {content[PAGE_BYTES : 2 * PAGE_BYTES] for content in contents} > {OLD, NEW}
    assert {len(content) / PAGE_BYTES for content in contents} == {2, 3, 4}


def test_pages_of_a_failed_sync_are_lost_unless_they_are_written_again(tmp_path: Path) -> None:
    contents = []
    for disk, path in disks_with_a_durable_file(tmp_path):
        handle = disk.open(path)
        disk.write(handle, (NEW, NEW), 0)
        disk.fail = failing("sync")
        with pytest.raises(OSError, match="injected"):
            disk.sync(handle)
        disk.fail = healthy
        disk.write_durably(handle, (NEW,), 0)
        assert path.read_bytes() == NEW * 2
        disk.power_loss()
        contents.append(path.read_bytes())
    assert {content[:PAGE_BYTES] for content in contents} == {NEW}
    assert NEW + OLD in contents


def test_unsynced_names_are_independent_but_a_rename_is_atomic(tmp_path: Path) -> None:
    listings = set()
    for disk, path in disks_with_a_durable_file(tmp_path):
        disk.rename(path, path.with_name("moved"))
        write_file(disk, path.with_name("new"), NEW)
        disk.power_loss()
        listings.add(" ".join(disk.listdir(path.parent)))
    assert listings == {"file", "moved", "file new", "moved new"}
