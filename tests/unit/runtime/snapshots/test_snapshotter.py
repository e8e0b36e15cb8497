"""Taking, fetching and serving snapshots, and what may go behind them (rules 6, 19, 20), on a real directory."""

import asyncio
import errno
import hashlib
from concurrent.futures import Future
from contextlib import AsyncExitStack
from pathlib import Path
from typing import Any

import pytest
from tests.support.counter_machine import CounterMachine
from tests.support.member_parts import SnapshotParts, set_durable_index
from tests.support.node_control import snapshot_tasks
from tests.support.waiting import async_wait_until
from tests.unit.runtime.support import apply, entries, rot

from oarlock.api.http.errors import to_problem
from oarlock.machine.environment import Environment
from oarlock.raft.progress import PeerProgress
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.errors import RequestError
from oarlock.runtime.snapshots import snapshotter
from oarlock.runtime.snapshots.fetcher import Transfer
from oarlock.runtime.snapshots.schedule import PIN_CAP_BYTES
from oarlock.runtime.snapshots.transfers import MAX_READERS, PIN_SECONDS
from oarlock.storage.filesystem import RealFiles

PATIENCE = 10.0


class Bench(SnapshotParts):
    def __init__(self, path: Path) -> None:
        self.path = path
        super().__init__(path, self.at(3))
        self.published: list[int] = []
        self.fetched: list[int] = []
        self.refused: list[int] = []
        offer = self.snapshots.offer
        self.snapshots.offer = lambda meta: (self.published.append(meta.index), offer(meta))

    def fetch(self, meta: SnapshotMeta, transfer: Transfer) -> None:
        def on_end(ended: SnapshotMeta, failure: str | None) -> None:
            (self.fetched if failure is None else self.refused).append(ended.index)

        self.snapshots.fetcher.start("leader", meta, transfer, on_end)

    def at(self, index: int) -> Environment:
        """The state after so many entries."""
        file = self.path / "state.mdb"
        apply(file, entries(1, index))
        return Environment.open(file, CounterMachine())

    def move(self, index: int) -> None:
        if index == self.state.environment.applied.index:
            return
        self.state.environment.close()
        self.state.switch(self.at(index))

    async def take(self, index: int) -> SnapshotMeta:
        self.move(index)
        async with asyncio.timeout(PATIENCE):
            return await self.snapshots.take()


@pytest.fixture
async def bench(tmp_path: Path) -> Any:
    made = Bench(tmp_path)
    yield made
    await made.close()


