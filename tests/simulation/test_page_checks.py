"""The page check limits how long a damaged page gives wrong results. See safety rule 51 (damage never spreads)."""

import asyncio
from dataclasses import replace
from mmap import PAGESIZE
from typing import Any
from unittest.mock import MagicMock

import pytest
from tests.simulation.damage_support import (
    assert_repaired,
    condition,
    driver,
    flip,
    get,
    hold_repairs,
    is_rejected,
    logged,
    put,
    restart,
    started,
)
from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import Call, ScriptedCluster
from tests.support.disk.bad_sectors import BadSectors
from tests.support.disk.page_damage import Damage, hide_key, nodes_of, pages_of

from oarlock.machine.integrity.verify import Check, Verdict
from oarlock.runtime.state import scrubber
from oarlock.runtime.state.state_file import StateFile

LAST_KEY = "zebra"


def write_last_key(cluster: ScriptedCluster, member: Process) -> None:
    put(cluster, LAST_KEY)
    cluster.sleep(1)
    cluster.on(member, lambda node: node.driver.state.checkpoints.take())


def restart_with_hidden_key(cluster: ScriptedCluster, member: Process) -> None:
    write_last_key(cluster, member)
    path = driver(member).environment.path
    member.kill()
    hide_key(path, LAST_KEY.encode())
    restart(cluster, member)


def record_page_checks(cluster: ScriptedCluster, member: Process, seconds: float) -> list[float]:
    """Makes each page check take `seconds`. The returned list receives the times at which the checks start."""
    starts, host = [], driver(member).context.host

    async def slow_verify(check: Check, *arguments: Any) -> Verdict:
        if check.meta_pages:
            starts.append(cluster.now)
            await asyncio.sleep(seconds)
        return await host.verify(check, *arguments)

    driver(member).context.host = replace(host, verify=slow_verify)
    return starts


def test_small_file_is_checked_before_the_first_read() -> None:
    with started() as cluster:
        member = cluster.followers[0]
        damaged = driver(member).environment.path
        restart_with_hidden_key(cluster, member)
        assert is_rejected(get(cluster, member, f"{LAST_KEY}?consistency=stale"))
        assert_repaired(cluster, member, damaged)
        assert get(cluster, member, LAST_KEY).status == 200


def fill_several_leaves(cluster: ScriptedCluster) -> None:
    put(cluster, "flipped", b"flipped value")
    for number in range(40):
        put(cluster, f"long{number:02}" + "x" * 500)


def assert_only_hidden_key_fails(cluster: ScriptedCluster, member: Process) -> None:
    """Also reads the hidden key repeatedly until the member serves."""
    while condition(member) != "damaged" or not member.node.ready:
        assert get(cluster, member, f"{LAST_KEY}?consistency=stale").status == 503
        cluster.sleep(0.1)
        assert cluster.now < 1000
    assert is_rejected(get(cluster, member, LAST_KEY))
    assert is_rejected(cluster.call(member, "GET", "/v1/kv?prefix=z"))
    assert is_rejected(cluster.call(member, "PUT", f"/v1/kv/{LAST_KEY}", b"x"))
    assert get(cluster, member).status == 200
    put(cluster, "filler1")


@pytest.mark.parametrize("finder", ["page check", "checksum"])
def test_only_copy_refuses_the_hidden_key_and_serves_others_even_after_a_restart(finder: str) -> None:
    with started(1) as cluster:
        fill_several_leaves(cluster)
        member = cluster.leader
        if finder == "page check":
            restart_with_hidden_key(cluster, member)
        else:
            write_last_key(cluster, member)
            hide_key(flip(member, b"flipped value"), LAST_KEY.encode())
            held = hold_repairs(member)
            assert is_rejected(get(cluster, member, "flipped"))
            cluster.sleep(10)
            assert is_rejected(get(cluster, member, LAST_KEY))
            held.clear()
        assert_only_hidden_key_fails(cluster, member)
        member.kill()
        restart(cluster, member)
        assert_only_hidden_key_fails(cluster, member)


def test_damaged_member_finds_further_damage() -> None:
    with started(1, page_check_seconds=5.0) as cluster:
        fill_several_leaves(cluster)
        write_last_key(cluster, member := cluster.leader)
        path = flip(member, b"flipped value")
        assert is_rejected(get(cluster, member, "flipped"))
        cluster.until(lambda: condition(member) == "damaged")
        hide_key(path, LAST_KEY.encode())
        cluster.sleep(7)
        assert_only_hidden_key_fails(cluster, member)


@pytest.mark.parametrize("tree", ["free list", "main", "keys"])
def test_only_copy_with_a_damaged_root_keeps_running_and_gives_no_wrong_result(tree: str) -> None:
    with started(1, page_check_seconds=5.0) as cluster:
        write_last_key(cluster, member := cluster.leader)
        cluster.sleep(10)
        path = driver(member).environment.path
        root = next(page for page in pages_of(path.read_bytes()) if page.tree == tree)
        Damage(root, "number", ((root.number * PAGESIZE + 4, b"\1"),)).write_to(path)
        cluster.until(lambda: condition(member) == "damaged")
        cluster.sleep(10)
        read = get(cluster, member, "account?consistency=stale")
        assert read.status == 200 if tree == "free list" else is_rejected(read)
        assert is_rejected(cluster.call(member, "PUT", "/v1/kv/account", b"x"))
        assert not driver(member).halted


