"""Watches pass the gaps of an intact history. See safety rule 42 (watch progress)."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest
from tests.support.etcd_snapshot_files import etcd_snapshot, put
from tests.support.in_process_member import RunningMember, install, running_member
from tests.support.waiting import async_wait_until
from tests.unit.service.support import watch, write

from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.importer import import_snapshot
from oarlock.kv import encode_put
from oarlock.kv.commands import PutKey, Txn, encode
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.reads.history import KeyChange, last_gap
from oarlock.kv.restore import prepare_restore
from oarlock.machine.environment import Environment
from oarlock.machine.integrity.verify import Verdict
from oarlock.runtime.state import scrubber
from oarlock.service.watch.hub import WatchHub


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path / "data") as running:
        yield running


@pytest.fixture
def checks(member: RunningMember) -> AsyncMock:
    context = member.node.driver.context
    context.host = replace(context.host, verify=AsyncMock(wraps=context.host.verify))
    return context.host.verify


async def restore(member: RunningMember, path: Path, prefix: bytes, bump: int) -> None:
    """Restores five revisions, of which the second and the fourth change `a`, and then changes `a` again."""
    a, b = encode_put(b"a", b""), encode_put(b"b", b"")
    await write(member, b, a, b, encode(Txn((), (PutKey(b"b", b""), PutKey(b"a", bytes(100_000))))), b)
    member.node.environment.flush()
    member.node.environment.copy_to(path)
    with closing(Environment.open(path, member.node.machine)) as state, state.write_offline() as (_, trees):
        prepare_restore(trees, lambda revision: revision + bump, prefix)
    install(member.node, path, a)


async def assert_watch_delivers(member: RunningMember, start: int, revisions: list[int]) -> None:
    client, _ = await watch(member, WatchHub(member.node), begin=start)
    await async_wait_until(lambda: client.ended or b'{"revision":%d,"events"' % revisions[-1] in client.data)
    assert (client.revisions, client.ended) == (revisions, "")


@pytest.mark.parametrize(
    ("positions", "gap"),
    [
        ([(5, 0), (5, 1), (6, 0), (7, 0)], 0),
        ([(6, 0), (7, 0)], 5),
        ([(5, 0), (7, 0)], 6),
        ([(5, 0), (5, 2), (6, 0), (7, 0)], 5),
        ([(5, 0), (6, 1), (7, 0)], 6),
        ([(5, 0), (6, 0)], 7),
        ([], 7),
    ],
)
def test_missing_revisions_and_changes_are_gaps(positions: list[tuple[int, int]], gap: int) -> None:
    assert last_gap([KeyChange(*position, b"key", False, b"") for position in positions], 4, LAST_SUB, 7) == gap


@pytest.mark.parametrize(
    ("prefix", "bump", "start", "revisions", "expected_checks"),
    [
        (b"", 0, 1, [1, 2, 3, 4, 5, 6], 0),
        (b"", 100, 105, [106], 0),
        (b"a", 100, 105, [106], 0),
        (b"a", 0, 1, [2, 4, 6], 1),
    ],
)
async def test_watch_passes_the_gaps_of_a_restore(
    member: RunningMember,
    checks: AsyncMock,
    tmp_path: Path,
    prefix: bytes,
    bump: int,
    start: int,
    revisions: list[int],
    expected_checks: int,
) -> None:
    await restore(member, tmp_path / "restored.mdb", prefix, bump)
    for _ in range(2):
        await assert_watch_delivers(member, start, revisions)
    assert checks.call_count == expected_checks


@pytest.mark.parametrize(("prefix", "revisions"), [(b"", [2, 3, 4]), (b"a", [2, 4])])
async def test_watch_passes_the_gaps_of_an_import(
    member: RunningMember, checks: AsyncMock, tmp_path: Path, prefix: bytes, revisions: list[int]
) -> None:
    (tmp_path / "etcd").write_bytes(etcd_snapshot([put(2, b"a", b"1"), put(3, b"b", b"1")]))
    with (tmp_path / "etcd").open("rb") as file:
        import_snapshot(SnapshotReader(file), tmp_path / "imported.mdb", prefix, lambda _: lambda *_: None)
    install(member.node, tmp_path / "imported.mdb", encode_put(b"a", b"2"))
    await assert_watch_delivers(member, 1, revisions)
    assert checks.call_count == bool(prefix)


async def test_check_of_a_gap_ignores_the_growth_limit(
    member: RunningMember, checks: AsyncMock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def verify(*_: Any) -> Verdict:
        await asyncio.sleep(0.02)
        return Verdict("intact")

    checks.side_effect = verify
    monkeypatch.setattr(scrubber, "POLL_SECONDS", 0.001)
    monkeypatch.setattr(scrubber, "max_file_bytes", lambda *_: 0)
    await restore(member, tmp_path / "restored.mdb", b"a", 0)
    await assert_watch_delivers(member, 1, [2, 4, 6])


async def test_gap_that_cannot_be_checked_ends_the_watch_but_is_not_damage(
    member: RunningMember, checks: AsyncMock, tmp_path: Path
) -> None:
    checks.return_value = Verdict("unchecked", "out of memory")
    await restore(member, tmp_path / "restored.mdb", b"a", 0)
    client, _ = await watch(member, WatchHub(member.node), begin=1)
    await async_wait_until(lambda: client.ended)
    assert (client.revisions, client.messages[-1]["code"]) == ([], "state_damaged")
    assert (member.node.status().storage.integrity, checks.call_count) == ("intact", 1)
    await assert_watch_delivers(member, 6, [6])
