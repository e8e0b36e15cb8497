"""Drives an archiver's follower with members whose logs the test controls. Rule 54 (archives)."""

from dataclasses import dataclass

import msgspec
import pytest
from tests.support.in_process_member import running_member

from oarlock.archive.catalog import build_catalog
from oarlock.archive.formats import pack_chunk, unpack_chunk
from oarlock.archive.reading import dating
from oarlock.archive.writing.backlog import Backlog
from oarlock.archive.writing.follower import Follower, Position
from oarlock.archive.writing.members import Members
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.archive.writing.spool import Spool
from oarlock.archive.writing.state import ArchiverState, now_ms
from oarlock.machine import Batch, encode_batch
from oarlock.peers.log_page import EntryId, LogPage
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime import applied_log


@dataclass
class Log:
    last: int
    first: int = 1
    has_quorum: bool = True
    cluster_id: str = "c+1"
    wall_ms: int = 1000
    term: int = 1


class Scene(Members):
    def __init__(self, directory, **settings):
        super().__init__("ab", str)
        self.state, options = ArchiverState(), ArchiverSettings(**{"interval_seconds": 0, **settings})
        self.spool = Spool(directory, options, self.state)
        self._follower = Follower(self, build_catalog([]), self.spool, options, self.state)

    async def page(self, url, after=None):
        log = self._logs[url]
        after = log.last if after is None else after
        entries = [Entry(index, log.term, EntryKind.NOOP, 0, b"") for index in range(after + 1, log.last + 1)]
        previous = EntryId(after, log.term, 0) if log.first <= after <= log.last else None
        head = log.cluster_id, False, False, log.wall_ms, log.has_quorum, EntryId(log.last, log.term, 0), 0, "hash"
        return LogPage(*head, previous, entries if after + 1 >= log.first else None)

    async def follow(self, a, b=None):
        self._logs = {"a": a, "b": b or a}
        while await self._follower.poll():
            pass

    async def uploaded(self):
        chunks = []
        while not self.spool.empty.is_set():
            timeline, name, _, data = await self.spool.oldest()
            unpack_chunk(timeline, name, data, [])
            chunks.append((timeline, name.after, name.last, name.time_ms))
            await self.spool.remove_oldest()
        return chunks


@pytest.fixture
async def scene(tmp_path):
    scene = Scene(tmp_path)
    await scene.follow(Log(5))
    assert await scene.uploaded() == [("c-1", 5, 5, 1000)]
    return scene


async def test_entries_are_skipped_only_if_no_member_has_them(scene):
    await scene.follow(Log(9, first=8), Log(9))
    await scene.follow(Log(20, first=15))
    assert await scene.uploaded() == [("c-1", 5, 9, 1000), ("c-1", 20, 20, 1000)]


async def test_an_isolated_member_gives_its_entries_but_does_not_look_idle(scene):
    await scene.follow(Log(7, has_quorum=False, wall_ms=9000), Log(3, has_quorum=False))
    assert await scene.uploaded() == [("c-1", 5, 7, 1000)]
    assert scene.state.status().problem == "ClusterUnavailable"


async def test_only_a_member_with_a_quorum_changes_the_timeline(scene):
    await scene.follow(Log(50, has_quorum=False, cluster_id="c+2"))
    assert await scene.uploaded() == []
    await scene.follow(Log(50, cluster_id="c+2"))
    await scene.follow(Log(40, cluster_id="c+2"))
    assert await scene.uploaded() == [("c-2", 50, 50, 1000), ("c-2.2", 40, 40, 1000)]


@pytest.mark.parametrize(("term", "chunks"), [(1, [("c-1", 5, 9)]), (2, [("c-1.2", 9, 9)])])
async def test_a_backlog_continues_the_archive_unless_the_cluster_was_rolled_back(scene, tmp_path, term, chunks):
    """After a rollback of all disks, the cluster has the same ID, but different entries at the archived indexes."""
    backlog = Backlog(tmp_path, ArchiverSettings(), scene.state)
    scene._logs = dict.fromkeys("ab", Log(9, term=term))
    await backlog.poll(scene)
    await scene._follower.add_backlog(backlog)
    await backlog.clear()
    assert (scene._follower._position.last.index == 9) == (term == 1)
    await scene.follow(Log(9, term=term))
    assert [chunk[:3] for chunk in await scene.uploaded()] == chunks


async def test_a_fast_member_clock_is_reported_and_not_recorded(scene):
    await scene.follow(Log(6, wall_ms=2 * now_ms()))
    assert (await scene.uploaded())[0][3] <= now_ms()
    assert list(scene.state.problems) == ["ClockSkew"]


@pytest.mark.parametrize("directory", ["", "/dev/null/unusable"])
async def test_a_full_spool_pauses_the_archiver_and_loses_nothing(tmp_path, directory):
    scene = Scene(tmp_path / directory, interval_seconds=3600, chunk_bytes=1, spool_memory_bytes=300, spool_bytes=1000)
    for last in range(1, 30):
        await scene.follow(Log(last))
    assert scene.state.status().problem == "SpoolFull"
    assert (scene.state.spool_bytes >= 1000) == (not directory)
    chunks = await scene.uploaded()
    await scene.follow(Log(30))
    chunks += await scene.uploaded()
    assert [index for _, after, last, _ in chunks for index in range(after, last)] == list(range(1, 30))
    assert not any(tmp_path.iterdir())


async def test_a_member_serves_its_log_from_disk_in_pages(tmp_path, monkeypatch):
    monkeypatch.setattr(applied_log, "PAGE_BYTES", 1500)
    async with running_member(tmp_path) as member:
        for number in range(10):
            await member.client.put(f"/v1/kv/{number}", content=bytes(1000))
        member.node.driver.core.trim_memory(0, 0)
        entries, pages = [], 0
        while len(entries) < member.node.environment.applied.index:
            response = await member.peer.get(f"/admin/log?after={len(entries)}")
            page = msgspec.msgpack.decode(response.content, type=LogPage)
            assert page.previous == (EntryId.of(entries[-1]) if entries else None)
            entries, pages = entries + page.entries, pages + 1
        assert [entry.index for entry in entries] == list(range(1, page.applied.index + 1))
        assert (pages > 3, member.node.metrics.wal_entries_read > 0) == (True, True)
        assert page.state_hash == member.node.environment.state_hash
        assert (await member.stranger.get("/admin/log")).status_code == 401
        assert (await member.peer.get("/admin/log?after=-1")).status_code == 400


@pytest.mark.parametrize("has_quorum", [False, True], ids=["after an outage", "slow clock"])
def test_a_late_write_shows_a_wrong_clock_only_if_its_member_has_a_quorum(has_quorum):
    position = Position("c-1", EntryId(1, 1, 0), 0, 1000)
    write = Entry(2, 1, EntryKind.COMMANDS, 0, encode_batch(Batch(2000, ())))
    page = LogPage("c+1", False, False, 2100, has_quorum, EntryId.of(write), 1, "hash", position.last, [write])
    position.advance(page, 60_000)
    chunk = position.take_chunk(60_000)
    assert dating.shows_wrong_clock([dating.testimony_of(pack_chunk(chunk, [])[0], chunk, 0)]) == has_quorum
