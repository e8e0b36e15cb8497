"""A repair that changes acknowledged results. See safety rule 51 (damage never spreads)."""

import errno
import itertools
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from tests.simulation.damage_support import (
    VALUE,
    Notes,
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
from tests.simulation.scripted import ScriptedCluster, running_cluster
from tests.support.disk.fake_filesystem import healthy

from oarlock.archive.writing.follower import Position
from oarlock.kv.metadata import KEYS
from oarlock.machine.errors import StateDamaged
from oarlock.raft.types import Member
from oarlock.runtime.applied_log import read_page
from oarlock.runtime.node import Node
from oarlock.typed import TypedMachine
from oarlock.typed.metadata import read_metadata, write_metadata

CREATE = {"if": [{"key": "account", "exists": False}], "then": [{"put": "account", "value": "mine"}]}


def create_hidden_key(cluster: ScriptedCluster, member: Process, *, is_durable: bool = True) -> int:
    """Drops the record of `account`, as a damaged page header does. Returns the revision of its second creation."""
    environment = driver(member).environment
    environment.flush()
    with environment.write_offline() as (_, trees), trees.txn.cursor(trees.named[KEYS]) as cursor:
        assert cursor.set_range(b"account")
        cursor.delete()
    if is_durable:
        cluster.on(member, lambda node: node.driver.state.checkpoints.take())
    created = cluster.call(member, "POST", "/v1/txn", CREATE).json
    assert created["succeeded"]
    return int(created["revision"])


def find_damage(member: Process) -> None:
    member.loop.call_soon(driver(member).state.integrity.report, StateDamaged("a record is missing"))


def alarm(member: Process) -> str | None:
    return member.node.status().storage.repair_alarm


def wait_for_repair(cluster: ScriptedCluster, member: Process, has_ended: Callable[[], object]) -> None:
    cluster.until(lambda: has_ended() and condition(member) == "intact" and member.node.ready, 60)


def assert_jumped(cluster: ScriptedCluster, member: Process, acknowledged: int) -> None:
    assert get(cluster, member).response.body == VALUE
    assert cluster.call(member, "PUT", "/v1/kv/next", b"value").json["revision"] > acknowledged
    assert alarm(member)


def test_sole_voter_jumps_and_keeps_its_alarm_until_it_is_cleared() -> None:
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        acknowledged, damaged = create_hidden_key(cluster, member), driver(member).environment.path
        before = member.node.node_id, member.node.cluster_id
        find_damage(member)
        wait_for_repair(cluster, member, lambda: not damaged.exists())
        assert_jumped(cluster, member, acknowledged)
        assert (member.node.node_id, member.node.cluster_id) == before
        watch = cluster.call(member, "GET", f"/v1/watch?key=next&from={acknowledged}", accept="application/x-ndjson")
        assert "compacted" in str((watch.response, watch.lines))
        revision = member.node.revision
        for is_raised in (True, False):
            member.kill(power=True)
            restart(cluster, member)
            cluster.until(lambda: member.node.ready and member.node.revision == revision)
            assert bool(alarm(member)) == is_raised
            assert cluster.on(member, Node.clear_alarm) == is_raised


@pytest.mark.parametrize("at_startup", [False, True])
def test_repair_with_the_same_results_raises_no_alarm(at_startup: bool) -> None:
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        put(cluster, "later")
        cluster.on(member, lambda node: node.driver.state.checkpoints.take())
        revision, damaged = member.node.revision, driver(member).environment.path
        if at_startup:
            member.kill()
            damaged.write_bytes(b"")
            restart(cluster, member)
        else:
            find_damage(member)
        wait_for_repair(cluster, member, lambda: not damaged.exists())
        assert (member.node.revision, alarm(member)) == (revision, None)
        assert not (member.node.directory.path / "repair").exists()


def test_power_loss_after_any_step_neither_loses_the_alarm_nor_reuses_a_revision() -> None:
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        for steps in itertools.count(1):
            acknowledged, moments = create_hidden_key(cluster, member), []
            jumps = logged(cluster, "revision_jumped")
            find_damage(member)
            member.loop.handover = moments.append

            def has_jumped(jumps: int = jumps) -> bool:
                return logged(cluster, "revision_jumped") > jumps

            cluster.until(lambda: moments.count("a thread is done") >= steps or has_jumped())  # noqa: B023
            was_finished = has_jumped()
            member.kill(power=True)
            restart(cluster, member)
            if not has_jumped():
                find_damage(member)  # The member may have died before it recorded the damage.
            wait_for_repair(cluster, member, has_jumped)
            assert_jumped(cluster, member, acknowledged)
            cluster.on(member, Node.clear_alarm)
            if was_finished:
                break
        assert steps > 6


def fail_at(step: int) -> Callable[[str, Path], None]:
    """Returns a disk fault that fails the sync with this number, and every later change."""
    syncs = 0

    def fail(operation: str, path: Path) -> None:
        nonlocal syncs
        syncs += operation in ("sync", "sync_directory")
        if syncs >= step and operation != "close":
            raise OSError(errno.EIO, "the power is off")

    return fail


def test_rebuild_at_startup_jumps_despite_a_power_loss_at_any_sync() -> None:
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        for step in itertools.count(1):
            acknowledged = create_hidden_key(cluster, member)
            cluster.on(member, lambda node: node.driver.state.checkpoints.take())
            damaged = driver(member).environment.path
            member.kill()
            for found in re.finditer(b"position", damaged.read_bytes()):  # The state can no longer be opened.
                member.disk.flip(damaged, found.start(), 3)
            member.disk.fail = fail_at(step)
            member.start()
            cluster.until(lambda: member.state is not None or member.exit_reason)
            member.disk.fail, was_finished = healthy, member.state is not None
            member.kill(power=True)
            restart(cluster, member)
            wait_for_repair(cluster, member, lambda: True)
            assert_jumped(cluster, member, acknowledged)
            cluster.on(member, Node.clear_alarm)
            if was_finished:
                break
        assert step > 20


def test_jump_is_made_although_the_clock_is_far_ahead() -> None:
    with started(1, snapshots=True) as cluster:
        acknowledged = create_hidden_key(cluster, member := cluster.leader)
        member.wall_offset_ms = 5000 * 365 * 86_400_000
        find_damage(member)
        wait_for_repair(cluster, member, lambda: logged(cluster, "revision_jumped"))
        assert_jumped(cluster, member, acknowledged)


def test_difference_is_found_although_a_restart_rolls_the_damage_back() -> None:
    with started(1, snapshots=True) as cluster:
        member = cluster.leader
        acknowledged = create_hidden_key(cluster, member, is_durable=False)
        hold_repairs(member)
        find_damage(member)
        cluster.sleep(0.5)
        assert driver(member).state.checkpoints.durable.index < member.state.applied.index
        member.kill()
        restart(cluster, member)
        wait_for_repair(cluster, member, lambda: True)
        assert_jumped(cluster, member, acknowledged)


@pytest.mark.parametrize("snapshots", [False, True])
def test_learner_and_archiver_follow_the_jump(snapshots: bool) -> None:
    with started(2, snapshots=snapshots) as cluster:
        member, (learner,) = cluster.leader, cluster.followers
        placed = driver(member).core.placed
        voter, other = sorted(placed.configuration.voters, key=lambda one: one.id != member.node.node_id)
        learners = [Member(other.id, other.peer_url, other.client_url)]
        cluster.on(member, lambda node: node.change_configuration([voter], learners, placed.id, 10))
        acknowledged = create_hidden_key(cluster, member)
        archived = Position.at_end_of(cluster.on(member, lambda node: read_page(node, None)), "timeline", 0)
        find_damage(member)
        wait_for_repair(cluster, member, lambda: logged(cluster, "revision_jumped"))
        assert_jumped(cluster, member, acknowledged)
        cluster.until(lambda: learner.state.state_hash == member.state.state_hash)
        assert alarm(learner) is None
        for source in (member, learner):  # A missing part of the log makes an archiver take a new base.
            page = cluster.on(source, lambda node: read_page(node, archived.last.index))
            assert (page.entries, page.is_confirmed, archived.contradicts(page)) == (None, True, False)


@pytest.mark.parametrize("snapshots", [False, True])
@pytest.mark.parametrize("finder", ["member", "peers"])
def test_one_of_three_voters_takes_the_state_of_the_majority(finder: str, snapshots: bool) -> None:
    with started(snapshots=snapshots) as cluster:
        member, others = cluster.leader, cluster.followers
        acknowledged, damaged = create_hidden_key(cluster, member), driver(member).environment.path
        watch = cluster.send(member, "GET", "/v1/watch?key=account", accept="application/x-ndjson")
        cluster.sleep(0.01)
        if finder == "member":
            find_damage(member)
        wait_for_repair(cluster, member, lambda: not damaged.exists())
        cluster.until(lambda: len({one.state.state_hash for one in cluster.members}) == 1)
        assert member.node.revision == acknowledged - 1
        assert watch.finished_at is not None  # It would otherwise skip the next revision.
        assert [bool(alarm(one)) for one in (member, *others)] == [True, False, False]


def test_custom_state_machine_skips_its_command_numbers_too() -> None:
    with running_cluster(1, 1, lambda _: TypedMachine(Notes)) as cluster:
        member, append = cluster.leader, ("POST", "/v1/commands/append", {"text": "first;"})
        assert cluster.call(member, *append).status == 200
        with member.state.write_offline() as (_, trees):
            old = read_metadata(trees)
            write_metadata(trees, type(old)(old.revision + 5, old.commands, old.version, old.failed, old.digest))
        assert cluster.call(member, *append).status == 200
        acknowledged = member.node.revision
        flip(member, b"first;")
        assert is_rejected(cluster.call(member, "GET", "/v1/queries/note"))
        wait_for_repair(cluster, member, lambda: logged(cluster, "revision_jumped"))
        assert cluster.call(member, *append).status == 200
        assert cluster.call(member, "GET", "/v1/queries/note").json["result"] == "first;" * 3
        with member.state.reader() as trees:
            assert min(read_metadata(trees).commands, member.node.revision) > acknowledged
        assert alarm(member)
