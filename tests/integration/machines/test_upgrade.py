"""Upgrades clusters with a custom state machine: one member at a time from the previous release, and with a stop from
release 0.2.0, in which every member executed each command."""

import asyncio
import itertools
import pathlib
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Any

import httpx
import pytest
from tests.support import releases
from tests.support.process_cluster import OARLOCK, OPEN_BOOTSTRAP, PROGRAM, MemberProcess, ProcessCluster, cluster
from tests.support.waiting import async_wait_until

from oarlock.cluster.versions import LATEST_VERSION, OLDEST_SERVED_VERSION

pytestmark = pytest.mark.slow

SUPPORT = pathlib.Path(__file__).parents[1] / "support"
CURRENT = [sys.executable]
PATIENCE_SECONDS = 90.0


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    return releases.python("c3a9aec", tmp_path_factory.mktemp("released"))


def machine(name: str, file: str = "ledger.py") -> list[str]:
    return ["--machine", f"{SUPPORT / file}:{name}"]


until = partial(async_wait_until, seconds=PATIENCE_SECONDS, interval=0.1)


async def logged(member: MemberProcess, event: str) -> dict[str, Any]:
    async with asyncio.timeout(PATIENCE_SECONDS):
        while not (found := [line for line in member.log_lines() if line["event"] == event]):  # noqa: ASYNC110
            await asyncio.sleep(0.1)
    return found[0]


async def everywhere(running: ProcessCluster, field: str, value: object) -> None:
    async def is_reached() -> bool:
        return [status[field] for status in (await running.statuses()).values()] == [value] * len(running.members)

    await until(is_reached)


async def update(running: ProcessCluster, name: str, python: list[str], options: list[str]) -> None:
    member = running.members[name]
    assert await asyncio.to_thread(member.stop) == 0
    member.python, member.options = python, options
    member.start()
    await running.participating(name)


async def restart_all(running: ProcessCluster, options: list[str], names: str = "abc") -> None:
    """Stops every member, and then starts the named members with the current sources."""
    for member in running.members.values():
        assert await asyncio.to_thread(member.stop) == 0
    running.python, running.options = CURRENT, options
    for name in names:
        member = running.members[name]
        member.python, member.options = CURRENT, options
        member.start()
    await running.participating(*names)


async def lead(running: ProcessCluster, name: str) -> None:
    target, leader = (await running.status(name))["node_id"], running.members[await running.leader()]
    response = await running.http.post(f"{leader.peer_url}/admin/transfer", json={"target": target})
    assert response.status_code == 200, response.text


async def deposit(running: ProcessCluster, who: str, key: str, first: str = "a") -> int:
    """Retries with the same idempotency key on each member in turn, as a client does, and returns the new balance."""
    async with asyncio.timeout(PATIENCE_SECONDS):
        for name in itertools.chain([first], itertools.cycle(running.members)):
            url = f"{running.members[name].client_url}/v1/commands/deposit"
            with suppress(httpx.TransportError):
                response = await running.http.post(url, json={"who": who}, headers={"idempotency-key": key})
                if response.status_code not in (503, 504):
                    assert response.status_code == 200, response.text
                    return int(response.json()["result"])
            await asyncio.sleep(0.02)
    raise AssertionError("the cycle of members does not end")


async def show(running: ProcessCluster, who: str, name: str = "a") -> str:
    response = await running.http.get(f"{running.members[name].client_url}/v1/queries/show", params={"who": who})
    assert response.status_code == 200, response.text
    return str(response.json()["result"])


@asynccontextmanager
async def load(running: ProcessCluster) -> AsyncIterator[dict[str, int]]:
    """Runs four clients, each of which checks that every one of its deposits takes effect exactly once."""
    balances, is_over = dict.fromkeys(("w", "x", "y", "z"), 0), asyncio.Event()

    async def client(who: str, names: list[str]) -> None:
        while not is_over.is_set():
            balance = balances[who]
            assert await deposit(running, who, f"{who}-{balance}", names[balance % len(names)]) == balance + 1
            balances[who] += 1
            await asyncio.sleep(0.02)

    async with asyncio.TaskGroup() as group:
        for who in balances:
            group.create_task(client(who, list(running.members)))
        yield balances
        is_over.set()


