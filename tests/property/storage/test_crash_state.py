"""Interrupts a member's storage at every file operation of its starts, checkpoints and stops, and of the next recovery.

The states are real LMDB files on the simulated disk. The model is a second store that has applied the same entries. See
safety rules 21 (state file reuse) and 46 (checkpoints).
"""

import contextlib
import errno
import itertools
import os
import random
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest
from tests.simulation.infrastructure.disk import Disk
from tests.support.counter_machine import CounterMachine
from tests.support.disk.fake_filesystem import Crash, crash_at, healthy
from tests.support.state_machine_driver import apply, replay

from oarlock.machine import Batch, Command, Environment, encode_batch
from oarlock.raft.types import NOBODY, Configuration, Entry, EntryKind, HardState, Member
from oarlock.runtime.startup.crash_recovery import StartupState, recover
from oarlock.runtime.state.files import next_state
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import WalFailed
from oarlock.storage.frame import Frame

Hook = Callable[[str, Path], None]
MEMORY = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
ME = Member("m-00000000000000aa", "http://m:2380", "http://m:2379")
FIRST_STOP, CHECKPOINT, REPLACEMENT, LAST = 2, 6, 10, 14
PROCESSES = itertools.count()

ENTRIES = (
    Entry(1, 1, EntryKind.CONFIGURATION, 0, msgspec.msgpack.encode(Configuration((ME,)))),
    *(
        Entry(index, 1, EntryKind.COMMANDS, index, encode_batch(Batch(0, (Command(b"c%d" % (index % 3)),))))
        for index in range(2, LAST + 1)
    ),
)


class Member:
    def __init__(self, home: Path, seed: int) -> None:
        self.disk = Disk(random.Random(seed), Path(tempfile.mkdtemp(dir=home)) / "m")
        self.durable_index = 0  # the index of the last checkpoint that has completed

    @contextmanager
    def started(self) -> Iterator[tuple[DataDirectory, StartupState]]:
        nonces = random.Random(next(PROCESSES))
        directory = DataDirectory.open(self.disk.root, "m", self.disk)
        found = recover(directory, CounterMachine(), 1 << 12, lambda: nonces.randbytes(16))
        with contextlib.closing(found.environment):
            yield directory, found
        self.disk.kill()

    def checkpoint(self, found: StartupState, index: int, *, is_final: bool = False) -> None:
        apply_singly(found.environment, index)
        found.durable_state.checkpoint(is_final=is_final)
        self.durable_index = index

    def first_process(self) -> None:
        with self.started() as (_, found):
            found.wal.initialize()
            found.wal.append([Frame(HardState(1, NOBODY, LAST), ENTRIES)])
            found.wal.write_watermark()
            self.checkpoint(found, FIRST_STOP, is_final=True)

    def second_process(self, hook: Hook) -> None:
        """Takes a checkpoint, replaces the state file, and stops. `hook` applies once the member has started."""
        with self.started() as (directory, found):
            self.disk.fail = hook
            self.checkpoint(found, CHECKPOINT)
            previous, path = found.environment.path, next_state(directory)
            found.environment.copy_to(path)
            with contextlib.closing(Environment.open(path, CounterMachine())) as found.environment:
                found.durable_state.follow(found.environment)
                self.checkpoint(found, REPLACEMENT)
                self.disk.unlink(previous)
                self.checkpoint(found, LAST, is_final=True)

    def check_after_power_loss(self, model: list[str]) -> int:
        """Returns the index at which the member starts."""
        self.disk.fail = healthy
        self.disk.power_loss()
        with self.started() as (_, found):
            index = found.environment.applied.index
            assert index >= self.durable_index, f"a checkpoint is lost after {self.disk.operations}"
            assert found.environment.state_hash == model[index]
            replay(found.environment, ENTRIES)
            assert found.environment.state_hash == model[LAST]
        return index


def apply_singly(environment: Environment, last: int) -> None:
    """Commits each entry separately, so that LMDB reuses every page that is not pinned."""
    for entry in ENTRIES[environment.applied.index : last]:
        apply(environment, [entry])


def error_at(count: int) -> Hook:
    crash = crash_at(count)

    def hook(operation: str, path: Path) -> None:
        try:
            crash(operation, path)
        except Crash:
            raise OSError(errno.EIO, "injected") from None

    return hook


@pytest.fixture
def home() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(dir=MEMORY) as directory:
        yield Path(directory)


@pytest.fixture
def model(home: Path) -> list[str]:
    """The state hash at each index, from 0 on."""
    with contextlib.closing(Environment.open(home / "model.mdb", CounterMachine())) as environment:
        hashes = [environment.state_hash]
        for entry in ENTRIES:
            apply(environment, [entry])
            hashes.append(environment.state_hash)
    return hashes


def test_power_loss_around_a_clean_stop_never_yields_a_wrong_state(home: Path, model: list[str]) -> None:
    indices = set()
    for seed in itertools.count():
        member = Member(home, seed)
        member.disk.fail = crash_at(seed // 3)
        with contextlib.suppress(Crash):
            member.first_process()
            member.second_process(member.disk.fail)
        indices.add(member.check_after_power_loss(model))
        if member.durable_index == LAST:
            break
    assert indices == {0, FIRST_STOP, CHECKPOINT, REPLACEMENT, LAST}


@pytest.mark.long
@pytest.mark.parametrize("fault", [crash_at, error_at])
def test_power_loss_at_any_step_of_the_recovery_from_any_exit_keeps_the_checkpoint(
    home: Path, model: list[str], fault: Callable[[int], Hook]
) -> None:
    """After `kill -9` or a failed sync, the recovery reads data that exists only in the page cache."""
    for first in itertools.count():
        for second in itertools.count():
            member, has_recovered = Member(home, 100 * first + second), False
            member.first_process()
            with contextlib.suppress(Crash, OSError, WalFailed):
                member.second_process(fault(first))
                assert first > 15
                return
            member.disk.kill()
            member.disk.fail = crash_at(second)
            with contextlib.suppress(Crash), member.started() as (_, found):
                member.durable_index = max(member.durable_index, found.environment.applied.index)
                apply_singly(found.environment, LAST)
                has_recovered = True
            member.disk.page_outcomes = ("garbage",) if has_recovered or (first + second) % 2 else None
            member.check_after_power_loss(model)
            if has_recovered:
                break
