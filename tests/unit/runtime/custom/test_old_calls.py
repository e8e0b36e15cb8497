"""Tests the startup check that replaying legacy calls reproduces the previous state file."""

import errno
import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from tests.support.old_entries import legacy_activation, legacy_call
from tests.support.state_machine_driver import Driver, publish
from tests.unit.runtime.support import bank

from oarlock import Machine
from oarlock.machine import Command, applied_metadata
from oarlock.machine.errors import CannotApply, UnknownEntry
from oarlock.raft.types import NOBODY, EntryKind, HardState
from oarlock.runtime.startup.crash_recovery import recover
from oarlock.runtime.state.durable_state import DurableState
from oarlock.runtime.state.files import next_state
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.frame import Frame
from oarlock.storage.snapshots import SnapshotStore
from oarlock.storage.wal import Wal
from oarlock.typed import TypedMachine

SEGMENT_BYTES = 1 << 16


class Crashed:
    """A data directory whose member applies legacy calls and then stops without marking the stop as clean."""

    def __init__(self, root: Path) -> None:
        self.directory = DataDirectory.open(root, "a", RealFiles())
        self.store = SnapshotStore(self.directory.snapshots, self.directory.files)
        self.state = next_state(self.directory)
        self.driver = Driver(self.state, machine := bank())
        self._payload = legacy_call(machine.cls._commands["deposit"], (10,), {}, keyed=True)
        self.driver.version(2)
        self.driver.apply([self.driver.entry(EntryKind.MACHINE, legacy_activation(machine, 1))])
        self.deposit()

    def deposit(self) -> None:
        self.driver.command(Command(self._payload, f"key{len(self.driver.entries)}", b"fingerprint"))

    def snapshot(self) -> Path:
        return self.store.path(publish(self.driver.environment, self.store, self.directory.files))

    def checkpoint(self, *, is_final: bool = False) -> None:
        with closing(DurableState(self.directory)) as state:
            state.resume(None)
            state.follow(self.driver.environment)
            state.checkpoint(is_final=is_final)

    def crash(self, lost_entries: int = 0) -> None:
        self.driver.close()
        entries = tuple(self.driver.entries[: len(self.driver.entries) - lost_entries])
        wal, _ = Wal.open(self.directory.wal, self.directory.files, segment_bytes=SEGMENT_BYTES)
        with closing(wal):
            wal.append([Frame(HardState(1, NOBODY, len(entries)), entries, None)])

    def start(self, machine: TypedMachine) -> None:
        recover(self.directory, machine, SEGMENT_BYTES).close()


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Crashed]:
    made = Crashed(tmp_path / "data")
    yield made
    made.driver.close()
    made.directory.close()


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize("change", [{"factor": 2}, {"result": 1}], ids=["rows", "stored result"])
def test_changed_command_is_rejected_and_the_state_file_is_kept(
    member: Crashed, change: dict[str, int], has_snapshot: bool
) -> None:
    if has_snapshot:
        member.snapshot()
    member.deposit()
    member.crash()
    before = member.state.read_bytes()
    for _ in range(2):
        with pytest.raises(CannotApply, match=f"does not reproduce.*delete the file {member.state}"):
            member.start(bank(**change))
        assert member.state.read_bytes() == before
    member.start(bank())
    assert [path.name for path in member.directory.state.glob("*.mdb")] == ["state-2.mdb"]


def test_checkpoint_does_not_hide_a_changed_command(member: Crashed) -> None:
    """Rules 40 and 46: a rollback would destroy the results of the calls after the checkpoint."""
    member.checkpoint()
    member.deposit()
    member.crash()
    for _ in range(2):
        with pytest.raises(CannotApply, match="does not reproduce"):
            member.start(bank(factor=2))
    member.start(bank())


@pytest.mark.parametrize("is_final", [False, True])
def test_calls_that_a_checkpoint_covers_are_not_executed_again(member: Crashed, is_final: bool) -> None:
    member.checkpoint(is_final=is_final)
    if is_final:  # After a clean stop, it is known that this call has never been executed.
        member.driver.entries.append(member.driver.batch(member._payload))
    member.crash()
    member.start(bank(factor=2))
    assert member.state.exists()


def test_incompatible_class_keeps_the_state_file_for_the_next_start(member: Crashed) -> None:
    member.crash()
    with pytest.raises(UnknownEntry, match="differs between this member and the cluster"):
        member.start(TypedMachine(type("Bank", (Machine,), {})))
    with pytest.raises(CannotApply, match="does not reproduce"):
        member.start(bank(factor=2))


def test_deleting_the_state_file_accepts_the_difference(member: Crashed) -> None:
    member.crash()
    member.state.unlink()
    member.start(bank(factor=2))


def test_state_that_is_ahead_of_the_log_is_not_compared(member: Crashed) -> None:
    member.deposit()
    member.crash(lost_entries=1)
    member.start(bank())


def test_state_file_with_the_position_of_an_earlier_transaction_does_not_prevent_a_start(member: Crashed) -> None:
    """After a power loss, each page can be valid although the pages belong to different transactions."""
    with member.driver.environment.write_offline() as (own, trees):
        earlier = applied_metadata.read_position(trees.txn, own.state)
    member.driver.command(member._payload)
    with member.driver.environment.write_offline() as (own, trees):
        applied_metadata.write_position(trees.txn, own.state, earlier)
    member.crash()
    member.start(bank())


@pytest.mark.slow
def test_damaged_state_file_never_prevents_a_start(member: Crashed) -> None:
    member.crash()
    intact, chance = member.state.read_bytes(), random.Random(0)
    damaged: list[Any] = [b"", intact[:5000], intact[:-4096], chance.randbytes(len(intact))]
    for at in chance.sample([at for at, byte in enumerate(intact) if byte], 150):
        damaged.append(intact[:at] + bytes([intact[at] ^ 1 << chance.randrange(8)]) + intact[at + 1 :])
    for content in damaged:
        next_state(member.directory).write_bytes(content)
        member.start(bank())


def test_unreadable_state_file_does_not_skip_the_check(member: Crashed) -> None:
    member.crash()
    failure = OSError(errno.EIO, "Input/output error")
    with (
        patch("oarlock.machine.integrity.verify.page_problems", side_effect=failure),
        pytest.raises(OSError, match="Input/output"),
    ):
        member.start(bank(factor=2))
    with pytest.raises(CannotApply, match="does not reproduce"):
        member.start(bank(factor=2))


def test_damaged_snapshot_does_not_cause_retired_calls_to_be_replayed(member: Crashed) -> None:
    member.driver.version(3)
    assert member.driver.environment.legacy_calls_end == 4
    snapshot = member.snapshot()
    member.crash()
    snapshot.write_bytes(b"damaged")
    member.state.unlink()
    with pytest.raises(Corrupt, match="only the class that wrote them can replay"):
        member.start(bank(factor=2))


def test_cluster_without_old_calls_has_none_to_retire(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state.mdb", bank())) as driver:
        driver.version(3)
        assert driver.environment.legacy_calls_end == 0
