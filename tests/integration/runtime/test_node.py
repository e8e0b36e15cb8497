"""A real Node in this process, alone on loopback: lives, deaths and resets of its directory (rules 2, 5, 16, 21)."""

import asyncio
import dataclasses
import errno
import shutil
import threading
from collections.abc import Callable
from pathlib import Path
from time import monotonic, sleep

import msgspec
import pytest
from tests.integration.runtime.support import (
    PATIENCE,
    add,
    bootstrapped,
    count,
    handshake,
    never,
    running,
    settings,
    store,
    until,
)
from tests.support.clean_stops import has_stopped_cleanly
from tests.support.counter_machine import CounterMachine
from tests.support.node_control import crash, stop_housekeeping
from tests.support.settings import override

from oarlock.api.http.errors import to_problem
from oarlock.cluster.remedies import CORRUPT_MEMBER
from oarlock.peers.handshake import HandshakeResult
from oarlock.peers.messages import Diverged
from oarlock.raft.types import EntryKind
from oarlock.runtime.errors import RequestError
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.lifecycle.owner import HOUSEKEEPING_SECONDS
from oarlock.runtime.node import Node
from oarlock.runtime.startup import crash_recovery
from oarlock.storage.ballast import Ballast
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import OutOfSpace
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.identity import Identity
from oarlock.storage.log_dump import scan
from oarlock.storage.segment import RAISED_FORMAT_VERSION, segment_path
from oarlock.storage.wal import Wal


def failing(error: Exception) -> Callable[..., None]:
    def fail(*_: object) -> None:
        raise error

    return fail


async def rejection(work: object) -> RequestError:
    with pytest.raises(RequestError) as caught:
        await work  # type: ignore[misc]
    return caught.value


async def test_restarted_member_starts_its_forward_ids_at_a_different_number(tmp_path: Path) -> None:
    """A late answer to the process before must find nobody who waits for it (rule 8)."""
    first = set()
    for _ in range(2):
        async with running(tmp_path) as node:
            await until(node, "Idle")
            assert node.driver is not None
            first.add(node.driver.replica.writes._forwards._next)
    assert len(first) == 2


@pytest.mark.parametrize("clean", [True, False])
async def test_acknowledged_writes_survive_a_restart(tmp_path: Path, clean: bool) -> None:
    node = await Node.start(settings(tmp_path), CounterMachine(), never)
    await until(node, "Idle")
    assert not node.ready
    assert (await rejection(node.propose(b"x"))).code == "idle"
    cluster_id = await node.bootstrap("r1", "main", 1)
    assert cluster_id.startswith("main+")
    await until(node, "Participating")
    assert [await add(node, b"x") for _ in range(3)] == [1, 2, 3]
    await (node.stop() if clean else crash(node))
    async with running(tmp_path) as node:
        await until(node, "Participating")
        assert await count(node, b"x") == 3
        assert await add(node, b"x") == 4
        assert node.cluster_id == cluster_id


async def test_bootstrap_is_idempotent_and_done_once(tmp_path: Path) -> None:
    """Rule 16: the same request gets the same answer, at once, later and after a restart; another one 409."""
    async with running(tmp_path) as node:
        await until(node, "Idle")
        responses = await asyncio.gather(*(node.bootstrap("r1", "main", 1) for _ in range(5)))
        assert len(set(responses)) == 1
        other = await rejection(node.bootstrap("r2", "main", 1))
        assert (other.code, to_problem(other).status) == ("already_bootstrapped", 409)
        await until(node, "Participating")
        assert await add(node, b"x") == 1
        assert await node.bootstrap("r1", "main", 1) == responses[0]
    async with running(tmp_path) as node:
        await until(node, "Participating")
        assert await node.bootstrap("r1", "main", 1) == responses[0]
        assert await count(node, b"x") == 1


