"""Snapshots published, fetched and installed, and the identity of a directory: stopped after every file operation, with
every subset of what was not synced (rules 4, 15, 16, 18 and 19).

Rules of this module: what is found is a state that was written, never a mix, and none older than what was promised;
what was found once stays. The member's start is the product's own, LMDB apart, which the simulated disk cannot hold:
LMDB's own writes are not in here, nor are those of a fetch (peers/snapshot_fetch.py), which go to a real file;
`publish` below writes the staged file in its place.
"""

import copy
import hashlib
import itertools
import random
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest
from tests.support.clean_stops import mark_clean_stop
from tests.support.disk.crash_states import CrashState, every_crash
from tests.support.disk.fake_filesystem import Crash, SimulatedFiles, crash_at, healthy
from tests.support.models.wal_model import entries, frame, meta

from oarlock.machine import Applied, StateContent
from oarlock.machine.restore import RestoredState
from oarlock.raft.types import Configuration, SnapshotMeta
from oarlock.runtime.startup import crash_recovery, restore_staging
from oarlock.runtime.startup.opened_log import OpenedLog
from oarlock.storage.ballast import Ballast
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import read_file, write_file
from oarlock.storage.identity import BootstrapRecord, FreezeRecord, Identity, RestoreRecord
from oarlock.storage.snapshots import SnapshotStore, digest_file

HOME = Path("/data/m")
SEGMENT = 2048
PARTS = ("wal", "snapshots", "state")
Promise = Callable[[int], None]


def begin() -> SimulatedFiles:
    disk = SimulatedFiles(random.Random(3))
    for path in (HOME.parent, HOME):  # a volume's mount, made by others
        disk.mkdir(path)
        disk.sync_directory(path.parent)
    return disk


def open_directory(disk: SimulatedFiles, first: int = 1) -> DataDirectory:
    """`first`: the number of the first incarnation that is minted by this process, if one is."""
    numbers = itertools.count(first)
    return DataDirectory.open(HOME, "m", disk, new_incarnation=lambda: f"{next(numbers):016x}")


def explore(
    life: Callable[[SimulatedFiles, Promise], None], check: Callable[[CrashState[int]], int], killed: bool
) -> tuple[set[int], int]:
    """The stages that were found after a stop of the machine, or of the process alone (`killed`), and how many
    operations it stopped at."""
    found, stops = set(), set()
    for left in every_crash(begin, life, 0):
        if (left.subset == 0) == killed:
            found.add(check(left))
            stops.add(left.operation)
    return found, len(stops)


# --- a member's log and its snapshots. What they amount to is told as one list of (index, term).


def history(last: int, *terms: tuple[int, int]) -> list[tuple[int, int]]:
    """Entries 1 to `last`; `terms` are (first index, term), ascending."""
    return [(index, max(term for first, term in terms if first <= index)) for index in range(1, last + 1)]


STAGES = [
    [],
    history(6, (1, 1)),
    history(14, (1, 1)),
    history(12, (1, 1), (6, 2)),  # installed: from 6 on the log was another leader's
    history(14, (1, 1), (6, 2)),
]


def contents(log: list[tuple[int, int]]) -> bytes:
    return msgspec.json.encode(log).ljust(900, b" ")


def meta_of(log: list[tuple[int, int]]) -> SnapshotMeta:
    data = contents(log)
    return meta(*log[-1], hashlib.sha256(data).hexdigest(), len(data))


