"""Cuts the power around every step of a checkpoint, while random writes continue (rule 46, checkpoints).

The model of a power loss is the worst one: every page that differs from the last sync of its file becomes garbage.
"""

import contextlib
import copy
import errno
import itertools
import os
import random
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from tests.support.disk.fake_filesystem import Crash, SimulatedFiles, crash_at, failing, healthy
from tests.support.member_parts import core_with_log, create_context
from tests.support.state_machine_driver import Driver

from oarlock.kv import KvMachine, encode_put
from oarlock.machine.errors import StateDamaged
from oarlock.machine.integrity.verify import inspect
from oarlock.raft.configurations import NOTHING_PLACED
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.settings import Tuning
from oarlock.runtime.state.checkpointer import Checkpointer
from oarlock.runtime.state.durable_state import DurableState, open_checkpoint
from oarlock.storage import checkpoint_record
from oarlock.storage.checkpoint_record import BLOCK_BYTES, COPIES, Checkpoint, RecordFiles, read_checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import NewerFormat
from oarlock.storage.filesystem import RealFiles


class RememberedSyncs(RealFiles):
    """Real files. A sync only notes the file's content."""

    def __init__(self) -> None:
        self.synced: dict[int, bytes] = {}

    def sync(self, handle: int) -> None:
        self.synced[super().inode(handle)] = self.read(handle, self.size(handle), 0)

    def sync_directory(self, path: Path) -> None:
        """The simulation tests the durability of names."""

    def inode(self, handle: int) -> int:
        return 0


class Member:
    def __init__(self, root: Path, seed: int) -> None:
        self.rng, self.files = random.Random(seed), RememberedSyncs()
        self.directory = DataDirectory.open(root / "live", "m", self.files)
        self.crashed = DataDirectory.open(root / "crashed", "m", self.files)
        self.state = DurableState(self.directory)
        self.state.resume(None)
        self.driver = Driver(self.directory.state / "state-1.mdb", KvMachine())
        self.state.follow(self.driver.environment)
        self.hashes: dict[int, str] = {}
        self.write()
        self.state.checkpoint()

    def write(self) -> None:
        for _ in range(self.rng.randint(3, 6)):
            value = self.rng.randbytes(self.rng.choice((10, 300, 9000)))
            self.driver.command(encode_put(b"key%d" % self.rng.randrange(20), value))
            self.hashes[self.driver.environment.applied.index] = self.driver.environment.state_hash

    def after_power_loss(self, path: Path) -> bytes:
        synced, content = self.files.synced.get(path.stat().st_ino, b""), bytearray(path.read_bytes())
        for at in range(0, len(content), BLOCK_BYTES):
            if content[at : at + BLOCK_BYTES] != synced[at : at + BLOCK_BYTES]:
                content[at : at + BLOCK_BYTES] = self.rng.randbytes(BLOCK_BYTES)
        return bytes(content)

    def check_power_loss(self) -> int:
        """Recovers a copy of the disk, verifies every page and record, and returns the recovered index."""
        shutil.rmtree(self.crashed.state, ignore_errors=True)
        self.crashed.state.mkdir()
        for name in (*COPIES, self.driver.path.name):
            (self.crashed.state / name).write_bytes(self.after_power_loss(self.directory.state / name))
        record = read_checkpoint(self.crashed.state, self.files)
        assert record is not None
        try:
            # A different inode makes the start verify the file before LMDB opens it.
            environment = open_checkpoint(self.crashed, replace(record, inode=1), KvMachine())
        except StateDamaged as error:
            raise AssertionError(f"the checkpoint at {record.index} is lost: {error}") from None
        with contextlib.closing(environment):
            assert environment.state_hash == self.hashes[record.index]
        return record.index

    def restart(self, machine: KvMachine) -> None:
        self.driver.close()
        self.driver.path.write_bytes(self.after_power_loss(self.driver.path))
        assert self.state.record is not None
        self.driver.environment = open_checkpoint(self.directory, self.state.record, machine)
        self.state.follow(self.driver.environment)


@pytest.fixture(params=range(3))
def member(tmp_path: Path, request: pytest.FixtureRequest) -> Iterator[Member]:
    made = Member(tmp_path, request.param)
    yield made
    for part in (made.state, made.driver, made.directory, made.crashed):
        part.close()