async def test_rolling_upgrade_with_a_rollback_under_load_keeps_every_result(tmp_path: pathlib.Path) -> None:
    original, released = machine("Original"), releases.python(releases.NEWEST, tmp_path / "released")
    async with cluster(tmp_path, "a", "b", "c", options=original, python=released) as running:
        members = running.members
        async with load(running) as balances:
            assert await deposit(running, "ann", "before") == 1
            for name in "ab":
                await update(running, name, CURRENT, original)
            for count, leader in enumerate("ac", 2):
                await lead(running, leader)
                assert await deposit(running, "ann", f"under-{leader}", "b") == count
                assert await deposit(running, "ann", f"under-{leader}", "c") == count
            assert (await running.http.post(f"{members['a'].peer_url}/admin/snapshot")).status_code == 200
            members["a"].kill()  # The release must now rebuild its state from the snapshot that this version wrote.
            members["a"].python = released
            members["a"].start()
            await running.participating("a")
            assert await show(running, "ann") == "3 EUR"
            await everywhere(running, "cluster_version", OLDEST_SERVED_VERSION)
            for name in "ca":
                await update(running, name, CURRENT, original)
            await everywhere(running, "cluster_version", LATEST_VERSION)
            assert [await deposit(running, "ann", key) for key in ("before", "under-a", "after")] == [1, 2, 4]
        assert min(balances.values()) > 0
        assert running.complaints() == []


async def test_upgrade_with_a_stop_keeps_every_result_and_needs_no_absent_member(
    tmp_path: pathlib.Path, released: list[str]
) -> None:
    original = machine("Original")
    async with cluster(tmp_path, "a", "b", "c", options=original, python=released) as running:
        members = running.members
        async with load(running) as balances:
            assert [await deposit(running, "ann", key) for key in ("one", "two")] == [1, 2]
        await restart_all(running, original, "ab")
        assert [await deposit(running, "ann", key) for key in ("one", "three")] == [1, 3]
        assert (await running.status("a"))["cluster_version"] == OLDEST_SERVED_VERSION
        members["c"].python = CURRENT
        members["c"].start()
        await everywhere(running, "cluster_version", LATEST_VERSION)
        for member in members.values():
            await logged(member, "old_calls_retired")
        assert await deposit(running, "ann", "four", "c") == 4

        # A new member, and then all members after a crash, run a changed command. None of them may replay an old call.
        running.python, running.options = CURRENT, machine("ChangedBody")
        running.add("d")
        await running.reconfigure(*"abcd")
        await logged(members["d"], "snapshot_installed")
        for member in members.values():
            member.kill()
        for member in members.values():
            member.options = running.options
            member.start()
        await running.participating(*members)
        for name, (who, balance) in itertools.product(members, (balances | {"ann": 4}).items()):
            assert await show(running, who, name) == f"{balance} EUR"
        assert await deposit(running, "ann", "changed") == 6
        assert running.complaints() == []


@pytest.mark.long
async def test_changed_command_after_a_crash_is_reported_until_the_old_calls_are_retired(
    tmp_path: pathlib.Path, released: list[str]
) -> None:
    async with cluster(tmp_path, "a", options=machine("Original"), python=released) as running:
        member = running.members["a"]
        assert await deposit(running, "ann", "one") == 1
        assert (await running.http.post(f"{member.peer_url}/admin/snapshot")).status_code == 200
        assert await deposit(running, "ann", "two") == 2

        async def restart(name: str) -> dict[str, Any]:
            member.kill()
            member.python, member.options = CURRENT, machine(name)
            member.start()
            return await running.answering("a")

        status = await restart("ChangedBody")
        assert (status["state"], "class Ledger that wrote the log" in status["reason"]) == ("Outdated", True), status
        await restart("Original")
        end = (await logged(member, "old_calls_retired"))["index"]  # No client writes, so the cluster is idle.

        def snapshots() -> list[int]:
            names = [path.name for path in (member.directory / "snapshots").glob("[0-9]*")]
            return sorted(int(name.partition("-")[2]) for name in names)

        assert min(snapshots()) >= end
        assert await deposit(running, "ann", "three") == 3

        async def has_fallback() -> bool:
            return len(snapshots()) == 2

        await until(has_fallback)
        member.kill()
        for path in (member.directory / "snapshots").glob(f"*-{max(snapshots())}/*.mdb"):
            path.write_bytes(b"damaged")
        await restart("ChangedBody")
        await running.participating("a")
        await logged(member, "snapshot_damaged")
        assert await show(running, "ann") == "3 EUR"


