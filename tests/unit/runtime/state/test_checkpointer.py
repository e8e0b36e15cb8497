"""Tests when checkpoints are taken, and how they handle slow and failing disks (rule 46, checkpoints)."""

from __future__ import annotations

import asyncio
import errno
import os
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from tests.support.counter_machine import CounterMachine
from tests.support.state_machine_driver import Driver
from tests.support.waiting import async_wait_until

from oarlock.machine.errors import StateOutOfSpace
from oarlock.runtime.errors import RequestError
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.metrics import Counters
from oarlock.runtime.settings import Tuning
from oarlock.runtime.state import checkpointer
from oarlock.runtime.state.checkpointer import Checkpointer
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


class Owner:
    """Stands in for the driver. The first checkpoint is at index 1."""

    def __init__(self, root: Path) -> None:
        self.now, self.halted, self.files = 0.0, False, FailingSyncs()
        self.settings = SimpleNamespace(
            tuning=Tuning(checkpoint_bytes=1 << 20, checkpoint_seconds=5.0, busy_bytes=AMPLE)
        )
        self.host, self.metrics = Host(monotonic=lambda: self.now, files=self.files), Counters()
        self.core = SimpleNamespace(durable_index=AMPLE)
        self.directory = DataDirectory.open(root, "m", self.files)
        state = DurableState(self.directory)
        state.resume(None)
        self.driver = self.open("state-1.mdb")
        state.follow(self.driver.environment)
        state.checkpoint()
        owner: Any = self
        self.checkpoints = Checkpointer(owner, state, AMPLE)

    def open(self, name: str) -> Driver:
        driver = Driver(self.directory.state / name, CounterMachine())
        driver.command(b"x")
        return driver

    def checkpoint_ended(self) -> None:
        """There is no applier to resume."""

    def checkpoint_failed(self, error: Exception) -> None:
        self.halted = True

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
        self.halted = True
        await self.checkpoints.close(self.driver.environment)


@pytest.fixture
async def owner(tmp_path: Path) -> AsyncIterator[Owner]:
    made = Owner(tmp_path)
    yield made
    await made.stop()
    made.driver.close()
    made.directory.close()


async def test_checkpoint_is_due_after_enough_work_or_time_but_never_when_idle(owner: Owner) -> None:
    owner.write()
    owner.checkpoints.tick(AMPLE, is_low=False)
    assert await owner.settled() == 1
    owner.write(1024)
    assert await owner.settled() == 3
    owner.write()
    owner.now += 5
    owner.checkpoints.tick(AMPLE, is_low=False)
    assert await owner.settled() == 4
    owner.now += 3600
    owner.checkpoints.tick(0, is_low=True)
    assert not owner.checkpoints.is_running


async def test_sweep_gets_a_checkpoint_although_it_does_not_advance_the_index(owner: Owner) -> None:
    def last_step() -> bool:
        with owner.driver.environment.write_offline() as (own, trees):
            trees.txn.put(b"key", b"", db=own.expiry)
        return False

    before = owner.stored
    owner.checkpoints.tick(0, is_low=True)
    owner.checkpoints.sweep(last_step)
    assert await owner.settled() == before.index
    assert owner.stored.meta_page != before.meta_page


async def test_file_does_not_grow_under_the_pin_on_a_full_disk(owner: Owner) -> None:
    """Rule 5: each transaction waits for the checkpoint of the previous one."""
    owner.checkpoints.tick(0, is_low=True)
    sizes = []
    for _ in range(30):
        owner.write()
        assert owner.checkpoints.is_behind()
        await owner.settled()
        sizes.append(owner.driver.path.stat().st_size)
    assert sizes[-1] == sizes[10]


async def test_pinned_pages_do_not_count_as_free_space(owner: Owner) -> None:
    await owner.checkpoints.take()
    for _ in range(20):
        owner.write()
    spare = owner.driver.environment.page_usage().spare
    assert owner.checkpoints.reusable_bytes(spare) == 0
    await owner.checkpoints.take()
    assert owner.checkpoints.reusable_bytes(spare) == spare > 0


async def test_record_waits_for_the_log_and_writes_wait_for_the_record(owner: Owner) -> None:
    owner.core.durable_index = 1
    owner.write(1024)
    await owner.blocked()
    assert (owner.stored.index, owner.checkpoints.is_behind()) == (1, False)
    owner.write(2048)
    assert owner.checkpoints.is_behind()
    assert not owner.checkpoints.sweep(lambda: pytest.fail("the sweep must wait too"))
    owner.core.durable_index = 3
    assert (await owner.settled(), owner.checkpoints.is_behind()) == (3, False)


@pytest.mark.parametrize("is_logged", [True, False])
async def test_stop_records_the_state_only_if_the_log_has_its_entries(owner: Owner, is_logged: bool) -> None:
    owner.core.durable_index = 1
    owner.write(1024)
    await owner.blocked()
    owner.checkpoints.logged(owner.driver.entries if is_logged else [])
    await owner.stop()
    assert (owner.stored.index, owner.stored.is_final) == (1 + is_logged, is_logged)


@pytest.mark.parametrize("number", [errno.EIO, errno.ENOSPC])
async def test_no_record_follows_a_failed_sync_of_the_state(owner: Owner, number: int) -> None:
    owner.files.errors = [number]
    owner.write(1024)
    assert (await owner.settled(), owner.halted) == (1, True)
    await owner.stop()
    assert owner.stored.index == 1


async def test_record_that_needs_space_gets_the_ballast(owner: Owner, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpointer, "RETRY_SECONDS", 0.0)
    owner.directory.ballast.reserve(4096)
    owner.files.errors = [0, errno.ENOSPC]
    owner.write(1024)
    assert (await owner.settled(), owner.halted, owner.directory.ballast.reserved_bytes()) == (2, False, 0)


async def test_commit_that_lacks_space_does_not_prevent_a_checkpoint(
    owner: Owner, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full() -> None:
        raise StateOutOfSpace("the disk is full")

    owner.write()
    monkeypatch.setattr(owner.driver.environment, "flush", full)
    await owner.checkpoints.take()
    assert owner.stored.index == 2


async def test_adoption_completes_even_if_its_caller_is_canceled(owner: Owner) -> None:
    with closing(owner.open("state-2.mdb")) as successor:
        adopting = asyncio.create_task(owner.checkpoints.adopt(successor.environment))
        await asyncio.sleep(0)
        adopting.cancel()
        await owner.checkpoints.delete_state(successor.path)
        await owner.settled()
        owner.driver.close()
        await owner.checkpoints.delete_state(owner.driver.path)
    assert owner.stored.file == "state-2.mdb"
    assert sorted(os.listdir(owner.directory.state)) == [*COPIES, "state-2.mdb", "state-2.mdb-lock"]


async def test_both_files_are_kept_if_an_adoption_fails_between_the_copies(owner: Owner) -> None:
    owner.files.errors = [0, errno.EIO]
    with closing(owner.open("state-2.mdb")) as successor, pytest.raises(RequestError, match="stopping"):
        await owner.checkpoints.adopt(successor.environment)
    for path in (owner.driver.path, successor.path):
        await owner.checkpoints.delete_state(path)
        assert path.exists()