def test_large_file_is_checked_before_the_first_read_if_time_allows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scrubber, "STARTUP_CHECK_BYTES", 0)
    monkeypatch.setattr(scrubber, "STARTUP_CPU_SECONDS", 1000)
    with started(1) as cluster:
        restart_with_hidden_key(cluster, member := cluster.leader)
        assert condition(member) != "intact"


@pytest.mark.parametrize("limit", ["STARTUP_CPU_SECONDS", "MAX_STARTUP_CHECK_BYTES"])
def test_large_file_is_checked_right_after_the_start(monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(scrubber, limit, 0)
    monkeypatch.setattr(scrubber, "STARTUP_CHECK_BYTES", 0)
    with started() as cluster:
        member = cluster.followers[0]
        damaged = driver(member).environment.path
        restart_with_hidden_key(cluster, member)
        assert condition(member) == "intact"
        cluster.until(lambda: logged(cluster, "state_damaged"), 3)
        assert_repaired(cluster, member, damaged)


def test_running_member_finds_a_hidden_key_within_five_minutes() -> None:
    with started(1, snapshots=True) as cluster:
        write_last_key(cluster, member := cluster.leader)
        cluster.sleep(60)  # Soon after a write, other background work would find the damage first.
        hide_key(damaged := driver(member).environment.path, LAST_KEY.encode())
        assert get(cluster, member, LAST_KEY).status == 404
        cluster.until(lambda: logged(cluster, "state_damaged"), 302)
        assert "do not match its header" in driver(member).state.integrity.damaged
        assert driver(member).context.metrics.scrub_passes == 0
        assert cluster.now > 300
        assert_repaired(cluster, member, damaged)
        assert get(cluster, member, LAST_KEY).status == 200


def test_checks_continue_during_a_long_scrub_and_keep_to_their_share(monkeypatch: pytest.MonkeyPatch) -> None:
    with started(1, page_check_seconds=2.0) as cluster:
        monkeypatch.setattr(scrubber, "pause_seconds", lambda *_, is_urgent: 1000.0)
        member = cluster.leader
        starts, passes = record_page_checks(cluster, member, 0.2), driver(member).context.metrics.scrub_passes
        member.wall_offset_ms = 86_400_000
        cluster.until(lambda: len(starts) == 3, 60)
        assert 20 <= starts[2] - starts[1] <= 22
        assert driver(member).context.metrics.scrub_passes == passes


def test_check_that_enlarges_the_file_is_abandoned_and_the_pause_doubles(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scrubber, "MAX_PAGE_CHECK_SHARE", 1)
    with started(1, page_check_seconds=4.0, checkpoint_bytes=32 << 10) as cluster:
        starts = record_page_checks(cluster, cluster.leader, 1000)
        cluster.until(lambda: starts)
        for _ in range(100):
            put(cluster, "account", bytes(20_000))
            cluster.sleep(0.05)
            if logged(cluster, "page_check_abandoned"):
                break
        abandoned_at = cluster.now
        assert not driver(cluster.leader).environment.has_thread_readers
        cluster.until(lambda: len(starts) == 2)
        assert 7.5 <= starts[1] - abandoned_at <= 9.5


def test_repeated_checks_do_not_add_up_their_growth() -> None:
    limit = scrubber.max_file_bytes(1600, 1600, 10)
    assert limit == scrubber.max_file_bytes(limit, 1600, 10) == 1740
    assert scrubber.max_file_bytes(3000, 1600, 10) == 3000


def test_repair_notices_a_wrong_result_whose_replay_needs_the_damaged_page() -> None:
    with started(1, snapshots=True) as cluster:
        write_last_key(cluster, member := cluster.leader)
        hide_key(damaged := driver(member).environment.path, LAST_KEY.encode())
        create = {"if": [{"key": LAST_KEY, "exists": False}], "then": [{"put": "account", "value": "wrong"}]}
        assert cluster.call(member, "POST", "/v1/txn", create).json["succeeded"]
        member.kill()
        restart(cluster, member)
        cluster.until(lambda: logged(cluster, "revision_jumped"))
        assert_repaired(cluster, member, damaged)
        assert member.node.status().storage.repair_alarm


def test_check_is_overdue_until_one_finishes_and_is_retried_at_normal_priority(monkeypatch: pytest.MonkeyPatch) -> None:
    """The volumes of all members fail, which must not count as damage."""
    sectors, priorities = BadSectors(monkeypatch), []
    with started(page_check_seconds=2.0) as cluster:
        contexts = [driver(member).context for member in cluster.members]
        host = contexts[0].host

        async def verify(check: Check, machine: Any, urgent: bool) -> Verdict:
            priorities.append(urgent)
            return await host.verify(check, machine, urgent)

        contexts[0].host = replace(host, verify=verify)
        sectors.is_volume_down = lambda: True
        cluster.sleep(35)
        assert all(context.metrics.page_check_overdue_seconds > 30 for context in contexts)
        sectors.is_volume_down = lambda: False
        cluster.sleep(13)
        assert all(context.metrics.page_check_overdue_seconds <= 1 for context in contexts)
        assert priorities[:2] == [True, False]
        assert not logged(cluster, "state_damaged")


def test_only_copy_fences_an_unreadable_value_after_one_bus_error(monkeypatch: pytest.MonkeyPatch) -> None:
    """Neither the start nor the background check would read the value of such a large state."""
    monkeypatch.setattr(scrubber, "STARTUP_CHECK_BYTES", 0)
    monkeypatch.setattr(scrubber, "MAX_STARTUP_CHECK_BYTES", 0)
    with started(1) as cluster:
        fill_several_leaves(cluster)
        put(cluster, "victim", value := b"unreadable".ljust(3000))
        write_last_key(cluster, member := cluster.leader)
        path = driver(member).environment.path
        member.kill()
        BadSectors(monkeypatch).add_all_with(path, value)
        with path.with_name("integrity").open("ab") as file:
            file.write(b"Fatal Python error: Bus error")
        restart(cluster, member)
        cluster.until(lambda: condition(member) == "damaged" and member.node.ready)
        assert is_rejected(get(cluster, member, "victim"))
        assert get(cluster, member).status == 200


def test_repair_applies_no_entry_to_an_unreadable_page(monkeypatch: pytest.MonkeyPatch) -> None:
    with started(1, snapshots=True) as cluster:
        write_last_key(cluster, member := cluster.leader)
        damaged = driver(member).environment.path
        put(cluster, LAST_KEY, b"replayed")
        member.kill()
        BadSectors(monkeypatch).add_all_with(damaged, LAST_KEY.encode())
        monkeypatch.setattr(StateFile, "applying_across_fence", crossing := MagicMock())
        restart(cluster, member)
        assert_repaired(cluster, member, damaged)
        assert get(cluster, member, LAST_KEY).response.body == b"replayed"
        assert not crossing.called
        assert not member.node.status().storage.repair_alarm


def watch_all(cluster: ScriptedCluster, member: Process, start: int) -> Call:
    return cluster.send(member, "GET", f"/v1/watch?prefix=&from={start}", accept="application/x-ndjson")


def revisions_of(watch: Call) -> list[int]:
    return [line["revision"] for line in watch.lines if "events" in line]


@pytest.mark.parametrize(("leaf", "size"), [(1, 1), (-1, 1), (1, 3)], ids=["middle", "end", "all members"])
def test_watch_fails_instead_of_skipping_a_hidden_revision(leaf: int, size: int) -> None:
    with started(size, snapshots=True, keep_revisions=1000) as cluster:
        start = cluster.leader.node.revision + 1
        fill_several_leaves(cluster)
        cluster.sleep(10)
        for member in cluster.members:
            data = (path := driver(member).environment.path).read_bytes()
            page = [page for page in pages_of(data) if page[:2] == ("revisions", "leaf")][leaf]
            hide_key(path, nodes_of(data, page.number)[-1].key)
        expected = list(range(start, cluster.leader.node.revision + 1))
        for watch in [watch_all(cluster, member, start) for member in cluster.members]:
            seen = revisions_of(cluster.finish(watch))
            assert (watch.lines[-1]["code"], seen) == ("compacted", expected[: len(seen)])
        cluster.until(lambda: logged(cluster, "state_repaired") == size and member.node.ready)
        resumed = watch_all(cluster, member, start)
        cluster.until(lambda: revisions_of(resumed) == expected)


def test_even_a_quick_repair_ends_the_open_watches() -> None:
    with started(1, snapshots=True) as cluster:
        watch = watch_all(cluster, member := cluster.leader, member.node.revision + 1)
        cluster.until(lambda: watch.lines)
        damaged = flip(member)
        assert is_rejected(get(cluster, member))
        assert_repaired(cluster, member, damaged)
        assert watch.lines[-1].get("code") == "compacted"


def test_check_of_a_file_that_a_repair_has_deleted_is_not_a_failure() -> None:
    with started(1, snapshots=True) as cluster:
        damaged, context, late = flip(member := cluster.leader), driver(member).context, []
        host = context.host

        async def verify(check: Check, *arguments: Any) -> Verdict:
            if not check.locates:
                return await host.verify(check, *arguments)
            while driver(member).environment.path == damaged:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            late.append(check)
            return Verdict("unchecked", "the file does not exist")

        context.host = replace(host, verify=verify)
        assert is_rejected(get(cluster, member))
        assert_repaired(cluster, member, damaged)
        cluster.until(lambda: late)
        assert not logged(cluster, "scrub_failed")