@pytest.mark.long
async def test_oarlock_and_the_class_are_upgraded_together_and_old_rows_keep_their_defaults(
    tmp_path: pathlib.Path, released: list[str]
) -> None:
    async with cluster(tmp_path, "a", "b", "c", options=machine("Original"), python=released) as running:
        assert await deposit(running, "ann", "one") == 1
        assert await deposit(running, "bob", "before") == 1
        await restart_all(running, machine("NextVersion"))
        assert [await deposit(running, "bob", name, name) for name in "bc"] == [2, 3]
        await everywhere(running, "class_version", 2)
        await everywhere(running, "cluster_version", LATEST_VERSION)
        assert [await show(running, who) for who in ("ann", "migrated from 1")] == ["1 EUR", "2 EUR"]
        for member in running.members.values():
            await logged(member, "old_calls_retired")
        for name in "abc":
            await update(running, name, CURRENT, machine("ChangedDefault"))
        await everywhere(running, "class_version", 3)
        assert await deposit(running, "eve", "new") == 1
        assert [await show(running, who) for who in ("ann", "bob", "eve")] == ["1 EUR", "3 EUR", "1 USD"]
        assert running.complaints() == []


@pytest.mark.ci_cases("a new class version")
@pytest.mark.parametrize("remedy", ["a new class version", "new members"])
async def test_diverged_cluster_keeps_its_states_until_the_user_chooses_one(
    tmp_path: pathlib.Path, released: list[str], remedy: str
) -> None:
    drift = machine("Drift", "buggy_machines.py")
    async with cluster(tmp_path, "a", "b", "c", options=drift, python=released) as running:

        async def numbers() -> dict[str, int]:
            urls = {name: f"{one.client_url}/v1/queries/say?consistency=stale" for name, one in running.members.items()}
            return {name: (await running.http.get(url)).json()["result"] for name, url in urls.items()}

        async def add(name: str) -> httpx.Response:
            return await running.http.post(f"{running.members[name].client_url}/v1/commands/add")

        async def has_diverged() -> bool:
            return len(set((await numbers()).values()) - {0}) == 3

        assert (await add("a")).status_code == 200
        await until(has_diverged)
        before = await numbers()
        await restart_all(running, drift)
        leader = await running.leader()
        assert "differs from the leader's" in (await logged(running.members[leader], "cluster_version_delayed"))["why"]
        status, rejected = await running.status(leader), (await add("a")).json()
        assert (status["cluster_version"], "increase the `version`" in status["reason"]) == (2, True), status
        assert (rejected["code"], rejected["retryable"], await numbers()) == ("version_not_in_force", True, before)

        others = [name for name in "abc" if name != leader]
        if remedy == "new members":
            for name in "de":
                running.add(name)
            await running.reconfigure(leader, "d", "e")
            for name in others:
                running.members.pop(name).kill()
        else:
            fixed = machine("Drift", "buggy_machines_fixed.py")
            for name in others:
                await update(running, name, CURRENT, fixed)
            # A member that returned before the others' snapshots would keep its state, and be reported as Corrupt.
            assert await asyncio.to_thread(running.members[leader].stop) == 0
            for name in others:
                await logged(running.members[name], "old_calls_retired")
            await update(running, leader, CURRENT, fixed)
        await everywhere(running, "cluster_version", LATEST_VERSION)
        await everywhere(running, "reason", "")
        (chosen,) = set((await numbers()).values())
        assert chosen == before[leader] if remedy == "new members" else chosen in before.values()
        assert (await add(leader)).status_code == 200


@pytest.mark.long
async def test_backup_of_the_release_is_restored(tmp_path: pathlib.Path, released: list[str]) -> None:
    async def run(*command: str) -> None:
        process = await asyncio.create_subprocess_exec(*command)
        assert await process.wait() == 0

    backup = str(tmp_path / "backup")
    for name in ("old", "new"):
        (tmp_path / name).mkdir()
    async with cluster(tmp_path / "old", "a", options=machine("Original"), python=released) as running:
        assert [await deposit(running, "ann", key) for key in ("one", "two")] == [1, 2]
        await run(*released, *PROGRAM, "snapshot", "save", backup, "--endpoint", running.members["a"].client_url)
    running = ProcessCluster(tmp_path / "new", machine("ChangedBody"))
    try:
        member = running.add("a")
        await running.answering("a")
        options = ["--peer", member.peer_url, "--token-file", str(running.token_file), "--min-voters", "1"]
        await run(*OARLOCK, *OPEN_BOOTSTRAP, "--from", backup, *options)
        await logged(member, "old_calls_retired")
        assert await show(running, "ann") == "2 EUR"
        assert [await deposit(running, "ann", key) for key in ("one", "three")] == [1, 4]
    finally:
        await running.close()
