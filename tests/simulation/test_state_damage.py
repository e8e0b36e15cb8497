"""Detection and repair of a damaged state. See safety rule 51 (damage never spreads)."""

import itertools
from dataclasses import replace
from mmap import PAGESIZE
from pathlib import Path

import msgspec
import pytest
from lmdb.verify import _Verifier
from tests.simulation.damage_support import (
    KEY,
    VALUE,
    Notes,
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
from tests.simulation.scripted import ScriptedCluster, running_cluster
from tests.support.disk.page_damage import Damage, pages_of
from tests.support.old_entries import holding_at

from oarlock.kv.metadata import read_metadata
from oarlock.machine.integrity.verify import Verdict
from oarlock.raft.state import Role
from oarlock.runtime.settings import RetainSnapshots
from oarlock.runtime.state import scrubber
from oarlock.storage import integrity_record
from oarlock.typed import TypedMachine


def test_single_voter_without_a_snapshot_rebuilds_from_its_log() -> None:
    with running_cluster(1, 1) as cluster:
        put(cluster, "account", VALUE)
        damaged = flip(member := cluster.leader)
        assert is_rejected(get(cluster, member))
        assert_repaired(cluster, member, damaged)


@pytest.mark.parametrize("is_read", [False, True])
def test_damaged_copy_is_not_published_and_an_own_snapshot_repairs_the_state(is_read: bool) -> None:
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        put(cluster, "later")
        damaged, before = flip(member), driver(member).data.snapshots.newest
        if is_read:
            assert is_rejected(get(cluster, member))
        else:
            member.loop.call_soon(driver(member).data.snapshots.take_in_background)
        assert_repaired(cluster, member, damaged)
        assert driver(member).data.snapshots.newest == before
        assert get(cluster, member, "later").status == 200


def test_damaged_leader_hands_over_and_keeps_acknowledging_during_its_repair() -> None:
    with started() as cluster:
        member, node_id = cluster.leader, cluster.leader.node.node_id
        damaged, held = flip(member), hold_repairs(member)
        assert is_rejected(get(cluster, member))
        cluster.sleep(3)
        assert cluster.leader is not member
        assert (condition(member), member.node.ready, member.node.status().state) == ("repairing", False, "Lagging")
        assert is_rejected(get(cluster, member, "filler9"))
        next(other for other in cluster.followers if other is not member).kill()
        put(cluster, "needs-the-damaged-member")
        held.clear()
        assert_repaired(cluster, member, damaged)
        assert (member.node.node_id, driver(member).context.metrics.state_repairs) == (node_id, 1)


def test_entry_that_touches_the_damage_waits_for_the_repair() -> None:
    with started(backlog_bytes=8 << 10) as cluster:
        member = cluster.followers[0]
        damaged, held = flip(member, KEY), hold_repairs(member)
        put(cluster, "account", b"balance=5")
        cluster.until(lambda: driver(member).state.integrity.is_stalled)
        for number in range(20):
            put(cluster, f"backlog{number}", b"v" * 3000)
        cluster.sleep(2)
        assert driver(member).core.memory_bytes < 30_000
        held.clear()
        assert_repaired(cluster, member, damaged, b"balance=5")


def test_stalled_single_voter_delivers_the_result_after_its_repair() -> None:
    with started(1, snapshots=True) as cluster:
        damaged = flip(member := cluster.leader, KEY)
        put(cluster, "account", b"balance=5")
        assert_repaired(cluster, member, damaged, b"balance=5")


def test_snapshot_from_the_leader_replaces_a_stalled_state() -> None:
    with started() as cluster:
        member = cluster.followers[0]
        damaged = flip(member, KEY)
        put(cluster, "account", b"balance=5")
        cluster.until(lambda: driver(member).state.integrity.is_stalled)
        driver(member).data.repair._start_attempt = lambda *_, **__: None
        cluster.isolate(member)
        for number in range(20):
            put(cluster, f"missed{number}", b"v" * 3000)
        cluster.sleep(10)
        cluster.network.cut = set()
        assert_repaired(cluster, member, damaged, b"balance=5")


def test_repairing_member_campaigns_only_if_nobody_else_can_win() -> None:
    with started() as cluster:
        leader, (member, behind) = cluster.leader, cluster.followers
        damaged, held = flip(member), hold_repairs(member)
        assert is_rejected(get(cluster, member))
        cluster.sleep(2)
        behind.kill()
        put(cluster, "only-two-have-this")
        leader.kill()
        killed_at = cluster.now
        behind.start()
        cluster.until(lambda: driver(member).core.role is not Role.FOLLOWER)
        assert cluster.now - killed_at > 3
        cluster.until(lambda: driver(behind).core.role is Role.LEADER)
        assert get(cluster, behind, "only-two-have-this").status == 200
        held.clear()
        assert_repaired(cluster, member, damaged)


def test_without_an_intact_copy_only_requests_that_touch_the_damage_fail() -> None:
    with started(scrub_seconds=1440.0) as cluster:
        files = [flip(member) for member in cluster.members]
        assert is_rejected(get(cluster, cluster.leader))  # The others find their damage when they are asked for a copy.
        cluster.until(lambda: all(condition(member) == "damaged" for member in cluster.members))
        cluster.sleep(2)
        (member := cluster.leader).kill(power=True)
        restart(cluster, member)
        cluster.until(lambda: condition(member) == "damaged" and member.node.leader)
        cluster.sleep(5)
        put(cluster, "other")
        for member in cluster.members:
            assert member.node.ready
            assert "account" not in member.node.status().reason
            assert (get(cluster, member, "other").status, is_rejected(get(cluster, member))) == (200, True)
        assert all(file.exists() for file in files)


def test_damage_ends_when_a_complete_scrub_no_longer_finds_it() -> None:
    with started(1, scrub_seconds=1440.0) as cluster:
        flip(member := cluster.leader)
        assert is_rejected(get(cluster, member))
        cluster.until(lambda: condition(member) == "damaged")
        cluster.sleep(25)
        assert condition(member) == "damaged"
        flip(member, b"badance=1000")  # The kernel has replaced a damaged page of its cache.
        cluster.until(lambda: condition(member) == "intact", 60)


@pytest.mark.parametrize("snapshots", [False, True])
def test_member_starts_and_repairs_without_a_state_that_opens(snapshots: bool) -> None:
    with started(snapshots=snapshots) as cluster:
        member = cluster.followers[0]
        damaged, node_id = driver(member).environment.path, member.node.node_id
        member.kill()
        damaged.write_bytes(bytes(damaged.stat().st_size))
        restart(cluster, member)
        assert snapshots or is_rejected(get(cluster, member, "account?consistency=stale"))
        assert_repaired(cluster, member, damaged)
        assert (member.node.node_id, driver(member).context.metrics.state_repairs) == (node_id, 1)


def test_state_that_does_not_open_is_kept_if_there_is_no_intact_copy() -> None:
    with started(1) as cluster:
        member = cluster.leader
        damaged = flip(member, b"position")
        for _ in range(2):
            member.kill()
            restart(cluster, member)
            cluster.sleep(8)
            assert (condition(member), member.node.status().state, damaged.exists()) == ("damaged", "Lagging", True)
            assert is_rejected(cluster.call(member, "PUT", "/v1/kv/other", b"value"))


@pytest.mark.parametrize("snapshots", [False, True])
def test_repair_survives_a_power_loss_after_every_step(snapshots: bool) -> None:
    with started(1 if snapshots else 2, snapshots=snapshots) as cluster:
        member = cluster.members[-1]
        for steps in itertools.count(1):
            damaged, moments, before = flip(member), [], logged(cluster, "state_repair_started")
            cluster.on(member, lambda node: node.driver.state.checkpoints.take())  # This makes the damage durable.
            cluster.send(member, "GET", "/v1/kv/account?consistency=stale")
            cluster.until(lambda: logged(cluster, "state_repair_started") > before)  # noqa: B023
            member.loop.handover = moments.append
            cluster.until(lambda: moments.count("a thread is done") >= steps or not damaged.exists())  # noqa: B023
            was_finished = not damaged.exists()
            member.kill(power=True)
            restart(cluster, member)
            get(cluster, member)
            assert_repaired(cluster, member, damaged)
            if was_finished:
                break
        assert steps > 6


def test_scrub_finds_damage_that_nobody_reads_although_the_member_keeps_restarting(monkeypatch) -> None:
    monkeypatch.setattr(scrubber, "STEP_BYTES", 3000)
    monkeypatch.setattr(scrubber, "pause_seconds", lambda *_, is_urgent: 0.01 if is_urgent else 1.0)
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        put(cluster, "zebra", b"never read")
        for _ in range(10):  # The leader reads the latest changes to measure the history.
            put(cluster, "other")
        cluster.sleep(10)
        cluster.on(member, lambda node: node.driver.state.checkpoints.take())
        damaged = flip(member, b"never read")
        member.wall_offset_ms = 86_400_000
        for _ in range(12):  # A pass takes more than 20 seconds.
            member.kill()
            restart(cluster, member)
            cluster.sleep(8)
        assert not damaged.exists()
        assert_repaired(cluster, member, damaged)


def test_scrub_is_prompt_when_the_snapshot_policy_waits_and_daily_afterward() -> None:
    with running_cluster(1, 1, retain_snapshots=RetainSnapshots.NEVER) as cluster:
        member = cluster.leader
        cluster.until(lambda: not driver(member).data.snapshots.retains)
        for hours, passes in ((23, 1), (25, 2)):
            member.wall_offset_ms = hours * 3_600_000
            cluster.sleep(5)
            assert (driver(member).context.metrics.scrub_passes, driver(member).context.metrics.snapshots_taken) == (
                passes,
                0,
            )


def damage_free_list(path: Path) -> None:
    """Changes the page number in the header of the free list's root. No read of a record notices that."""
    with path.open("r+b") as file:
        verifier = _Verifier(file, path.stat().st_size)
        verifier.verify()
        file.seek(verifier.meta.free.root * verifier.psize + 3)
        file.write(b"\x01")


@pytest.mark.parametrize("finder", ["read", "write", "checkpoint"])
@pytest.mark.parametrize("tree", ["main", "newer"], ids=["main page", "meta page"])
def test_zeroed_main_or_meta_page_is_repaired_without_an_exit(tree: str, finder: str) -> None:
    with started(1, snapshots=True) as cluster:
        member, node = cluster.leader, cluster.leader.node
        damaged = driver(member).environment.path
        page = next(page for page in pages_of(damaged.read_bytes()) if page.tree == tree)
        Damage(page, "zeroed", ((page.number * PAGESIZE, bytes(PAGESIZE)),)).write_to(damaged)
        if finder == "read":
            assert is_rejected(get(cluster, member))
        elif finder == "write":
            assert cluster.call(member, "PUT", "/v1/kv/other", b"value").status in (201, 503)
        else:
            member.loop.call_soon(driver(member).state.checkpoints._start, None)
        assert_repaired(cluster, member, damaged)
        assert member.node is node


def test_scrub_checks_the_free_list() -> None:
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        damage_free_list(damaged := driver(member).environment.path)
        member.wall_offset_ms = 86_400_000
        assert_repaired(cluster, member, damaged)


@pytest.mark.parametrize("death", ["signal", "replay", "kill"])
def test_file_is_verified_after_two_crashes_but_not_after_ordinary_kills(death: str) -> None:
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        cluster.on(member, lambda node: node.driver.state.checkpoints.take())
        path = driver(member).environment.path
        if death == "replay":
            put(cluster, "one")
            put(cluster, "two")
            member.kill()
            cluster.lagging.add(member)
            restart(cluster, member)
        for _ in range(2):
            cluster.sleep(0.1)
            assert not logged(cluster, "state_check_started")
            member.kill()
            if death == "signal":
                with path.with_name(integrity_record.NAME).open("ab") as file:
                    file.write(b"Fatal Python error: Segmentation fault")
            restart(cluster, member)
        assert logged(cluster, "state_check_started") == (death != "kill")
        assert driver(member).environment.path == path


def test_file_that_fails_the_check_after_two_crashes_is_not_opened() -> None:
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        cluster.on(member, lambda node: node.driver.state.checkpoints.take())
        damaged, index = driver(member).environment.path, driver(member).state.checkpoints.durable.index
        member.kill()
        damage_free_list(damaged)
        record, _ = integrity_record.read_record(damaged)
        integrity_record.write_record(damaged.parent, msgspec.structs.replace(record, crashes=1, replays_from=index))
        restart(cluster, member)
        assert driver(member).environment.path != damaged
        assert_repaired(cluster, member, damaged)


def test_failed_verifier_is_not_evidence_of_damage() -> None:
    async def verify(*_: object) -> Verdict:
        return Verdict("unchecked", "MemoryError")

    with running_cluster(1, 1) as cluster:
        member = driver(cluster.leader)
        member.context.host = replace(member.context.host, verify=verify)
        cluster.leader.loop.call_soon(member.data.snapshots.take_in_background)
        cluster.until(lambda: member.data.snapshots.failure or member.data.snapshots.newest)
        assert (member.data.snapshots.newest, logged(cluster, "state_damaged")) == (None, 0)


def test_hash_mismatch_from_a_flipped_bit_ends_in_a_repair(monkeypatch) -> None:
    """Below cluster version 5, the digest that a put subtracts from the state hash has no checksum."""
    monkeypatch.setattr(ScriptedCluster, "_is_ready", lambda _, member: member.node is not None and member.node.ready)
    with holding_at(4), started(snapshots=True, hold_cluster_version=True) as cluster:
        member = cluster.followers[0]
        with member.state.reader() as trees:
            digest = read_metadata(trees).digest
        damaged = flip(member, digest)
        put(cluster, "other")
        cluster.until(lambda: logged(cluster, "member_disabled, Corrupt"))
        assert_repaired(cluster, member, damaged)
        assert member.node.directory.identity.diverged is None


def test_watch_ends_instead_of_skipping_a_damaged_event() -> None:
    with started(1) as cluster:
        member = cluster.leader
        put(cluster, "watched", b"an event")
        flip(member, b"an event")
        for code in ("compacted", "state_damaged"):  # The second watch starts after the damage is known.
            watch = cluster.call(
                member, "GET", f"/v1/watch?key=watched&from={member.node.revision}", accept="application/x-ndjson"
            )
            assert code in str(watch.lines), watch.response
            cluster.until(lambda: condition(member) == "damaged")


def test_damaged_row_never_becomes_the_result_of_a_command_or_a_query() -> None:
    with running_cluster(1, 1, lambda _: TypedMachine(Notes)) as cluster:
        member, append = cluster.leader, ("POST", "/v1/commands/append", {"text": "first;"})
        assert cluster.call(member, *append).status == 200
        for request in (append, ("GET", "/v1/queries/note")):
            damaged = flip(member, b"first;")
            assert is_rejected(cluster.call(member, *request))
            cluster.until(lambda: not damaged.exists())  # noqa: B023
        assert cluster.call(member, *append).status == 200
        assert cluster.call(member, "GET", "/v1/queries/note").json["result"] == "first;first;"
