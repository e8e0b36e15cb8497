"""Members refuse a rolling upgrade that skips a release, and lose nothing (rule 34, mixed versions)."""

import asyncio
import sys
from pathlib import Path

import pytest
from tests.integration.support.copied_directories import digests
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster
from tests.support.releases import NEWEST, RELEASED, V0_3_0, V0_6_0, python
from tests.support.waiting import async_wait_until

from oarlock import __version__
from oarlock.cluster.versions import LATEST_VERSION, OLDEST_SERVED_VERSION

pytestmark = pytest.mark.slow

CURRENT = [sys.executable]
HOLD = "--hold-cluster-version"


def start(member: MemberProcess, program: list[str], *options: str) -> None:
    member.python, member.options = program, list(options)
    member.start()


async def stop(*members: MemberProcess) -> None:
    assert await asyncio.gather(*(asyncio.to_thread(member.stop) for member in members)) == [0] * len(members)


async def refused_start(member: MemberProcess, *options: str) -> str:
    """Starts the current release, which must exit without changing the directory. Returns its message."""
    files, logged = digests(member.directory), len(member.log.read_text())
    start(member, CURRENT, *options)
    assert await asyncio.to_thread(member.process.wait, 60) == 1
    assert digests(member.directory) == files
    return " ".join(member.log.read_text()[logged:].split())


async def put(running: ProcessCluster, name: str, key: str) -> None:
    (await running.http.put(f"{running.members[name].client_url}/v1/kv/{key}", content=key * 500)).raise_for_status()


async def check_keys(running: ProcessCluster, name: str, *keys: str) -> None:
    for key in keys:
        assert (await running.http.get(f"{running.members[name].client_url}/v1/kv/{key}")).text == key * 500


async def reaches(running: ProcessCluster, version: int, *names: str) -> None:
    async def is_reached() -> bool:
        return {(await running.answering(name))["cluster_version"] for name in names} == {version}

    await async_wait_until(is_reached, f"cluster version {version}", seconds=60, interval=0.1)


@pytest.mark.ci_cases(V0_6_0)
@pytest.mark.parametrize("release", RELEASED[:-1])
async def test_only_an_upgrade_with_a_stop_skips_a_release(tmp_path: Path, release: str) -> None:
    old = python(release, tmp_path / "old")
    async with cluster(tmp_path, "a", "b", "c", python=old) as running:
        a, b, c = running.members.values()
        old_version = (await running.status("a"))["version"]
        await put(running, "a", "before")
        await stop(c)
        message = await refused_start(c)
        assert f"Oarlock {__version__} cannot form a cluster with" in message
        assert (f"which runs Oarlock {old_version}" in message, "stop all members" in message) == (True, True)
        start(c, old)
        await running.participating("a", "b", "c")
        await check_keys(running, "c", "before")

        # Member c is forgotten, and later returns with the old release.
        await stop(a, b, c)
        for member in (a, b):
            start(member, CURRENT)
        await reaches(running, OLDEST_SERVED_VERSION, "a", "b")
        await put(running, "a", "after")
        start(c, old)
        node_id = (await running.answering("c"))["node_id"]

        async def is_reported() -> bool:
            errors = (await running.status("a"))["peer_errors"] or {}
            return f"which runs Oarlock {old_version}" in errors.get(node_id, {}).get("message", "")

        await async_wait_until(is_reported, "the refusal", seconds=60, interval=0.2)
        assert [line["peer"] for line in a.log_lines() if line["event"] == "peer_too_old"] == [node_id]
        assert (await running.status("c"))["state"] == "Isolated"

        async def is_in_overview() -> bool:
            return f"c runs Oarlock {old_version}" in (await running.http.get(f"{a.client_url}/v1/overview")).text

        await async_wait_until(is_in_overview, "the old release", seconds=30, interval=0.2)
        await stop(b)
        start(b, CURRENT)  # The forgotten member does not keep an upgraded member from restarting.
        await running.participating("a", "b")

        await stop(c)
        start(c, CURRENT)
        await reaches(running, LATEST_VERSION, "a", "b", "c")
        assert (await running.status("c"))["node_id"] == node_id
        for name in "abc":
            await check_keys(running, name, "before", "after")
        assert running.complaints() == []


@pytest.mark.ci_cases(V0_3_0)
@pytest.mark.parametrize("release", RELEASED[:-1])
async def test_member_that_started_before_its_old_peers_can_return_to_their_release(
    tmp_path: Path, release: str
) -> None:
    """The new release has opened the data by then, and is killed."""
    old = python(release, tmp_path / "old")
    async with cluster(tmp_path, "a", "b", "c", python=old) as running:
        a, b, c = running.members.values()
        await put(running, "c", "snapshotted")
        (await running.http.post(f"{c.peer_url}/admin/snapshot")).raise_for_status()
        await put(running, "c", "logged")
        await stop(a, b, c)
        start(c, CURRENT)
        await running.answering("c")
        for member in (a, b):
            start(member, old)
        await running.participating("a", "b")
        await put(running, "a", "later")

        async def is_refusing() -> bool:
            return "cannot form a cluster with" in (await running.status("c"))["reason"]

        await async_wait_until(is_refusing, "the refusal", seconds=30, interval=0.1)
        assert (await running.status("c"))["leader"] is None
        c.kill()
        start(c, old)
        await running.participating("c")
        await check_keys(running, "c", "snapshotted", "logged", "later")
        assert running.complaints() == []


async def test_old_and_new_members_cannot_add_each_other(tmp_path: Path) -> None:
    old = python(V0_6_0, tmp_path / "old")
    for name, first, second in (("old", old, CURRENT), ("new", CURRENT, old)):
        (root := tmp_path / f"{name}-cluster").mkdir()
        async with cluster(root, "a", python=first) as running:
            running.python = second
            running.add("b")
            with pytest.raises(AssertionError, match=r"which runs Oarlock 0\.6\.0"):
                await running.reconfigure("a", "b")
            assert (await running.status("b"))["cluster_id"] is None


async def test_hold_below_version_5_is_refused_before_any_change(tmp_path: Path) -> None:
    """A new cluster of release 0.7.0 starts at version 4 if its version is held."""
    previous = python(NEWEST, tmp_path / "previous")
    async with cluster(tmp_path, "a", "b", options=[HOLD], python=previous) as running:
        a, b = running.members.values()
        await reaches(running, 4, "a", "b")
        await put(running, "a", "before")
        await stop(b)
        assert "release 0.7 still use version 4" in await refused_start(b)
        await stop(a)
        assert "cannot hold version 4" in await refused_start(b, HOLD)
        for member in (a, b):
            start(member, CURRENT)
        await reaches(running, LATEST_VERSION, "a", "b")
        await check_keys(running, "b", "before")


async def test_new_held_cluster_starts_at_version_5_and_restarts(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a", options=[HOLD]) as running:
        await put(running, "a", "key")
        for program in (CURRENT, python(NEWEST, tmp_path / "previous"), CURRENT):
            running.members["a"].kill()
            start(running.members["a"], program, HOLD)
            await running.participating("a")
            await check_keys(running, "a", "key")
            assert (await running.status("a"))["cluster_version"] == OLDEST_SERVED_VERSION