async def test_two_concurrent_bootstraps_create_one_cluster(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        await until(node, "Idle")
        one, two = await asyncio.gather(
            node.bootstrap("r1", "main", 1), node.bootstrap("r2", "main", 1), return_exceptions=True
        )
        succeeded = [a for a in (one, two) if isinstance(a, str)]
        refused = [a for a in (one, two) if isinstance(a, RequestError)]
        assert succeeded == [node.cluster_id]
        assert [to_problem(r).status for r in refused] == [409]


async def test_a_member_that_is_being_added_is_not_bootstrapped(tmp_path: Path) -> None:
    """Rule 16: the first cluster to come wins, however close the second is."""
    async with running(tmp_path) as node:
        await until(node, "Idle")
        verdict, response = await asyncio.gather(
            node.transport._admit(handshake(node, "theirs+1")),
            node.bootstrap("r1", "main", 1),
            return_exceptions=True,
        )
        assert verdict is HandshakeResult.OK
        assert isinstance(response, RequestError)
        assert node.cluster_id == "theirs+1"
        assert node.driver is not None
        assert node.driver.core.last_index == 0


async def test_joining_member_never_serves_without_authentication(tmp_path: Path) -> None:
    """Rule 36: not even in the moment in which it writes down that it belongs to a cluster with access rights."""
    async with running(tmp_path) as node:
        await until(node, "Idle")
        save, found = node.directory.save, []

        def slowly(identity: Identity) -> None:
            save(identity)
            sleep(0.1)  # in a thread of its own

        node.directory.save = slowly  # type: ignore[method-assign]
        theirs = msgspec.structs.replace(handshake(node, "theirs+1"), access_at=7)
        joined = asyncio.create_task(node.transport._admit(theirs))
        while not joined.done():
            if node.cluster_id is not None:
                try:
                    found.append(node.auth.known_state().on)  # as each request asks
                except RequestError:
                    found.append(True)
            await asyncio.sleep(0)
        assert len(found) > 5
        assert all(found)
        assert node.auth.state.on


async def test_interrupted_bootstrap_is_finished_by_the_next_start(tmp_path: Path) -> None:
    """The request was durable, the process ended before the log began."""
    node = await Node.start(settings(tmp_path), CounterMachine(), never)
    await until(node, "Idle")

    async def ended(*_: object) -> None:
        raise asyncio.CancelledError

    assert node.driver is not None
    node.driver.bootstrap_log = ended  # type: ignore[method-assign,assignment]
    with pytest.raises(asyncio.CancelledError):
        await node.bootstrap("r1", "main", 1)
    cluster_id = node.cluster_id
    await crash(node)
    async with running(tmp_path) as node:
        await until(node, "Participating")
        assert await node.bootstrap("r1", "main", 1) == cluster_id
        assert await add(node, b"x") == 1


async def test_reset_is_rejected_for_a_current_member_and_is_idempotent(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        await bootstrapped(node)
        await add(node, b"x")
        old = node.node_id
        assert (await rejection(node.reset("q", "m-0000000000000000"))).code == "wrong_node"
        assert (await rejection(node.reset("q", old))).code == "still_a_member"
        node.lifecycle.mark_removed("somebody")
        responses = await asyncio.gather(
            node.reset("q1", old), node.reset("q1", old), node.record_uids("pod", "volume")
        )
        assert responses[0] == responses[1] == (node.node_id, "quarantine-1")
        assert node.node_id != old
        await until(node, "Idle")
        assert await node.reset("q1", old) == responses[0]
        await node.bootstrap("r2", "main", 1)
        await until(node, "Participating")
        assert await add(node, b"x") == 1
    assert (tmp_path / "m" / "quarantine-1" / "wal").is_dir()
    async with running(tmp_path) as node:
        assert node.node_id == responses[0][0]


async def test_first_status_says_that_a_directory_has_no_quarantines_only_if_that_is_true(tmp_path: Path) -> None:
    """The operator decides from the first status whether it may later delete the volume of a temporary member."""
    async with running(tmp_path) as node:
        storage = node.status().storage
        assert (storage.quarantines_known, storage.quarantines) == (True, ())
        await bootstrapped(node)
        node.lifecycle.mark_removed("somebody")
        await node.reset("q1", node.node_id)
    async with running(tmp_path) as node:
        storage = node.status().storage
        assert storage.quarantines or not storage.quarantines_known


async def test_reset_on_a_full_disk_changes_nothing_and_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It used to leave the member with neither its old data nor a new beginning."""
    quarantine = DataDirectory.quarantine
    full = True

    def set_aside(directory: DataDirectory, *arguments: str) -> Path:
        if full:
            raise OSError(errno.ENOSPC, "no space")
        return quarantine(directory, *arguments)

    monkeypatch.setattr(DataDirectory, "quarantine", set_aside)
    async with running(tmp_path) as node:
        await until(node, "Idle")
        old = node.node_id
        refused = await rejection(node.reset("q1", old))
        assert (refused.code, to_problem(refused).status, refused.outcome) == ("out_of_space", 507, "unknown")
        await until(node, "Idle")
        assert node.node_id == old
        full = False
        assert (await node.reset("q1", old))[0] != old
        await until(node, "Idle")


async def test_a_reset_on_a_failing_disk_ends_the_process(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule 5: how much of it is on the disk is not known, and the next start finds out."""
    ended: list[str] = []

    def broken(*_: object) -> Path:
        raise OSError(errno.EIO, "bad sector")

    node = await Node.start(settings(tmp_path), CounterMachine(), ended.append)
    try:
        await until(node, "Idle")
        monkeypatch.setattr(DataDirectory, "quarantine", broken)
        assert (await rejection(node.reset("q1", node.node_id))).code == "disk_failed"
        assert len(ended) == 1
    finally:
        await node.stop()


@pytest.mark.parametrize("what", ["free_bytes", "reserve"])
async def test_housekeeping_that_fails_is_tried_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str
) -> None:
    """Without a file to spare, say. The rest of the round is done all the same, and the process goes on."""
    async with running(tmp_path, override(settings(tmp_path), ballast_bytes=4096)) as node:
        await bootstrapped(node)
        stop_housekeeping(node)  # the rounds below are the only ones
        refusing = failing(OSError(errno.EMFILE, "too many open files"))
        with monkeypatch.context() as out_of_files:
            out_of_files.setattr(DataDirectory if what == "free_bytes" else Ballast, what, refusing)
            node.lifecycle.parts.disk.wal_bytes = 0
            await node.housekeeping.run()
            assert list(node.housekeeping.reported.failures.values()) == ["OSError(24, 'too many open files')"]
            assert node.lifecycle.parts.disk.wal_bytes > 0
        node.lifecycle.parts.disk.free_bytes = 0
        await node.housekeeping.run()
        assert node.housekeeping.reported.failures == {}
        assert node.lifecycle.parts.disk.free_bytes > 0
        assert node.directory.ballast.reserved_bytes() == 4096


async def test_reset_during_log_replay_is_rejected(tmp_path: Path) -> None:
    """Nobody knows yet what configuration this member is in."""
    async with running(tmp_path) as node:
        await bootstrapped(node)
    async with running(tmp_path) as node:
        assert node.driver is None
        assert (await rejection(node.reset("q", node.node_id))).code == "replaying"


async def test_member_stopped_during_log_replay_can_start_again(tmp_path: Path) -> None:
    for _ in range(3):
        node = await Node.start(settings(tmp_path), CounterMachine(), never)
        await asyncio.sleep(0)
        await node.stop()
    async with running(tmp_path) as node:
        await until(node, "Idle")


async def test_member_with_a_corrupt_log_reports_corrupt_until_it_is_reset(tmp_path: Path) -> None:
    """Rule 2: neither votes nor counts; status is served, and a reset makes a new member of it."""
    async with running(tmp_path) as node:
        await bootstrapped(node)
        for _ in range(5):
            await add(node, b"x")
    log = tmp_path / "m" / "wal"
    sequence, offset, _ = [found for found in scan(log) if found[2].entries][-1]
    segment = segment_path(log, sequence)
    data = bytearray(segment.read_bytes())
    data[offset + 100] ^= 0xFF
    segment.write_bytes(data)
    async with running(tmp_path) as node:
        await until(node, "Corrupt")
        assert not node.ready
        assert node.status().storage.failure
        assert (await rejection(node.propose(b"x"))).code == "corrupt"
        assert (await rejection(node.read())).code == "corrupt"
        assert (await rejection(node.transfer("m-1", 0.1))).code == "not_ready"
        await node.reset("q1", node.node_id)
        await until(node, "Idle")


async def test_divergence_found_on_a_full_disk_is_recorded_once_there_is_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rule 26, on a full disk: no reset that fails brings the member back, and it is noted once there is room."""

    def no_room(*_: object) -> None:
        raise OSError(errno.ENOSPC, "no space")

    async with running(tmp_path) as node:
        await bootstrapped(node)
        await add(node, b"x")
        assert node.driver is not None
        with monkeypatch.context() as full:
            full.setattr(DataDirectory, "save", no_room)
            full.setattr(DataDirectory, "quarantine", no_room)
            applied = node.environment.applied.index  # a newer entry may be on its way there
            node.driver.receive(Diverged(node.node_id, node.node_id, node.term, applied, "f" * 32))
            assert node.status().state == "Corrupt"
            assert (await rejection(node.reset("q1", node.node_id))).code == "out_of_space"
            await asyncio.sleep(2.5 * HOUSEKEEPING_SECONDS)
            assert node.status().state == "Corrupt"
            assert node.directory.identity.diverged is None
        async with asyncio.timeout(PATIENCE):
            while node.directory.identity.diverged is None:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
    async with running(tmp_path) as node:
        await until(node, "Corrupt")


async def test_divergence_is_remembered_until_a_reset(tmp_path: Path) -> None:
    """Rule 26: the next start finds nothing wrong with such a directory by itself."""
    async with running(tmp_path) as node:
        await bootstrapped(node)
        await add(node, b"x")
        assert node.driver is not None
        index, mine = node.driver.environment.applied.index, node.driver.environment.state_hash
        node.driver.receive(Diverged("l-1", node.node_id, node.term, index, "f" * 32))  # from one that does not lead
        assert node.status().state == "Participating"
        assert node.status().role == "leader"
        node.driver.receive(Diverged(node.node_id, node.node_id, node.term, index, "f" * 32))
        status = node.status()
        assert status.state == "Corrupt"
        assert node.driver.halted
        assert (status.role, status.leader, status.peers) == ("follower", None, {})  # it leads nobody any more
    for _ in range(2):
        async with running(tmp_path) as node:
            await until(node, "Corrupt")
            why = node.status().reason
            assert f"index {index}" in why
            assert mine in why
            assert why.endswith(CORRUPT_MEMBER)
            assert (await rejection(node.read())).code == "corrupt"
            assert await node.transport._admit(handshake(node, node.cluster_id or "")) is HandshakeResult.NOT_READY
    async with running(tmp_path) as node:
        await until(node, "Corrupt")
        await node.reset("q1", node.node_id)
        await until(node, "Idle")
    async with running(tmp_path) as node:
        await until(node, "Idle")


async def test_member_whose_log_is_missing_reports_corrupt_until_it_is_reset(tmp_path: Path) -> None:
    """D15: it has voted and acknowledged, and no longer knows what. An empty log under its id would vote again."""
    async with running(tmp_path) as node:
        await bootstrapped(node)
        await add(node, b"x")
    shutil.rmtree(tmp_path / "m" / "wal")
    for _ in range(2):  # the first start leaves an empty directory behind
        async with running(tmp_path) as node:
            await until(node, "Corrupt")
            assert "its log is missing; replace this member" in node.status().reason
            assert "oarlock snapshot salvage" in node.status().reason  # A single member cannot be replaced.
            assert node.driver is None
            assert await node.transport._admit(handshake(node, node.cluster_id or "")) is HandshakeResult.NOT_READY
            assert (await rejection(node.bootstrap("r1", "main", 1))).code == "corrupt"
    async with running(tmp_path) as node:
        await until(node, "Corrupt")
        await node.reset("q1", node.node_id)
        await until(node, "Idle")
        await node.bootstrap("r2", "main", 1)
        await until(node, "Participating")
        assert await add(node, b"x") == 1


class FullUntilReleased(RealFiles):
    """`what` has no room for `name` as long as there is a ballast."""

    def __init__(self, path: Path, what: str, name: str) -> None:
        self._ballast = path / "m" / "ballast"
        self._what, self._name = what, name
        self.refused = self.done = 0

    def _need(self, what: str, path: Path) -> None:
        if what != self._what or path.name != self._name:
            return
        if self._ballast.exists() and self._ballast.stat().st_size:
            self.refused += 1
            raise OSError(errno.ENOSPC, "full")
        self.done += 1

    def create(self, path: Path) -> int:
        self._need("create", path)
        return super().create(path)

    def mkdir(self, path: Path) -> None:
        self._need("mkdir", path)
        super().mkdir(path)


@pytest.mark.parametrize(("what", "name"), [("create", "identity.tmp"), ("mkdir", "snapshots")])
async def test_startup_on_a_full_disk_releases_the_ballast(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, what: str, name: str
) -> None:
    """Rule 5: whatever it is that has no room, another pod's uid in the identity, too."""
    monkeypatch.setattr("oarlock.runtime.lifecycle.opening.NO_SPACE_SECONDS", 0.01)
    ballast = override(settings(tmp_path), ballast_bytes=1 << 20, pod_uid="pod-1")
    async with running(tmp_path, ballast) as node:
        await bootstrapped(node)
        await add(node, b"x")
        assert node.directory.ballast.reserve(1 << 20)
    if what == "mkdir":
        (tmp_path / "m" / name).rmdir()  # as a reset leaves it
    files = FullUntilReleased(tmp_path, what, name)
    async with running(tmp_path, dataclasses.replace(ballast, pod_uid="pod-2"), Host(files=files)) as node:
        await until(node, "Participating")
        assert files.refused == 1
        assert node.status().pod_uid == "pod-2"
        assert await add(node, b"x") == 2


async def test_startup_retries_when_a_thread_cannot_be_started(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The machine may refuse one for a while: a container's limit of processes."""
    monkeypatch.setattr("oarlock.runtime.lifecycle.opening.NO_SPACE_SECONDS", 0.01)
    start, refused = threading.Thread.start, []

    def scarce(thread: threading.Thread) -> None:
        if thread.name == "wal" and len(refused) < 3:
            refused.append(thread)
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", scarce)
    async with running(tmp_path) as node:
        await bootstrapped(node)
        assert len(refused) == 3
        assert await add(node, b"x") == 1


async def test_identity_file_is_not_rewritten_if_its_notes_are_unchanged(tmp_path: Path) -> None:
    """The same pod starts its container again and again, on a full disk perhaps."""
    same_pod = override(settings(tmp_path), pod_uid="pod-1", ballast_bytes=0)
    async with running(tmp_path, same_pod) as node:
        await bootstrapped(node)
    files = FullUntilReleased(tmp_path, "create", "identity.tmp")
    async with running(tmp_path, same_pod, Host(files=files)) as node:
        await until(node, "Participating")
        await node.record_uids("pod-1", None)
        assert files.done == 0
        await node.record_uids("pod-1", "volume-1")
        assert files.done == 1


class StateThatWillNotSync(RealFiles):
    """Below state/, `what` fails once it is told to."""

    def __init__(self, what: str) -> None:
        self._what = what
        self._states: set[int] = set()
        self.failures = 0
        self.broken = False

    def _fail(self, what: str) -> None:
        if self.broken and what == self._what:
            self.failures += 1
            raise OSError(errno.EIO, "broken")

    def open(self, path: Path) -> int:
        handle = super().open(path)
        if path.match("state/state-*.mdb"):
            self._states.add(handle)
        return handle

    def close(self, handle: int) -> None:
        self._states.discard(handle)
        super().close(handle)

    def sync(self, handle: int) -> None:
        if handle in self._states:
            self._fail("sync")
        super().sync(handle)

    def sync_directory(self, path: Path) -> None:
        if path.name == "state":
            self._fail("sync_directory")
        super().sync_directory(path)


@pytest.mark.parametrize("what", ["sync", "sync_directory"])
async def test_stop_with_a_failed_state_sync_is_not_marked_as_clean(tmp_path: Path, what: str) -> None:
    """Rule 21: a second sync would succeed, though it wrote nothing; so there is none."""
    files = StateThatWillNotSync(what)
    only_at_stop = override(settings(tmp_path), checkpoint_seconds=3600)
    async with running(tmp_path, only_at_stop, host=Host(files=files)) as node:
        await bootstrapped(node)
        await add(node, b"x")
        files.broken = True
    assert files.failures == 1
    assert not has_stopped_cleanly(tmp_path / "m")
    async with running(tmp_path) as node:
        await until(node, "Participating")
        assert await add(node, b"x") == 2


async def test_entry_of_a_newer_version_makes_the_member_outdated(tmp_path: Path) -> None:
    """Rule 34: the member stops before it, and there is nothing wrong with its data."""
    async with running(tmp_path) as node:
        await bootstrapped(node)
        await add(node, b"x")
        assert node.driver is not None
        node.driver.core.propose(msgspec.msgpack.encode(99), monotonic(), EntryKind.VERSION)
        node.driver.wake()
        await until(node, "Outdated")
        assert node.status().reason.endswith("run a newer version")
        assert "replace" not in node.status().reason
        assert not node.ready
        assert (await rejection(node.read())).code == "outdated"
        assert (await rejection(node.reset("q", node.node_id))).code == "still_a_member"
    async with running(tmp_path) as node:  # and again, from the log
        await until(node, "Outdated")
        assert node.status().reason.endswith("run a newer version")


async def test_segment_of_a_newer_version_makes_the_member_outdated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Rule 34: nobody throws away what this program cannot read, before the cluster says that it needs it no more."""
    with monkeypatch.context() as newer:
        for module in ("frame", "recovery"):
            newer.setattr(f"oarlock.storage.{module}.FORMAT_VERSION", RAISED_FORMAT_VERSION + 1)
        async with running(tmp_path) as node:
            await until(node, "Idle")
            await node.bootstrap("r1", "main", 1)
            await until(node, "Participating")
    async with running(tmp_path) as node:
        await until(node, "Outdated")
        assert "format version 3" in node.status().reason
        assert (await rejection(node.reset("q", node.node_id))).code == "outdated"
        node.lifecycle.mark_removed()  # its peers told it: then nothing of it is needed
        await node.reset("q", node.node_id)
        await until(node, "Idle")


@pytest.mark.parametrize("wiped", [False, True])
async def test_joined_member_with_an_empty_log_is_corrupt_only_if_the_log_is_removed(
    tmp_path: Path, wiped: bool
) -> None:
    """D15: its log has no entry yet, and is no lost one."""
    node = await Node.start(settings(tmp_path), CounterMachine(), never)
    await until(node, "Idle")
    verdicts = await asyncio.gather(*(node.transport._admit(handshake(node, "theirs+1")) for _ in range(3)))
    assert verdicts == [HandshakeResult.OK] * 3
    assert await node.transport._admit(handshake(node, "others+1")) is HandshakeResult.WRONG_CLUSTER
    await crash(node)
    for _ in range(2):
        if wiped:
            shutil.rmtree(tmp_path / "m" / "wal")
        async with running(tmp_path) as node:
            await until(node, "Lagging", "Corrupt")
            assert (node.status().state == "Corrupt") == wiped
            assert node.cluster_id == "theirs+1"


@pytest.mark.parametrize("at", ["log", "identity"])
async def test_interrupted_join_leaves_the_member_idle_and_able_to_join(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, at: str
) -> None:
    """D15, rule 16: broken off at either step, the member is Idle and may join, or be bootstrapped, later."""
    node = await Node.start(settings(tmp_path), CounterMachine(), never)
    await until(node, "Idle")
    with monkeypatch.context() as patch:
        if at == "log":
            patch.setattr(Wal, "initialize", failing(OutOfSpace("no space")))
        else:
            patch.setattr(node.directory, "save", failing(OSError(errno.ENOSPC, "no space")))
        assert await node.transport._admit(handshake(node, "theirs+1")) is HandshakeResult.NOT_READY
        assert (await rejection(node.bootstrap("r1", "main", 1))).code == "out_of_space"
    assert node.cluster_id is None
    await crash(node)
    async with running(tmp_path) as node:
        await until(node, "Idle")
        assert node.cluster_id is None
        assert await node.transport._admit(handshake(node, "theirs+2")) is HandshakeResult.OK
        assert node.cluster_id == "theirs+2"


async def test_a_full_disk_delays_the_start(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """D13: the process stays, answers, and goes on when there is space."""
    monkeypatch.setattr("oarlock.runtime.lifecycle.opening.NO_SPACE_SECONDS", 0.01)
    tries = 0

    def full(*args: object) -> crash_recovery.StartupState:
        nonlocal tries
        tries += 1
        if tries < 4:
            raise OutOfSpace("no space")
        return crash_recovery.recover(*args)  # type: ignore[arg-type]

    monkeypatch.setattr("oarlock.runtime.lifecycle.opening.recover", full)
    async with running(tmp_path) as node:
        assert node.status().state == "Replaying"
        await until(node, "Idle")
        assert tries == 4


async def test_deleted_state_file_is_rebuilt_from_the_snapshot_and_the_log(tmp_path: Path) -> None:
    """Rule 21: the working file is a cache; snapshot and log are the truth."""
    async with running(tmp_path) as node:
        await bootstrapped(node)
        for _ in range(4):
            await add(node, b"x")
        async with asyncio.timeout(PATIENCE):  # the last entry that comes by itself raises the cluster's version
            while not node.status().cluster_version:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        meta = await node.take_snapshot()
        assert await node.take_snapshot() == meta
        async with node.newest_snapshot() as (newest, file):
            assert newest == meta
            assert len(await asyncio.to_thread(file.read)) == meta.size_bytes
        await add(node, b"x")
    for path in (tmp_path / "m" / "state").iterdir():
        path.unlink()
    async with running(tmp_path) as node:
        await until(node, "Participating")
        assert await count(node, b"x") == 5
        assert node.status().snapshot == meta


async def test_log_and_snapshots_stay_bounded_however_much_is_written(tmp_path: Path) -> None:
    """Rules 19 and 20: what is live is small, two snapshots are kept, and the log since the older one."""
    segment, commands = 1 << 16, 16_000
    small = override(
        settings(tmp_path), segment_bytes=segment, snapshot_entries=50, trailing_bytes=segment, log_tail_bytes=0
    )
    async with running(tmp_path, small) as node:
        await bootstrapped(node)
        name = b"n" * 64

        async def write(times: int) -> None:
            for _ in range(times):
                await add(node, name)

        def bounded() -> bool:
            log_bytes = sum(file.stat().st_size for file in (tmp_path / "m" / "wal").iterdir())
            snapshots = list((tmp_path / "m" / "snapshots").glob("[0-9]*"))
            return log_bytes <= 6 * segment and len(snapshots) <= 2

        await asyncio.gather(*(write(commands // 8) for _ in range(8)))
        assert node.metrics.wal_bytes_written > 16 * segment
        async with asyncio.timeout(PATIENCE):
            while node.metrics.snapshots_taken < 4 or not bounded():
                await write(50)  # slowly: what a fast writer adds in the second between two snapshots is kept
                await asyncio.sleep(0.5)


async def test_member_measures_the_lag_of_its_event_loop(tmp_path: Path) -> None:
    async with store(tmp_path) as m:
        lag, interval = m.node.metrics.loop_lag, m.node.settings.heartbeat_seconds
        before = lag.total
        sleep(2 * interval)  # noqa: ASYNC251
        await asyncio.sleep(interval)
        assert lag.total - before >= interval
