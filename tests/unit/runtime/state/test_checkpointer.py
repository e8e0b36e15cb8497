"""Tests when checkpoints are taken, and how they handle slow and failing disks (rule 46, checkpoints)."""

import asyncio
import errno
import os
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.support.counter_machine import CounterMachine
from tests.support.member_parts import core_with_log, create_context, create_state, set_durable_index
from tests.support.state_machine_driver import Driver
from tests.support.waiting import async_wait_until

from oarlock.machine.errors import StateOutOfSpace
from oarlock.runtime.errors import RequestError
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.settings import Tuning
from oarlock.runtime.state import checkpointer
from oarlock.runtime.state.durable_state import DurableState
from oarlock.storage.checkpoint_record import COPIES, Checkpoint, read_checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.filesystem import RealFiles

AMPLE = 1 << 40


class FailingSyncs(RealFiles):
    """Each sync takes the next error number from `errors`, and fails unless that is 0."""

    def __init__(self) -> None:
        self.errors: list[int] = []

    def sync(self, handle: int) -> None:
        if self.errors and (number := self.errors.pop(0)):
            raise OSError(number, os.strerror(number))


class Member:
    """A state file whose first checkpoint is at index 1."""

    def __init__(self, root: Path) -> None:
        self.now, self.files = 0.0, FailingSyncs()
        self.directory = DataDirectory.open(root, "m", self.files)
        self.context = create_context(
            self.directory,
            CounterMachine(),
            Host(monotonic=lambda: self.now, files=self.files),
            tuning=Tuning(checkpoint_bytes=1 << 20, checkpoint_seconds=5.0, busy_bytes=AMPLE),
        )
        self.replica = Replica(core_with_log(), 0.0)
        state = DurableState(self.directory)
        state.resume(None)
        self.driver = self.open("state-1.mdb")
        state.follow(self.driver.environment)
        state.checkpoint()
        self.checkpoints = create_state(self.context, self.replica, self.driver.environment, state).checkpoints

    def open(self, name: str) -> Driver:
        driver = Driver(self.directory.state / name, CounterMachine())
        driver.command(b"x")
        return driver

    def write(self, commands: int = 1) -> None:
        entries = [self.driver.batch(*[b"x"] * commands)]
        self.checkpoints.applied(entries, self.driver.apply(entries))

    @property
    def stored(self) -> Checkpoint:
        record = read_checkpoint(self.directory.state, self.files)
        assert record is not None
        return record

    async def settled(self) -> int:
        await async_wait_until(lambda: not self.checkpoints.is_running, interval=0.001)
        return self.stored.index

    async def blocked(self) -> None:
        checkpoints = self.checkpoints
        await async_wait_until(lambda: checkpoints.waits_for_log or not checkpoints.is_running, interval=0.001)

    async def stop(self) -> None:
        self.context.halted = True
        await self.checkpoints.close(self.driver.environment)


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[Member]:
    made = Member(tmp_path)
    yield made
    await made.stop()
    made.driver.close()
    made.directory.close()


async def test_checkpoint_is_due_after_enough_work_or_time_but_never_when_idle(member: Member) -> None:
    member.write()
    member.checkpoints.tick(AMPLE, is_low=False)
    assert await member.settled() == 1
    member.write(1024)
    assert await member.settled() == 3
    member.write()
    member.now += 5
    member.checkpoints.tick(AMPLE, is_low=False)
    assert await member.settled() == 4
    member.now += 3600
    member.checkpoints.tick(0, is_low=True)
    assert not member.checkpoints.is_running


async def test_sweep_gets_a_checkpoint_although_it_does_not_advance_the_index(member: Member) -> None:
    def last_step() -> bool:
        with member.driver.environment.write_offline() as (own, trees):
            trees.txn.put(b"key", b"", db=own.expiry)
        return False

    before = member.stored
    member.checkpoints.tick(0, is_low=True)
    member.checkpoints.sweep(last_step)
    assert await member.settled() == before.index
    assert member.stored.meta_page != before.meta_page