def publish(store: SnapshotStore, disk: SimulatedFiles, log: list[tuple[int, int]], parts: int) -> SnapshotMeta:
    """As a transfer does it: written in parts, gone on from what is there, verified, published."""
    one, data = meta_of(log), contents(log)
    path = store.staging(one)
    size = -(-len(data) // parts)
    handle = disk.create(path)
    for at in range(0, len(data), size):
        disk.write(handle, (data[at : at + size],), at)
    disk.close(handle)
    assert digest_file(path, disk) == (one.digest, one.size_bytes)
    return store.publish(path, one)


def start(disk: SimulatedFiles) -> crash_recovery.StartupState:
    nonces = random.Random(str(disk.listdir(HOME / "wal")) if disk.exists(HOME / "wal") else "")
    directory = open_directory(disk)
    return crash_recovery.recover(directory, None, SEGMENT, lambda: nonces.randbytes(16))  # type: ignore[arg-type]


@pytest.fixture(autouse=True)
def _without_lmdb(monkeypatch: pytest.MonkeyPatch) -> None:
    def nothing(
        directory: object, machine: object, opened: OpenedLog, durable_state: object, prefers_link: object
    ) -> Any:
        applied = SimpleNamespace(index=opened.base_index)
        environment = SimpleNamespace(
            applied=applied, path=HOME / "state/state-1.mdb", close=lambda: None, write_position=(0, 0)
        )
        return crash_recovery._OpenedState(opened, environment, False)

    monkeypatch.setattr(crash_recovery, "_open_state", nothing)
    content = StateContent(Applied(*RESTORED[-1], 50), meta(*RESTORED[-1]).placed, 1)
    monkeypatch.setattr(restore_staging, "restore", lambda *_, **__: RestoredState(content, 1, 1, "0", 0))


def member_life(disk: SimulatedFiles, promise: Promise) -> None:
    """Entries, a snapshot of its own, a restart, a leader's snapshot installed over a conflicting log, and the log
    behind it let go; promises a stage."""
    found = start(disk)
    wal, store = found.wal, found.store
    wal.initialize()
    wal.append([frame(1, entries(1, 6, 1), commit=5)])
    promise(1)
    publish(store, disk, history(4, (1, 1)), 1)
    wal.append([frame(1, entries(7, 14, 1, b"z" * 100), commit=5)])
    promise(2)
    found.close()
    disk.kill()
    found = start(disk)
    wal, store = found.wal, found.store
    installed = publish(store, disk, STAGES[3], 3)
    wal.append([frame(2, commit=12, marker=installed)])
    promise(3)
    wal.release(4)
    wal.append([frame(2, entries(13, 14, 2, b"y" * 600), commit=14)])
    promise(4)
    wal.write_watermark()
    publish(store, disk, STAGES[4], 1)
    wal.release(12)
    found.close()


def full_log(disk: SimulatedFiles, found: crash_recovery.StartupState) -> list[tuple[int, int]]:
    """What snapshot and log amount to; the snapshots are whole, and nothing unfinished lies beside them."""
    log: list[tuple[int, int]] = []
    if found.snapshot is not None:
        data = read_file(disk, found.store.path(found.snapshot))
        log = [(index, term) for index, term in msgspec.json.decode(data)]
    log += [(entry.index, entry.term) for entry in found.entries]
    for one in found.store.metas():
        assert found.store.verify(one)
    assert found.store.damaged() == []
    assert not [name for name in disk.listdir(HOME / "snapshots") if not name[0].isdigit()]
    return log


def check_member(left: CrashState[int]) -> int:
    disk = copy.deepcopy(left.disk)
    where = f"a stop before operation {left.operation}, subset {left.subset}"
    log = full_log(disk, start(disk))
    assert log in STAGES, f"{where}: a mix, {log}"
    stage = STAGES.index(log)
    assert stage >= left.promised, f"{where}: stage {stage}, and {left.promised} was promised"
    disk.power_loss(0)
    found = start(disk)
    assert full_log(disk, found) == log, f"{where}: found, and lost by the next power loss"
    last = len(log) + 1
    found.wal.append([frame(5, entries(last, last, 5))])
    disk.power_loss(0)
    assert full_log(disk, start(disk)) == [*log, (last, 5)], f"{where}: what was written next is lost"
    return stage


# --- who a directory is


def identity_life(disk: SimulatedFiles, promise: Promise) -> None:
    """A new directory, a cluster, a bootstrap, a clean stop, and all of it put aside; promises a stage."""
    directory = open_directory(disk)
    promise(1)
    for part in PARTS:
        disk.mkdir(HOME / part)
        write_file(disk, HOME / part / "file", part.encode())
        disk.sync_directory(HOME / part)
    disk.sync_directory(HOME)
    promise(2)
    directory.save(msgspec.structs.replace(directory.identity, cluster_id="c-1", pod_uid="p" * 600))
    promise(3)
    mark_clean_stop(directory)
    promise(4)
    directory.close()
    directory = open_directory(disk, first=2)
    assert directory.stopped_cleanly
    promise(5)
    directory.save(msgspec.structs.replace(directory.identity, bootstrap=BootstrapRecord("r", "c", 3)))
    promise(6)
    directory.quarantine("reset-1")
    promise(7)
    directory.close()


def stages_of(identity: Identity) -> set[int]:
    """The stages that `identity` may be of."""
    if identity.reset_requests:
        return {7}
    if identity.bootstrap is not None:
        return {6}
    return {3, 4, 5} if identity.cluster_id is not None else {0, 1, 2}


def check_identity(left: CrashState[int]) -> int:
    disk = copy.deepcopy(left.disk)
    where = f"a stop before operation {left.operation}, subset {left.subset}"
    directory = open_directory(disk, first=1 if left.promised else 100)
    found = directory.identity
    stages = stages_of(found)
    assert max(stages) >= left.promised, f"{where}: {found}, and stage {left.promised} was promised"
    assert found.pending_quarantine is None
    if left.promised:
        minted = "m-0000000000000001"
        assert (found.node_id == minted) == (7 not in stages), f"{where}: another id came, or the old one came back"
    if left.promised >= 2:
        home = HOME / "quarantine-1" if 7 in stages else HOME
        for part in PARTS:
            assert disk.contents(home / part / "file") == part.encode()
            assert 7 not in stages or not disk.exists(HOME / part)
    if left.promised not in (3, 4):  # a clean stop is being marked, or the mark consumed
        assert not directory.stopped_cleanly, f"{where}: that was no clean stop"
    directory.close()
    disk.power_loss(0)
    again = open_directory(disk, first=200)
    assert again.identity == found, f"{where}: found, and lost by the next power loss"
    assert not again.stopped_cleanly, f"{where}: a clean stop counted twice"
    return max(stages)


# --- a member that becomes the first one of a new cluster


def write_parts(disk: SimulatedFiles, home: Path, parts: tuple[str, ...], what: bytes) -> None:
    for part in parts:
        disk.mkdir(home / part)
        write_file(disk, home / part / "file", what)
        disk.sync_directory(home / part)
    disk.sync_directory(home)


def succession_life(disk: SimulatedFiles, promise: Promise) -> None:
    """A frozen member, whose successor's data is prepared and takes the place of its own; promises a stage."""
    directory = open_directory(disk)
    directory.save(msgspec.structs.replace(directory.identity, cluster_id="c-1", frozen=FreezeRecord("r")))
    write_parts(disk, HOME, PARTS, b"old")
    promise(1)
    disk.mkdir(directory.successor)
    disk.sync_directory(HOME)
    write_parts(disk, directory.successor, PARTS[:2], b"new")
    directory.switch_to_successor("r", directory.new_node_id(), "c-2", 0)
    promise(2)
    directory.close()


def check_succession(left: CrashState[int]) -> int:
    disk = copy.deepcopy(left.disk)
    where = f"a stop before operation {left.operation}, subset {left.subset}"
    found = open_directory(disk, first=100).identity
    stage = {None: 0, "c-1": 0 if left.promised == 0 else 1, "c-2": 2}[found.cluster_id]
    assert stage >= left.promised, f"{where}: stage {stage}, and {left.promised} was promised"
    assert (found.frozen is None) == (found.cluster_id != "c-1"), f"{where}: a frozen member woke up"
    if stage:
        old = HOME / "quarantine-1" if stage == 2 else HOME
        assert [disk.contents(old / part / "file") for part in PARTS] == [b"old"] * 3, where
        assert not disk.exists(HOME / "successor"), where
    if stage == 2:
        assert [disk.contents(HOME / part / "file") for part in PARTS[:2]] == [b"new"] * 2, where
        assert not disk.exists(HOME / "state"), where
    disk.power_loss(0)
    assert open_directory(disk, first=200).identity == found, f"{where}: found, and lost by the next power loss"
    return stage


# --- an Idle member that begins a cluster with a backup

RESTORED = history(5, (1, 2))


def restore_life(disk: SimulatedFiles, promise: Promise) -> None:
    """Promises the new cluster."""
    found = start(disk)
    found.wal.initialize()
    found.close()
    disk.kill()
    directory = open_directory(disk)
    handle = restore_staging.start_upload(directory)
    disk.write(handle, (contents(RESTORED),), 0)
    disk.close(handle)
    restore_staging.finish_upload(directory)
    restore_staging.prepare(directory, None, Configuration(), wall_seconds=0, keep_tokens=False, prefix=b"")  # type: ignore[arg-type]
    plan = BootstrapRecord("r", "c", 1, restored=RestoreRecord(("0", "", False), 1, 1, "0"))
    directory.save(msgspec.structs.replace(directory.identity, cluster_id="c-1", bootstrap=plan))
    promise(1)
    directory.close()
    start(disk).close()


def check_restore(left: CrashState[int]) -> int:
    disk = copy.deepcopy(left.disk)
    where = f"a stop before operation {left.operation}, subset {left.subset}"
    log = full_log(disk, start(disk))
    assert log in ([], RESTORED), f"{where}: a mix, {log}"
    assert bool(log) >= left.promised, f"{where}: not what was promised"
    assert not disk.exists(HOME / "restore"), where
    disk.power_loss(0)
    assert full_log(disk, start(disk)) == log, f"{where}: found, and lost by the next power loss"
    return int(bool(log))


# --- a snapshot that is damaged, twice

FIRST, SECOND = history(6, (1, 1)), history(9, (1, 1))
Found = tuple[tuple[int, ...], tuple[int, ...], int]  # indices of sound ones, of damaged ones that count, set aside
DAMAGED_LATER: dict[int, set[Found]] = {  # by what was promised: what it may be, until the next is promised
    0: {((), (), 0), ((6,), (), 0)},
    1: {((), (6,), 0), ((), (), 1)},
    2: {((), (), 1), ((6,), (), 1)},
    3: {((), (6,), 1), ((), (6,), 0), ((), (), 1), ((6,), (), 1)},
    4: {((6,), (), 1), ((6, 9), (), 1), ((6, 9), (), 0)},
    5: {((6, 9), (), 0)},
}


def damage_life(disk: SimulatedFiles, promise: Promise) -> None:
    """One is damaged and set aside, made again, damaged again, and made once more over it; the next one lets what was
    set aside go."""
    store, one = SnapshotStore(HOME / "snapshots", disk), meta_of(FIRST)
    publish(store, disk, FIRST, 1)
    disk.flip(store.path(one), 5, 0)
    promise(1)
    store.mark_damaged(one)
    promise(2)
    publish(store, disk, FIRST, 1)
    disk.flip(store.path(one), 5, 0)
    promise(3)
    publish(store, disk, FIRST, 1)
    promise(4)
    publish(store, disk, SECOND, 1)
    promise(5)


def check_damage(left: CrashState[int]) -> int:
    disk = copy.deepcopy(left.disk)
    store = SnapshotStore(HOME / "snapshots", disk)
    store.discard_partial()
    valid = [one for one in store.metas() if store.verify(one)]
    bad = [one for one in store.metas() if one not in valid]
    aside = len(store.damaged())
    found = tuple(one.index for one in valid), tuple(one.index for one in bad), aside
    where = f"a stop before operation {left.operation}, subset {left.subset}"
    assert found in DAMAGED_LATER[left.promised], f"{where}: {found}, which is not what was promised"
    for one in bad:
        store.mark_damaged(one)
    disk.power_loss(0)
    store = SnapshotStore(HOME / "snapshots", disk)
    assert store.metas() == valid, f"{where}: found, and lost by the next power loss"
    assert len(store.damaged()) == max(aside, len(bad)), f"{where}: what was set aside is gone"
    return left.promised


# --- the ballast


def ballast_life(disk: SimulatedFiles, promise: Promise) -> None:
    """Reserved, made larger, given up for one that finds no room, reserved again and given back; promises that nothing
    is held any more, which is all that it can: a ballast is not synced."""
    ballast = Ballast(HOME / "ballast", disk)
    assert ballast.reserve(1500)
    assert ballast.reserve(3000)
    disk.capacity_bytes = 4000
    assert not ballast.reserve(5000)
    disk.capacity_bytes = None
    assert ballast.reserve(3000)
    assert ballast.release() == 3000
    promise(1)


def check_ballast(left: CrashState[int]) -> int:
    """How much is held, if it is one of the amounts that were asked for, else -1."""
    disk = copy.deepcopy(left.disk)
    disk.capacity_bytes = None
    where = f"a stop before operation {left.operation}, subset {left.subset}"
    ballast = Ballast(HOME / "ballast", disk)
    held = ballast.reserved_bytes()
    assert held == disk.used_bytes() <= 5000, f"{where}: {held} bytes held"
    assert not (left.promised and held), f"{where}: {held} bytes are held again that were given back"
    assert ballast.reserve(3000), where
    assert ballast.reserved_bytes() == disk.used_bytes() == 3000, where
    assert ballast.release() == 3000
    disk.power_loss(0)
    assert disk.used_bytes() == 0, f"{where}: given back, and held again after the next power loss"
    return held if held in (0, 1500, 3000) else -1


# --- the tests

KILLED = [False, True]


@pytest.mark.parametrize("killed", KILLED)
def test_snapshots_and_log_survive_a_crash_at_every_operation(killed: bool) -> None:
    """Rules 4, 6, 18 and 19: publication, transfer, installation, and what is let go behind them."""
    found, stops = explore(member_life, check_member, killed)
    assert found == set(range(len(STAGES)))
    assert stops > 30


@pytest.mark.parametrize("killed", KILLED)
def test_identity_survives_a_crash_at_every_operation(killed: bool) -> None:
    """Rules 15, 16 and 21."""
    found, stops = explore(identity_life, check_identity, killed)
    assert found == {2, 5, 6, 7}
    assert stops > 30


@pytest.mark.parametrize("killed", KILLED)
def test_quorum_recovery_is_atomic_across_a_crash_at_every_operation(killed: bool) -> None:
    """Rule 37: the lost cluster's frozen member, or the first one of the new cluster; never half of each."""
    found, stops = explore(succession_life, check_succession, killed)
    assert found == {0, 1, 2}
    assert stops > 30


@pytest.mark.parametrize("killed", KILLED)
def test_restore_is_atomic_across_a_crash_at_every_operation(killed: bool) -> None:
    """Rule 35: Idle, or in the new cluster with all that was restored."""
    found, stops = explore(restore_life, check_restore, killed)
    assert found == {0, 1}
    assert stops > 25


@pytest.mark.parametrize("killed", KILLED)
def test_damaged_snapshot_handling_survives_a_crash_at_every_operation(killed: bool) -> None:
    """Rule 18: one that was set aside counts no longer, and one made anew is there."""
    found, stops = explore(damage_life, check_damage, killed)
    assert found == set(DAMAGED_LATER)
    assert stops > 30


@pytest.mark.parametrize("killed", KILLED)
def test_ballast_stays_consistent_across_a_crash_at_every_operation(killed: bool) -> None:
    """Rule 5: whatever is found can be reserved again, and what was given back does not come again."""
    found, _ = explore(ballast_life, check_ballast, killed)
    assert found >= {0, 1500, 3000}


def test_directory_created_by_a_killed_process_is_synced_by_the_next_start() -> None:
    """The directory itself was made, and its name not synced, when the first process was killed."""
    disk = SimulatedFiles(random.Random(3))
    disk.fail = crash_at(3)  # after mkdir /data, sync /, mkdir /data/m
    with pytest.raises(Crash):
        open_directory(disk)
    disk.kill()
    disk.fail = healthy
    found = open_directory(disk).identity
    disk.power_loss(0)
    assert open_directory(disk, first=100).identity == found


@pytest.mark.parametrize("without", ["sync", "sync_directory"])
@pytest.mark.parametrize(
    ("life", "check"),
    [
        (member_life, check_member),
        (identity_life, check_identity),
        (damage_life, check_damage),
        (succession_life, check_succession),
        (restore_life, check_restore),
    ],
)
def test_oracle_detects_an_omitted_sync(life, check, without: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The oracle fires."""
    disk = begin()
    monkeypatch.setattr(sys.modules[__name__], "begin", lambda: copy.deepcopy(disk))
    monkeypatch.setattr(SimulatedFiles, without, lambda self, path: None)
    with pytest.raises(
        (AssertionError, Corrupt),
        match=r"written next is lost|found, and lost|not what was promised|identity file is damaged|but no identity",
    ):
        explore(life, check, killed=False)


def test_oracle_detects_a_released_ballast_that_reappears(monkeypatch: pytest.MonkeyPatch) -> None:
    """The oracle fires."""
    disk = begin()
    monkeypatch.setattr(sys.modules[__name__], "begin", lambda: copy.deepcopy(disk))
    monkeypatch.setattr(SimulatedFiles, "sync_directory", lambda self, path: None)
    with pytest.raises(AssertionError, match="held again"):
        explore(ballast_life, check_ballast, killed=False)


def test_oracle_detects_a_log_marker_written_before_its_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule 18, and the oracle fires: published in another order, a log may begin after a snapshot that is not there."""
    real = SnapshotStore.publish

    def late(self: SnapshotStore, path: Path, one: SnapshotMeta) -> SnapshotMeta:
        if one.index != 12:
            return real(self, path, one)
        return one

    monkeypatch.setattr(SnapshotStore, "publish", late)
    with pytest.raises(Corrupt, match="starts after"):
        explore(member_life, check_member, killed=False)