async def test_checkpoint_survives_garbage_in_every_unsynced_page(member: Member) -> None:
    class Interleaved(Checkpointer):
        async def _in_thread(self, step: Callable[[Any], None], argument: Any) -> None:
            member.write()
            member.check_power_loss()
            step(argument)
            member.write()
            member.check_power_loss()

    def fail(error: Exception) -> None:
        raise error

    tuning = Tuning(checkpoint_bytes=1 << 30, checkpoint_seconds=3600, busy_bytes=1 << 30)
    context, replica = create_context(member.directory, KvMachine(), tuning=tuning), Replica(core_with_log(), 0.0)
    context.fail = fail
    for _ in range(2):
        checkpoints = Interleaved(
            context, replica, member.state, 1 << 40, on_damage=fail, on_end=lambda: None, can_suspend=lambda: False
        )
        for _ in range(2):
            applied = member.driver.environment.applied.index
            await checkpoints.take()
            member.write()
            assert member.check_power_loss() == applied
        member.restart(KvMachine())
        member.write()
    member.driver.close()
    assert inspect(member.driver.path, KvMachine()).position.index > applied


def test_checkpoint_is_pinned_before_opening_the_file_writes_to_it(member: Member) -> None:
    class WithNewTrees(KvMachine):
        trees = (*KvMachine.trees, "a", "b", "c", "d", "e", "f")  # Each new tree is created in its own transaction.

    applied = member.driver.environment.applied.index
    member.restart(WithNewTrees())
    member.write()
    assert member.check_power_loss() == applied


@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_forked_child_does_not_release_the_pin_of_its_parent(member: Member) -> None:
    """LMDB's table of readers is in shared memory, and a program that embeds a member may fork."""
    applied = member.driver.environment.applied.index
    if (child := os.fork()) == 0:
        try:
            member.driver.environment._pins.clear()  # The interpreter does this when it exits.
        finally:
            os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
    for _ in range(3):
        member.write()
    assert member.check_power_loss() == applied


STATE = Path("/state")


def record_at(index: int) -> Checkpoint:
    """The record spans several sectors, so that a write can tear it."""
    return Checkpoint("state-1.mdb", 0, 0, bytes([index]) * 2000, index, 1, 0, NOTHING_PLACED, 1, "")


@pytest.fixture
def disk() -> SimulatedFiles:
    made = SimulatedFiles(random.Random(0))
    records = RecordFiles(STATE, made)
    records.preallocate()
    records.store(record_at(1))
    return made


def test_record_survives_a_power_loss_after_any_sequence_of_killed_updates(disk: SimulatedFiles) -> None:
    for kills in itertools.product(range(5), repeat=3):
        killed, completed = copy.deepcopy(disk), 1
        for index, operation in enumerate(kills, 2):
            killed.fail = crash_at(operation)
            with contextlib.suppress(Crash):
                RecordFiles(STATE, killed).store(record_at(index))
                completed = index
        killed.fail = healthy
        killed.power_loss(0.5)
        assert read_checkpoint(STATE, killed) in map(record_at, range(completed, 5)), kills


@pytest.mark.parametrize("name", COPIES)
def test_damaged_copy_never_brings_back_an_earlier_record(disk: SimulatedFiles, name: str) -> None:
    RecordFiles(STATE, disk).store(record_at(2))
    for offset in range(2200):
        disk.flip(STATE / name, offset, offset % 8)
        assert read_checkpoint(STATE, disk) == record_at(2)
        disk.flip(STATE / name, offset, offset % 8)


def test_record_is_stored_on_a_full_disk_and_after_a_failed_sync(disk: SimulatedFiles) -> None:
    records = RecordFiles(STATE, disk)
    disk.capacity_bytes, disk.fail = disk.used_bytes(), failing("sync", number=errno.ENOSPC)
    with pytest.raises(OSError, match="injected"):
        records.store(record_at(2))
    disk.fail = healthy
    records.store(record_at(2))
    disk.power_loss(0.0)
    assert read_checkpoint(STATE, disk) == record_at(2)


def test_record_of_a_newer_format_is_not_mistaken_for_damage(
    disk: SimulatedFiles, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(checkpoint_record, "FORMAT_VERSION", 0)
    with pytest.raises(NewerFormat, match="format version 1"):
        read_checkpoint(STATE, disk)