async def test_file_does_not_grow_under_the_pin_on_a_full_disk(member: Member) -> None:
    """Rule 5: each transaction waits for the checkpoint of the previous one."""
    member.checkpoints.tick(0, is_low=True)
    sizes = []
    for _ in range(30):
        member.write()
        assert member.checkpoints.is_behind()
        await member.settled()
        sizes.append(member.driver.path.stat().st_size)
    assert sizes[-1] == sizes[10]


async def test_pinned_pages_do_not_count_as_free_space(member: Member) -> None:
    await member.checkpoints.take()
    for _ in range(20):
        member.write()
    spare = member.driver.environment.page_usage().spare
    assert member.checkpoints.reusable_bytes(spare) == 0
    await member.checkpoints.take()
    assert member.checkpoints.reusable_bytes(spare) == spare > 0


async def test_record_waits_for_the_log_and_writes_wait_for_the_record(member: Member) -> None:
    set_durable_index(member.replica, 1)
    member.write(1024)
    await member.blocked()
    assert (member.stored.index, member.checkpoints.is_behind()) == (1, False)
    member.write(2048)
    assert member.checkpoints.is_behind()
    assert not member.checkpoints.sweep(lambda: pytest.fail("the sweep must wait too"))
    set_durable_index(member.replica, 3)
    assert (await member.settled(), member.checkpoints.is_behind()) == (3, False)


@pytest.mark.parametrize("is_logged", [True, False])
async def test_stop_records_the_state_only_if_the_log_has_its_entries(member: Member, is_logged: bool) -> None:
    set_durable_index(member.replica, 1)
    member.write(1024)
    await member.blocked()
    member.checkpoints.logged(member.driver.entries if is_logged else [])
    await member.stop()
    assert (member.stored.index, member.stored.is_final) == (1 + is_logged, is_logged)


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
async def test_no_record_follows_a_failed_sync_of_the_state(member: Member, number: int) -> None:
    member.files.errors = [number]
    member.write(1024)
    assert (await member.settled(), member.context.halted) == (1, True)
    await member.stop()
    assert member.stored.index == 1


async def test_record_that_needs_space_gets_the_ballast(member: Member, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpointer, "RETRY_SECONDS", 0.0)
    member.directory.ballast.reserve(4096)
    member.files.errors = [0, errno.ENOSPC]
    member.write(1024)
    assert (await member.settled(), member.context.halted, member.directory.ballast.reserved_bytes()) == (2, False, 0)


async def test_commit_that_lacks_space_does_not_prevent_a_checkpoint(
    member: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full() -> None:
        raise StateOutOfSpace("the disk is full")

    member.write()
    monkeypatch.setattr(member.driver.environment, "flush", full)
    await member.checkpoints.take()
    assert member.stored.index == 2


async def test_adoption_completes_even_if_its_caller_is_canceled(member: Member) -> None:
    with closing(member.open("state-2.mdb")) as successor:
        adopting = asyncio.create_task(member.checkpoints.adopt(successor.environment))
        await asyncio.sleep(0)
        adopting.cancel()
        await member.checkpoints.delete_state(successor.path)
        await member.settled()
        member.driver.close()
        await member.checkpoints.delete_state(member.driver.path)
    assert member.stored.file == "state-2.mdb"
    assert sorted(os.listdir(member.directory.state)) == [*COPIES, "state-2.mdb", "state-2.mdb-lock"]


async def test_both_files_are_kept_if_an_adoption_fails_between_the_copies(member: Member) -> None:
    member.files.errors = [0, errno.EIO]
    with closing(member.open("state-2.mdb")) as successor, pytest.raises(RequestError, match="stopping"):
        await member.checkpoints.adopt(successor.environment)
    for path in (member.driver.path, successor.path):
        await member.checkpoints.delete_state(path)
        assert path.exists()


async def test_checkpoint_is_due_after_one_command_that_has_changed_many_keys(member: Member) -> None:
    entries = [member.driver.batch(b"x")]
    member.checkpoints.applied(entries, member.driver.apply(entries), 4096)
    assert await member.settled() == 2
