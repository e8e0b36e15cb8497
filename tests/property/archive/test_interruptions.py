"""Stops the archiver at each await of each of its tasks, and lets an event happen there. Rule 54 (archives).

A run covers the claim, the first base, later bases and the retention, while a client keeps writing. Afterward, the
archiver must report no problem, no timeline may have a gap or mix two histories, and the last write must be restorable.
"""

import asyncio
import errno
import inspect
import io
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest
from tests.property.archive.world import POLL, Settings, World, run_world
from tests.support.awaits import Stop, every_await
from tests.support.state_machine_driver import Driver

from oarlock.archive.objects import load_catalog
from oarlock.archive.reading.reader import Reporter, open_archive
from oarlock.archive.reading.replay import replay_from_nearest_base
from oarlock.archive.reading.targets import Target
from oarlock.archive.writing.archiver import Archiver
from oarlock.errors import CallError
from oarlock.kv import KvMachine, list_page

KEEP_SECONDS = 2 * POLL
CYCLE_SECONDS = 12 * POLL  # The first base has expired by then.
# These functions iterate over the store's generators, which do not appear in a call stack.
STORE_READERS = ("(load_catalog)", "(read_object)", "(<listcomp>)", "(compute_digest)", "(_equals_file)")


async def suspending_thread(function, *arguments, **options):
    """Replaces `asyncio.to_thread`. It suspends after the work, so an interrupted call has had its effect."""
    result = None
    try:
        try:
            return (result := function(*arguments, **options))
        finally:
            await asyncio.sleep(0)
    except BaseException:
        if isinstance(result, io.IOBase):
            result.close()
        raise


class Running(NamedTuple):
    archiver: Archiver
    task: asyncio.Task[None]
    stopping: asyncio.Event


class BusyWorld(World):
    def __init__(self, root: Path, *, encrypts: bool) -> None:
        super().__init__(root, 0, encrypts=encrypts)
        recipients = (str(self.identity.to_public()),) if self.identity else ()
        self.settings = Settings(POLL, KEEP_SECONDS, 3 * POLL, recipients, owner="prod")
        self.running: list[Running] = []
        self.owners: set[str] = set()

    async def page(self, url, after=None):
        page = await super().page(url, after)
        await asyncio.sleep(0)
        return page

    async def download(self, url, timeline, path):
        download = await super().download(url, timeline, path)
        await asyncio.sleep(0)
        return download

    def add_archiver(self, **changes) -> None:
        settings, stopping = replace(self.settings, **changes), asyncio.Event()
        archiver = Archiver(self.store, self.urls, str, settings)
        self.owners.add(settings.owner)
        self.running.append(Running(archiver, asyncio.create_task(archiver.run(self.root / "tmp", stopping)), stopping))

    async def keep_writing(self) -> None:
        while True:
            self.put()
            await asyncio.sleep(POLL - 7)

    def restore_all(self) -> list[list[list[int]]]:
        """Returns the values at each base and at the end of each timeline."""

        def values(segment, last: int) -> list[int]:
            with replay_from_nearest_base(reader, segment, Target(last=last)) as replay:
                replay.run(Target(last=last))
                with replay.state.reader() as trees:
                    return sorted(int(item.value) for item in list_page(trees).items)

        with open_archive(self.store, [self.identity] if self.identity else [], Reporter()) as reader:
            ranges = reader.catalog.ranges
            return [[values(one, last) for last in sorted({one.last, *(b.last for b in one.bases)})] for one in ranges]

    async def check_gaps(self) -> None:
        assert not any(timeline.gaps for timeline in (await load_catalog(self.store)).timelines), "there is a gap"

    async def check_archive(self) -> None:
        assert not [one.task.exception() for one in self.running if one.task.done()]
        states = [one.archiver.state for one in self.running]
        problems = [(state.status().problem, state.uploaded_bytes) for state in states if state.status().problem]
        assert problems == [("NotOwner", 0)] * (len(self.owners) - 1), [state.status() for state in states]
        await self.check_gaps()
        with ThreadPoolExecutor(1) as thread:  # A reader runs its own event loop.
            timelines = thread.submit(self.restore_all).result()
        for points in timelines:
            assert all(values == points[-1][: len(values)] for values in points), "a timeline mixes two histories"
        assert timelines[-1][-1] == self.written_ms, "the last write cannot be restored"


Event = Callable[[BusyWorld, Stop], Awaitable[None]]


async def kill(world: BusyWorld, stop: Stop) -> None:
    (task := world.running.pop().task).cancel()
    await asyncio.wait([task], timeout=1)
    assert task.cancelled()
    await world.check_gaps()
    world.add_archiver()


async def shutdown(world: BusyWorld, stop: Stop) -> None:
    """An archiver that has started to upload also uploads the remaining entries before it exits."""
    archiver, task, stopping = world.running.pop()
    has_started = archiver.state.uploaded_bytes > 0
    world.put()
    last = len(world.driver.entries)
    stopping.set()
    stop.resume()
    await task
    assert not has_started or (await load_catalog(world.store)).timelines[-1].chunks[-1].last >= last
    world.add_archiver()