async def test_download_gets_a_retryable_429_when_file_descriptors_run_out(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    await bench.take(3)

    def scarce(*_: object) -> None:
        raise OSError(errno.EMFILE, "too many open files")

    with monkeypatch.context() as patch:
        patch.setattr(Path, "open", scarce)
        with pytest.raises(RequestError) as refused:
            async with bench.snapshots.opened_newest(fresh=False):
                pass
    assert (refused.value.code, to_problem(refused.value).status, refused.value.retryable) == ("overloaded", 429, True)
    assert bench.snapshots.downloads.readers == 0
    async with bench.snapshots.opened_newest(fresh=False) as (meta, _):
        assert meta.index == 3


async def test_concurrent_or_repeated_requests_share_one_snapshot(bench: Bench) -> None:
    one, two = await asyncio.gather(bench.snapshots.take(), bench.snapshots.take())
    assert one == two == bench.snapshots.newest
    assert one.index == 3
    assert await bench.snapshots.take() == one
    assert bench.published == [3]
    assert bench.store.verify(one)


async def test_snapshot_is_published_only_when_the_log_is_durable(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rule 6: a leader applies on its followers' quorum, perhaps before its own disk has answered."""
    set_durable_index(bench.replica, 2)
    taking = asyncio.ensure_future(bench.snapshots.take())
    while not any(p.name == "state.mdb" for p in (bench.path / "snapshots").rglob("*")):  # noqa: ASYNC110
        await asyncio.sleep(0)
    assert bench.store.metas() == []
    set_durable_index(bench.replica, 3)
    async with asyncio.timeout(PATIENCE):
        assert (await taking).index == 3

    monkeypatch.setattr(snapshotter, "DURABLE_SECONDS", 0.0)
    bench.move(5)
    with pytest.raises(RequestError) as rejection:
        await bench.snapshots.take()
    assert rejection.value.code == "disk_slow"
    assert bench.snapshots.failure
    assert [m.index for m in bench.store.metas()] == [3]
    assert bench.context.metrics.snapshot_failures == 1


async def test_snapshot_uses_the_new_state_after_a_concurrent_install(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rule 18: the old state may close before the snapshots' thread has got to it."""
    old, copy_to, loop = bench.state.environment, Environment.copy_to, asyncio.get_running_loop()

    def later(environment: Environment, path: Path) -> Any:
        if environment is old:
            moved: Future[None] = Future()
            loop.call_soon_threadsafe(lambda: moved.set_result(bench.move(5)))
            moved.result(PATIENCE)
        return copy_to(environment, path)

    monkeypatch.setattr(Environment, "copy_to", later)
    async with asyncio.timeout(PATIENCE):
        assert (await bench.snapshots.take()).index == 5


async def test_two_snapshots_and_the_log_since_the_older_one_are_kept(bench: Bench) -> None:
    """Rule 19. A transfer of the newest must not let go of the log that the older one needs, should the newest turn
    out to be damaged."""
    for index in (3, 5, 8):
        newest = await bench.take(index)
    assert [m.index for m in bench.store.metas()] == [5, 8]
    assert bench.snapshots.keep_from() == 5
    bench.snapshots.record_transfer("peer", newest.digest)
    assert bench.snapshots.keep_from() == 5


async def test_compaction_waits_for_inflight_snapshot(bench: Bench) -> None:
    """S6, rule 19: what is being fetched stays, with the log after it, until it has stood still for a minute or holds
    too much log back."""
    now = 1000.0
    bench.set_clock(lambda: now)
    first = await bench.take(3)
    bench.snapshots.record_transfer("peer", first.digest)
    for index in (5, 8, 9):
        await bench.take(index)
    assert bench.snapshots.file_for(first.digest) is not None
    assert bench.store.verify(first)
    assert bench.snapshots.keep_from() == 3
    now += PIN_SECONDS - 1
    bench.snapshots.record_transfer("peer", first.digest)  # progress
    now += PIN_SECONDS - 1
    bench.snapshots.pins.expire(now, lambda _: 0, {}, 1)
    assert bench.snapshots.pins.metas == [first]
    now += 2
    bench.snapshots.pins.expire(now, lambda _: 0, {}, 1)
    assert bench.snapshots.pins.metas == []
    await bench.take(10)
    assert bench.snapshots.file_for(first.digest) is None

    held = bench.store.metas()[0]
    bench.snapshots.record_transfer("peer", held.digest)
    bench.snapshots.pins.expire(now, lambda _: PIN_CAP_BYTES + 1, {}, 1)
    assert bench.snapshots.pins.metas == []


async def test_download_survives_pruning_and_does_not_block_compaction(bench: Bench) -> None:
    """Rule 33: however slowly a client copies, the log behind the newest snapshots goes, and so do their files."""
    first = await bench.take(3)
    async with bench.snapshots.opened_newest(fresh=False) as (meta, file):
        assert meta == first
        for index in (5, 8, 9):
            await bench.take(index)
        assert not bench.store.path(first).exists()
        assert bench.snapshots.keep_from() == 8
        assert bench.snapshots.pins.metas == []
        assert hashlib.file_digest(file, "sha256").hexdigest() == meta.digest
    assert file.closed


async def test_readers_are_bounded(bench: Bench) -> None:
    """Rule 33. The place of one that has ended is free again, also if it ended without a snapshot."""
    await bench.take(3)
    async with AsyncExitStack() as stack:
        for _ in range(MAX_READERS):
            await stack.enter_async_context(bench.snapshots.opened_newest(fresh=True))
        with pytest.raises(RequestError, match="downloading snapshots") as rejection:
            await stack.enter_async_context(bench.snapshots.opened_newest(fresh=False))
        assert (rejection.value.code, to_problem(rejection.value).status) == ("overloaded", 429)
    assert bench.snapshots.downloads.readers == 0
    bench.store.path(bench.snapshots.newest).unlink()
    with pytest.raises(RequestError, match="cannot open the snapshot"):
        await AsyncExitStack().enter_async_context(bench.snapshots.opened_newest(fresh=False))
    assert bench.snapshots.downloads.readers == 0


async def test_advertised_snapshot_digest_matches_the_file_on_disk(bench: Bench) -> None:
    """A sound snapshot of the same place is kept, so its digest counts: a follower asks for the file by digest."""
    present = await bench.take(3)
    bench.snapshots.inventory.newest = None  # as if it had been fetched and not been needed
    again = await bench.snapshots._take()
    assert bench.snapshots.newest == again
    assert bench.snapshots.file_for(again.digest) == bench.store.path(present)


async def until_checked(bench: Bench) -> None:
    await async_wait_until(lambda: not snapshot_tasks(bench.snapshots), seconds=PATIENCE, interval=0.001)


async def test_intact_snapshot_is_kept_after_a_peer_rejects_it(bench: Bench) -> None:
    meta = await bench.take(3)
    bench.snapshots.reverify(meta)
    await until_checked(bench)
    assert (bench.snapshots.newest, bench.snapshots.inventory.damaged, bench.published) == (meta, 0, [3])


async def test_corrupt_snapshot_is_replaced_even_without_new_entries(bench: Bench) -> None:
    """Or every member that needs it would be offered it until the next one is due."""
    older, meta = await bench.take(3), await bench.take(4)
    rot(bench.store.path(meta))
    bench.snapshots.reverify(meta)
    bench.snapshots.reverify(meta)  # a second peer: one look is enough
    await until_checked(bench)
    assert bench.published == [3, 4, 4]
    newest = bench.snapshots.newest
    assert newest is not None
    assert newest.index == 4
    assert bench.store.verify(newest)
    assert bench.store.verify(older)
    assert bench.snapshots.file_for(newest.digest) == bench.store.path(newest)
    assert bench.context.metrics.snapshots_taken == 3


async def test_older_snapshot_is_kept_if_the_newest_is_corrupt(bench: Bench) -> None:
    """Rule 21: a full disk is no reason to be left with a damaged snapshot alone."""
    older, meta = await bench.take(3), await bench.take(4)
    rot(bench.store.path(meta))
    await bench.snapshots._delete_older_snapshots(and_take=False)
    assert bench.store.metas() == [older]
    assert (bench.snapshots.newest, bench.snapshots.inventory.damaged) == (older, 1)


async def test_snapshot_is_not_started_without_enough_free_space(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule 5: it would take the last page from the log before it fails."""
    monkeypatch.setattr(RealFiles, "free_bytes", lambda *_: 4096)
    monkeypatch.setattr(Environment, "copy_to", None)
    with pytest.raises(RequestError, match="4096 bytes are free") as rejection:
        await bench.take(3)
    assert (rejection.value.code, to_problem(rejection.value).status) == ("out_of_space", 507)


async def test_corrupt_snapshot_is_quarantined_even_if_its_replacement_fails(
    bench: Bench, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It is offered on meanwhile, and its peers are told that there is no such file; the next refusal tries again."""
    older, meta = await bench.take(3), await bench.take(4)
    rot(bench.store.path(meta))

    def full(*_: object) -> None:
        raise OSError("full")

    with monkeypatch.context() as patch:
        patch.setattr(Environment, "copy_to", full)
        bench.snapshots.reverify(meta)
        await until_checked(bench)
    assert (bench.snapshots.newest, bench.snapshots.inventory.damaged) == (older, 1)
    assert bench.snapshots.file_for(meta.digest) is None
    bench.snapshots.reverify(meta)
    await until_checked(bench)
    assert bench.snapshots.newest == older, "not in a loop"
    monkeypatch.setattr(bench.snapshots, "_check_not_before", 0.0)
    bench.snapshots.reverify(meta)
    await until_checked(bench)
    assert bench.snapshots.newest is not None
    assert bench.snapshots.newest.index == 4


async def test_local_snapshot_is_fetched_again_only_if_it_is_corrupt(bench: Bench) -> None:
    """A fetch that was not needed is not done again, if what is here is still what was fetched."""
    meta = await bench.take(3)
    content = bench.store.path(meta).read_bytes()
    came = []

    async def transfer(path: Path, pace: object) -> None:
        came.append(path)
        await asyncio.to_thread(path.write_bytes, content)

    async def fetched() -> None:
        bench.fetch(meta, transfer)
        async with asyncio.timeout(PATIENCE):
            while bench.snapshots.fetcher.task is not None:  # noqa: ASYNC110
                await asyncio.sleep(0)

    await fetched()
    assert came == []
    rot(bench.store.path(meta))
    await fetched()
    assert len(came) == 1
    assert bench.store.verify(meta)
    assert (bench.fetched, bench.refused) == ([3, 3], [])


async def test_newer_offer_supersedes_a_fetch_and_a_failed_fetch_is_reported(bench: Bench, tmp_path: Path) -> None:
    meta = await bench.take(3)
    offer = SnapshotMeta(50, 2, 0, meta.placed, 0, 4, "d" * 64)
    newer = SnapshotMeta(60, 2, 0, meta.placed, 0, 4, "e" * 64)
    hang = asyncio.Event()

    async def hanging(_: Path, pace: object) -> None:
        await hang.wait()

    async def failing(_: Path, pace: object) -> None:
        raise OSError("no")

    async def write_file(path: Path, pace: object) -> None:
        await asyncio.to_thread(path.write_bytes, b"file")

    async def settled() -> None:
        async with asyncio.timeout(PATIENCE):
            while bench.snapshots.fetcher.task is not None:  # noqa: ASYNC110
                await asyncio.sleep(0)

    bench.fetch(offer, hanging)
    await asyncio.sleep(0)
    bench.fetch(newer, write_file)
    await settled()
    assert (bench.fetched, bench.refused) == ([60], [])
    assert bench.snapshots.file_for(newer.digest) is not None
    bench.fetch(offer, failing)
    await settled()
    assert bench.refused == [50]
    assert bench.snapshots.failure


async def test_snapshot_includes_everything_applied_before_it_was_requested(bench: Bench) -> None:
    """Whoever asks while one is under way, whose copy was made before, gets the next."""
    set_durable_index(bench.replica, 0)
    first = asyncio.ensure_future(bench.snapshots.take())
    while not list((bench.path / "snapshots").glob("partial-*/state.mdb")):  # noqa: ASYNC110
        await asyncio.sleep(0.001)
    while bench.snapshots.copier.is_busy:  # noqa: ASYNC110 (The complete copy then waits for the log.)
        await asyncio.sleep(0.001)
    bench.move(5)
    second, third = (asyncio.ensure_future(bench.snapshots.take()) for _ in range(2))
    await asyncio.sleep(0)
    set_durable_index(bench.replica, 9)
    async with asyncio.timeout(PATIENCE):
        assert [(await one).index for one in (first, second, third)] == [3, 5, 5]
    assert bench.published == [3, 5]


async def test_stop_fails_a_pending_snapshot_request(tmp_path: Path) -> None:
    bench = Bench(tmp_path)
    set_durable_index(bench.replica, 0)
    waiting = asyncio.ensure_future(bench.snapshots.take())
    await asyncio.sleep(0)
    await bench.close()
    with pytest.raises(RequestError) as rejection:
        await waiting
    assert rejection.value.code == "stopping"


async def test_pin_of_a_large_snapshot_covers_the_verification_and_the_catch_up(bench: Bench) -> None:
    """Rule 19: only the log after the snapshot counts, and a responding peer gets time in proportion to the size."""
    meta = SnapshotMeta(50, 1, 0, bench.state.environment.placed, 5, 25 << 30, "d")
    pins, peer = bench.snapshots.pins, PeerProgress("peer", 1, 0.0, offer=meta)

    def is_pinned_at(now: float) -> bool:
        pins.expire(now, {50: 2 * PIN_CAP_BYTES}.__getitem__, {"peer": peer}, 1000)
        return pins.is_serving("peer")

    pins.record_progress("peer", meta, 0.0)
    assert is_pinned_at(6000)
    peer.offer, peer.match = None, 60
    assert is_pinned_at(9000)
    peer.match = 1000
    assert not is_pinned_at(9001 + PIN_SECONDS)


async def test_snapshot_in_progress_keeps_the_log(bench: Bench) -> None:
    """Rule 47: a peer could not continue from the snapshot otherwise."""
    assert bench.snapshots.keep_from() == 0
    bench.snapshots.retention.is_format_raised = True
    assert bench.snapshots.keep_from() is None
    bench.snapshots.take_in_background()
    assert bench.snapshots.keep_from() == 3
