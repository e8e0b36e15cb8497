"""A member that is frozen for the recovery of a lost quorum takes part in nothing, whatever happens to it (rule 37)."""

import contextlib
import errno
import json
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.integration.runtime.support import add, bootstrapped, count, handshake, never, running, settings, until

from oarlock.cluster.revision_jump import MARGIN
from oarlock.kv.commands import encode_put
from oarlock.kv.machine import KvMachine
from oarlock.kv.reads import query
from oarlock.machine import Batch, Command, encode_batch
from oarlock.peers.handshake import HandshakeResult
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.admin.freeze import FreezeResult
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle import opening
from oarlock.runtime.node import Node
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt, NewerFormat
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.frame import Frame
from oarlock.storage.wal import Wal


async def freeze(node: Node, request_id: str, survivor: str | None = None) -> FreezeResult:
    return await node.freeze(request_id, node.cluster_id or "", survivor)


def written_format(path: Path) -> int:
    return int(json.loads((path / "m" / "identity").read_bytes().partition(b"\n")[0])["format"])


async def test_member_stays_frozen_until_the_same_request_unfreezes_it(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        await bootstrapped(node)
        for _ in range(3):
            await add(node, b"x")
        acknowledged = node.status().applied_index
        with pytest.raises(RequestError, match="belongs to the cluster"):
            await node.freeze("f1", "main+0")
        frozen = await freeze(node, "f1")
        assert not frozen.was_frozen
        assert (await freeze(node, "f1")).was_frozen
        held = frozen.log_summary
        assert (held.last_term, held.failure) == (node.status().term, None)
        assert held.last_index >= acknowledged
        assert [m.id for m in held.configurations[-1].configuration.voters] == [node.node_id]
        status = node.status()
        assert (status.state, status.ready, status.last_index) == ("Frozen", False, held.last_index)
        assert "--cancel" in status.reason
        with pytest.raises(RequestError, match="frozen"):
            await add(node, b"x")
        assert await node.transport._admit(handshake(node, node.cluster_id or "")) is HandshakeResult.NOT_READY
    assert written_format(tmp_path) == 2, "an older version, which does not know the latch, must not start here"

    async with running(tmp_path) as node:
        await until(node, "Frozen")
        assert (await freeze(node, "f2")).log_summary == held
        with pytest.raises(RequestError, match="frozen by the request f2"):
            await node.unfreeze("f1")
        await node.unfreeze("f2")
        await node.unfreeze("f2")
        await until(node, "Participating")
        assert written_format(tmp_path) == 1
        assert await count(node, b"x") == 3
        assert await add(node, b"x") == 4


async def test_idle_member_cannot_be_frozen(tmp_path: Path) -> None:
    async with running(tmp_path) as node:
        await until(node, "Idle")
        with pytest.raises(RequestError, match="does not belong to a cluster"):
            await freeze(node, "f1")


@contextlib.asynccontextmanager
async def storing(path: Path) -> AsyncIterator[Node]:
    node = await Node.start(settings(path), KvMachine(), never)
    try:
        yield node
    finally:
        await node.stop()


async def put(node: Node, key: bytes, value: bytes) -> int:
    return (await node.propose(encode_put(key, value))).revision


async def value_of(node: Node, key: bytes) -> bytes | None:
    await node.read()
    with node.environment.reader() as trees:
        found = query.get(trees, key)
    return found.value if found else None


async def test_a_cluster_is_recovered_from_its_frozen_member_once(tmp_path: Path) -> None:
    async with storing(tmp_path) as node:
        await bootstrapped(node)
        before = await put(node, b"a", b"1")
        await node.take_snapshot()
        before = await put(node, b"b", b"2")
        with pytest.raises(RequestError, match="is not frozen by the request"):
            await node.recover_cluster("f1", "main", 1)
        old_id, old_cluster = node.node_id, node.cluster_id
        await freeze(node, "f1")
        with pytest.raises(RequestError, match="may hold the last copy"):
            await node.reset("r1", node.node_id)
        with pytest.raises(RequestError, match="already belongs to the recovered cluster that the request names"):
            await node.reset("r1", node.node_id, node.cluster_id)
        with pytest.raises(RequestError, match="was not chosen as the survivor"):
            await node.recover_cluster("f1", "main", 1)
        assert (await freeze(node, "f1", old_id)).survivor == old_id
        done = await node.recover_cluster("f1", "main", 1)
        assert await node.recover_cluster("f1", "main", 1) == done
        await until(node, "Participating")
        assert (done.node_id, done.cluster_id) == (node.node_id, node.cluster_id)
        assert (done.node_id != old_id, done.cluster_id != old_cluster) == (True, True)
        assert node.status().recovered_from == old_cluster
        assert [await value_of(node, key) for key in (b"a", b"b")] == [b"1", b"2"]
        assert await put(node, b"c", b"3") > before + MARGIN, "a revision of the lost tail would be given out again"
        with pytest.raises(RequestError, match="was recovered as"):
            await node.unfreeze("f1")
    async with storing(tmp_path) as node:
        await until(node, "Participating")
        assert (node.node_id, await value_of(node, b"c")) == (done.node_id, b"3")
        assert (tmp_path / "m" / done.quarantine / "wal").is_dir()


@pytest.mark.parametrize(("error", "outdated"), [(NewerFormat("it is newer"), True), (Corrupt("damaged"), False)])
async def test_frozen_member_reports_whether_its_log_needs_a_newer_version(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: Exception, outdated: bool
) -> None:
    def unreadable(*_: object) -> None:
        raise error

    async with running(tmp_path) as node:
        await bootstrapped(node)
        monkeypatch.setattr(opening, "read_log_summary", unreadable)
        held = (await freeze(node, "f1")).log_summary
        assert held.failure is not None
        assert held.outdated is outdated


async def test_recovery_from_a_log_that_cannot_be_applied_leaves_the_member_frozen(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with storing(tmp_path) as node:
        await bootstrapped(node)
        await put(node, b"a", b"1")
        while node.status().cluster_version < KvMachine.version:
            await node.changed.wait()
        await freeze(node, "f1")
        await freeze(node, "f1", node.node_id)
        with monkeypatch.context() as older:
            older.setattr(KvMachine, "version", 1)
            with pytest.raises(RequestError, match="run a newer version"):
                await node.recover_cluster("f1", "main", 1)
        assert (await freeze(node, "f1")).was_frozen
        assert not node.directory.successor.exists()
        await node.unfreeze("f1")
        await until(node, "Participating")
        assert await value_of(node, b"a") == b"1"


@pytest.mark.parametrize("error", [errno.EIO, errno.ENOSPC])
async def test_disk_error_during_recovery_is_fatal_unless_the_disk_is_only_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int
) -> None:
    """Rule 5: what a full disk refused was not done; after any other error, only the next start can tell."""
    ended: list[str] = []

    def broken(*_: object) -> None:
        raise OSError(error, "no")

    node = await Node.start(settings(tmp_path), KvMachine(), ended.append)
    try:
        await bootstrapped(node)
        await freeze(node, "f1")
        await freeze(node, "f1", node.node_id)
        monkeypatch.setattr(DataDirectory, "switch_to_successor", broken)
        with pytest.raises(RequestError, match="could not be switched to the new cluster"):
            await node.recover_cluster("f1", "main", 1)
        assert len(ended) == (error == errno.EIO)
        if not ended:
            monkeypatch.undo()
            await freeze(node, "f1")
            assert (await node.recover_cluster("f1", "main", 1)).node_id == node.node_id
    finally:
        await node.stop()


async def test_recovery_keeps_entries_beyond_the_known_commit_index(tmp_path: Path) -> None:
    """A leader that is lost may have told its client, and not yet the others."""
    async with storing(tmp_path) as node:
        await bootstrapped(node)
        last = (await freeze(node, "f1")).log_summary
        await freeze(node, "f1", node.node_id)
    wal, found = Wal.open(tmp_path / "m" / "wal", RealFiles(), segment_bytes=1 << 20)
    batch = encode_batch(Batch(0, (Command(encode_put(b"late", b"1")),)))
    wal.append([Frame(found.hard_state, (Entry(last.last_index + 1, last.last_term, EntryKind.COMMANDS, 0, batch),))])
    wal.close()
    async with storing(tmp_path) as node:
        assert (await freeze(node, "f1")).log_summary.commit_index <= last.last_index
        await node.recover_cluster("f1", "main", 1)
        await until(node, "Participating")
        assert await value_of(node, b"late") == b"1"