async def failure(world: BusyWorld, stop: Stop) -> None:
    """Fails the awaited request, if it goes to the store or to a member."""
    if "(page)" in stop.where or "(download)" in stop.where:
        stop.resume(CallError("the connection broke"))
    elif "folder.py" in stop.where or "(prepare_base)" in stop.where or stop.where.endswith(STORE_READERS):
        stop.resume(OSError(errno.EIO, "simulated I/O error"))


async def outage(world: BusyWorld, stop: Stop) -> None:
    """Every request to the store fails for a while."""
    mount, away = world.root / "mount", world.root / "away"
    mount.mkdir(exist_ok=True)
    mount.rename(away)
    mount.touch()
    stop.resume()
    await asyncio.sleep(POLL / 4)
    mount.unlink()
    away.rename(mount)


async def rollback(world: BusyWorld, stop: Stop) -> None:
    """The member loses its last two writes, and accepts a different one."""
    previous, world.driver = world.driver, Driver(world.root / "rolled-back.mdb", KvMachine())
    previous.close()
    world.written_ms = world.written_ms[:-2]
    world.driver.apply(previous.entries[: 1 + len(world.written_ms)])
    world.now += 0.002
    world.put()


async def rollback_during_a_stall(world: BusyWorld, stop: Stop) -> None:
    """The archiver's other tasks notice the rollback before the stopped task continues."""
    await rollback(world, stop)
    await asyncio.sleep(1.5 * POLL)


async def rollback_and_outage(world: BusyWorld, stop: Stop) -> None:
    await rollback(world, stop)
    await outage(world, stop)


async def rollback_and_kill(world: BusyWorld, stop: Stop) -> None:
    await rollback(world, stop)
    await kill(world, stop)


async def second_archiver(world: BusyWorld, stop: Stop) -> None:
    """It has the same owner, but its chunks and bases end at different entries."""
    world.put()
    world.add_archiver(base_seconds=2 * POLL)
    await asyncio.sleep(1)


async def similar_owner(world: BusyWorld, stop: Stop) -> None:
    world.add_archiver(owner="prod2")
    await asyncio.sleep(1)


async def interrupt(world: BusyWorld, stop: Stop, event: Event) -> None:
    def create_task(loop, coroutine, **options):
        if not inspect.iscoroutine(coroutine) or "/oarlock/archive/" not in coroutine.cr_code.co_filename:
            return asyncio.Task(coroutine, loop=loop, **options)
        task = asyncio.Task(stop.watch(coroutine), loop=loop, **options)
        task.add_done_callback(lambda _: coroutine.close())  # The task may be canceled before it starts.
        return task

    asyncio.get_running_loop().set_task_factory(create_task)
    writer = asyncio.create_task(world.keep_writing())
    world.add_archiver()
    with suppress(TimeoutError):
        async with asyncio.timeout(CYCLE_SECONDS):
            await stop.reached.wait()
    if stop.where:
        await event(world, stop)
    stop.resume()
    await asyncio.sleep(POLL)
    writer.cancel()
    await asyncio.sleep(2.5 * POLL)
    if any(one.archiver.state.status().problem for one in world.running):
        await asyncio.sleep(5 * POLL)  # An archiver repeats a failed start after this time.
    await world.check_archive()


EVENTS = (
    *(kill, shutdown, failure, outage, second_archiver, similar_owner),
    *(rollback, rollback_during_a_stall, rollback_and_outage, rollback_and_kill),
)


def sweep(directory: Path, event: Event, *, encrypts: bool) -> Iterator[str]:
    """Yields the call stack of each await after its run has passed."""
    for number, stop in enumerate(every_await()):
        (root := directory / str(number)).mkdir()
        world = BusyWorld(root, encrypts=encrypts)
        try:
            run_world(world, interrupt(world, stop, event), suspending_thread)
        except Exception as error:
            error.add_note(f"{event.__name__} at {stop.where}")
            raise
        yield stop.where


def test_only_one_of_two_starting_archivers_becomes_the_owner(tmp_path: Path) -> None:
    """Rule 38 (copy isolation). The sweep ends at the first upload."""
    assert any("(store_chunk)" in where for where in sweep(tmp_path, similar_owner, encrypts=False))


@pytest.mark.ci_cases("kill-plain", "failure-plain", "rollback_during_a_stall-plain")
@pytest.mark.parametrize("encrypts", [False, True], ids=["plain", "encrypted"])
@pytest.mark.parametrize("event", EVENTS)
def test_archive_is_restorable_after_an_event_at_every_await(tmp_path: Path, event: Event, encrypts: bool) -> None:
    visited = " ".join(sweep(tmp_path, event, encrypts=encrypts))
    assert all(f"({step})" in visited for step in ("claim", "store_chunk", "store_base", "delete_object"))


@pytest.mark.parametrize("problem", ["there is a gap", "the last write cannot be restored"])
def test_incomplete_archive_is_reported(tmp_path: Path, problem: str) -> None:
    async def scenario() -> None:
        world.add_archiver(keep_seconds=CYCLE_SECONDS)
        await world.write(3)
        world.put()
        if "gap" in problem:
            min(path for path in world.directory.glob("*/log/*") if path.name[:16] <= path.name[17:33]).unlink()
        await world.check_archive()

    world = BusyWorld(tmp_path, encrypts=False)
    with pytest.raises(AssertionError, match=problem):
        run_world(world, scenario())
