"""What a reset has set aside, and which of it may be deleted without a person."""

import random

import msgspec
import pytest
from tests.support.disk.fake_filesystem import Crash, SimulatedFiles, crash_at, failing, healthy
from tests.unit.storage.support import PATH, open_directory, put

from oarlock.storage.directory import DataDirectory
from oarlock.storage.quarantine import QuarantineCause, QuarantineReason

DATA = 1000


def set_aside(
    disk: SimulatedFiles,
    why: QuarantineCause = QuarantineCause.REMOVED,
    *,
    alike: bool | None = True,
    cluster_id: str | None = "c+1",
) -> DataDirectory:
    directory = open_directory(disk)
    put(disk, directory.wal / "file", bytes(DATA))
    put(disk, directory.state / "file", bytes(DATA))
    directory.save(msgspec.structs.replace(directory.identity, cluster_id=cluster_id, states_alike=alike))
    directory.quarantine("", why, "a sentence")
    return directory


@pytest.fixture
def disk() -> SimulatedFiles:
    made = SimulatedFiles(random.Random(0))
    made.mkdir(PATH.parent)
    return made


def test_the_data_of_a_removed_member_is_deleted(disk: SimulatedFiles) -> None:
    directory = set_aside(disk)
    old = directory.identity
    [found] = directory.quarantines()
    assert found.reason is not None
    assert found.reason.why == "removed"
    assert found.reason.detail == "a sentence"
    assert found.reason.node_id != old.node_id
    assert 2 * DATA < found.size_bytes < 3 * DATA
    assert found.expendable
    directory.discard_quarantine(found.name)
    assert directory.quarantines() == ()
    assert not [name for name in disk.listdir(PATH) if "quarantine" in name]


@pytest.mark.parametrize(
    "arguments",
    [
        {"why": QuarantineCause.CORRUPT},
        {"why": QuarantineCause.STALE},
        {"why": QuarantineCause.NOT_A_MEMBER},
        {"alike": False},
        {"alike": None},
        {"cluster_id": None},
    ],
    ids=str,
)
def test_quarantine_that_may_be_the_only_correct_copy_is_kept(disk: SimulatedFiles, arguments: dict) -> None:
    stays(disk, set_aside(disk, **arguments))


def stays(disk: SimulatedFiles, directory: DataDirectory) -> None:
    [found] = directory.quarantines()
    assert not found.expendable
    assert found.size_bytes > 2 * DATA
    with pytest.raises(ValueError, match="the only correct copy"):
        directory.discard_quarantine(found.name)
    assert disk.exists(PATH / found.name / "wal/file")


def test_quarantine_without_a_reason_file_is_kept(disk: SimulatedFiles) -> None:
    """Of a version that noted none."""
    directory = set_aside(disk)
    disk.unlink(PATH / "quarantine-1/reason")
    stays(disk, directory)


def test_quarantine_with_a_damaged_or_newer_reason_file_is_kept(disk: SimulatedFiles) -> None:
    directory = set_aside(disk)
    path = PATH / "quarantine-1/reason"
    for at in range(len(disk.contents(path))):
        disk.flip(path, at, 0)
        assert not directory.quarantines()[0].expendable
        disk.flip(path, at, 0)
    assert directory.quarantines()[0].expendable
    newer = QuarantineReason(format=2, why="removed", detail="", node_id="a-1", cluster_id="c", states_alike=True)
    assert not newer.expendable


def test_crash_during_deletion_leaves_no_partial_quarantine() -> None:
    outcomes = set()
    for at in range(20):
        disk = SimulatedFiles(random.Random(at))
        disk.mkdir(PATH.parent)
        disk.sync_directory(PATH.parent.parent)
        directory = set_aside(disk)
        disk.fail = crash_at(at)
        try:
            directory.discard_quarantine("quarantine-1")
        except Crash:
            disk.fail = healthy
            disk.power_loss()
        disk.fail = healthy
        left = open_directory(disk) if disk.open_handles() == 0 else directory
        found = left.quarantines()
        outcomes.add(len(found))
        for one in found:
            assert one.size_bytes > 2 * DATA
        assert len([name for name in disk.listdir(PATH) if "quarantine" in name]) == len(found)
    assert outcomes == {0, 1}


def test_quarantines_are_listed_oldest_first_in_numeric_order(disk: SimulatedFiles) -> None:
    directory = open_directory(disk)
    for _ in range(11):
        directory.quarantine()
    known = directory.quarantines()
    assert [one.name for one in known] == [f"quarantine-{n}" for n in range(1, 12)]
    disk.fail = failing("read")
    assert directory.quarantines(known) == known
    with pytest.raises(OSError, match="injected"):
        directory.quarantines()
