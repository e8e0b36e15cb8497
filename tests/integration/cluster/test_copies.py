"""Copied data directories of real members without Kubernetes (rules 38 and 39)."""

import asyncio
import contextlib
import json
import pathlib
import shutil
from collections.abc import AsyncIterator

import pytest
from tests.integration.support.copied_directories import (
    copy_directory,
    events,
    fetch_metric,
    keys_of,
    writing,
)
from tests.support import fork_server
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster

NAMES = ("a", "b", "c")
pytestmark = pytest.mark.slow


@contextlib.asynccontextmanager
async def copy_of(original: ProcessCluster, *options: str) -> AsyncIterator[ProcessCluster]:
    """Runs copies of all directories on other ports. The copies are told where to find each other."""
    (root := original.root / "copy").mkdir()
    copy = ProcessCluster(root)
    shutil.copy(original.token_file, copy.token_file)
    copy.http.headers = original.http.headers
    try:
        for name, member in original.members.items():
            copy.members[name] = MemberProcess(name, root, copy.token_file)
            await copy_directory(member, copy.members[name].directory)
        for member in copy.members.values():
            member.options = [*options, "--peers", urls_of(copy)]
            member.start()
        for name in copy.members:
            await copy.answering(name)
        yield copy
    finally:
        await copy.close()


def urls_of(*clusters: ProcessCluster) -> str:
    return ",".join(member.peer_url for one in clusters for member in one.members.values())


async def oarlock(running: ProcessCluster, *arguments: str, peers: str = "") -> tuple[int, str]:
    """Returns the exit code, and the output followed by the messages."""
    options = "--token-file", str(running.token_file), "--peer", peers or urls_of(running)
    done = await asyncio.to_thread(fork_server.run, *arguments, *options)
    return done.returncode, f"{done.stdout}\n{done.stderr}"


async def restart(running: ProcessCluster, name: str, *options: str) -> dict[str, object]:
    member = running.members[name]
    assert await asyncio.to_thread(member.stop) == 0
    member.options = list(options)
    member.start()
    return await running.answering(name)


@pytest.mark.ci_cases("with scopes")
@pytest.mark.parametrize("scoped", [True, False], ids=["with scopes", "without scopes"])
async def test_complete_copy_on_other_ports_becomes_an_independent_cluster(
    tmp_path: pathlib.Path, scoped: bool
) -> None:
    async with cluster(tmp_path, *NAMES, options=["--scope=prod"] if scoped else []) as original:
        async with writing(original) as writes:
            await writes.more()
            copied = set(writes.acknowledged)
            async with copy_of(original, *(["--scope=staging"] if scoped else [])) as copy:
                for name, member in original.members.items():
                    status = await copy.status(name)
                    origin = "prod" if scoped else member.peer_url.removeprefix("http://")
                    assert (status["state"], status["copied_from"]) == ("Copied", origin)
                    assert (await original.status(name))["duplicates"] == ([] if scoped else [status["node_id"]])
                    assert await fetch_metric(original, name, "oarlock_peer_duplicates") == (0 if scoped else 1)
                _, shown = await oarlock(original, "member", "status", peers=urls_of(original, copy))
                assert (shown.count(" Copied "), "rejected a duplicate of a-" in shown) == (3, not scoped), shown

                code, why = await oarlock(copy, "member", "move", copy.members["a"].peer_url, peers=urls_of(original))
                assert (code, "is a copy" in why) == (1, True), why
                code, why = await oarlock(copy, "cluster", "recover", "--yes", peers=urls_of(original, copy))
                assert (code, "is a copy and" in why) == (2, True), why
                code, output = await oarlock(copy, "cluster", "recover", "--yes", "--json")
                assert code == 0, output
                assert len(json.JSONDecoder().raw_decode(output)[0]["voters"]) == 3
                assert copied <= await keys_of(copy, "b")
                await writes.more()
                assert writes.acknowledged - await keys_of(copy, "b"), "the copy does not receive new writes"
        for name, member in original.members.items():
            assert writes.acknowledged <= await keys_of(original, name)
            assert events(member, "member_frozen") == []
        assert original.complaints() == []


@pytest.mark.long
async def test_a_scope_is_set_by_a_rolling_restart_and_then_binds_the_directory(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, *NAMES) as running:
        async with writing(running) as writes:
            for name in NAMES:
                await restart(running, name, "--scope=prod")
                await running.participating(*NAMES)
                await writes.more(10)
            for options in (["--scope=staging"], []):
                status = await restart(running, "c", *options)
                assert (status["state"], status["copied_from"]) == ("Copied", "prod")
            await restart(running, "c", "--scope=prod")
            await running.participating(*NAMES)
        assert writes.acknowledged <= await keys_of(running, "c")
        assert [(await running.status(name))["duplicates"] for name in NAMES] == [[], [], []]
