"""Tests waiting commands, the present time and the command timeout on embedded members."""

import asyncio
import math
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.integration.support.threaded_members import PATIENCE_SECONDS, cluster, configured, local_urls, paused, until
from tests.support.queue_machine import Job, Jobs

from oarlock import Error, MachineError, NotYet
from oarlock.client import uuid7
from oarlock.testing import LocalMember


def parked(leader, count):
    execution = leader._runner.running_node().driver.execution
    until(lambda: execution._pipeline is not None and len(execution._pipeline.executor.waits) == count)


def read_positions(leader):
    pipeline = leader._runner.running_node().driver.execution._pipeline
    waiters = pipeline.executor.waits._waiters.copy() if pipeline is not None else {}
    return {ticket: waiter.order for ticket, waiter in waiters.items()}


@pytest.mark.long
def test_waiters_survive_a_leader_change_and_end_when_their_member_stops(tmp_path):
    with ThreadPoolExecutor() as pool, cluster(tmp_path, 3, machine=Jobs) as (leader, second, third):
        waiters, positions = {}, {}
        for member in (third, leader, second):
            waiters[pool.submit(member.waiting(math.inf).do, Jobs.take, "w")] = member
            parked(leader, len(waiters))
            member.do(Jobs.add, count=0)  # This response follows the one that tells the waiter its position.
            positions |= read_positions(leader)
        assert len(positions) == 3
        leader.transfer(second.id)
        until(lambda: read_positions(second) == positions)
        # A waiter that is still being resubmitted can take a job before an older waiter is woken.
        third.do(Jobs.add, count=2)
        until(lambda: sum(waiter.done() for waiter in waiters) == 2)
        assert sorted(waiter.result().number for waiter in waiters if waiter.done()) == [0, 1]
        (remaining,) = (waiter for waiter in waiters if not waiter.done())
        waiters[remaining].stop()
        error = remaining.exception(PATIENCE_SECONDS)
        assert (type(error), error.code, error.outcome) == (Error, "stopping", "not_applied")


@pytest.mark.long
@pytest.mark.parametrize("key", ["", "chosen"])
def test_not_yet_is_raised_only_if_an_attempt_on_a_stalled_leader_cannot_take_effect(tmp_path, key):
    with cluster(tmp_path, 3, machine=Jobs) as (leader, follower, _):
        with paused(leader), pytest.raises(Error) as raised:
            (follower.once(key) if key else follower).do(Jobs.take, "w")
        assert raised.value.code == "not_yet"
        assert (type(raised.value), raised.value.outcome) == ((Error, "unknown") if key else (NotYet, "not_applied"))


def test_single_member_waits_with_a_key_knows_the_time_and_limits_commands(tmp_path):
    with cluster(tmp_path, 1, machine=Jobs, command_timeout=1) as (member,):
        with pytest.raises(NotYet, match="there is no job"):
            member.once("key").waiting(0.1).do(Jobs.take, "w")
        member.do(Jobs.add, count=2)
        assert [member.once("key").waiting(1000).do(Jobs.take, "w") for _ in range(2)] == [Job(0), Job(0)]
        with pytest.raises(ValueError, match="UUIDv7"):
            member.once(uuid7()).waiting(1000)
        before, wall_time = member.query(Jobs.now)
        assert abs(wall_time - time.time()) < PATIENCE_SECONDS
        time.sleep(0.05)
        with member.read() as jobs:
            assert jobs.now()[0] > before
        with pytest.raises(MachineError) as raised:
            member.do(Jobs.fail, "hang")
        assert (raised.value.code, raised.value.outcome) == ("command_timeout", "not_applied")


def test_async_wait_may_start_before_the_cluster_and_ends_when_it_is_cancelled(tmp_path):
    member = configured(tmp_path, local_urls(1), machine=Jobs)

    async def scenario():
        first = asyncio.create_task(member.waiting(100).do(Jobs.take, "cancelled"))
        await member.ready()
        await asyncio.to_thread(parked, member, 1)
        second = asyncio.create_task(member.once("key").waiting(100).do(Jobs.take, "w"))
        await asyncio.to_thread(parked, member, 2)
        first.cancel()
        await member.do(Jobs.add)
        return await second

    with member.in_thread() as host:  # The thread provides the event loop and the peer port.
        assert host._thread.run(scenario, seconds=PATIENCE_SECONDS) == Job(0)


@pytest.mark.parametrize("seconds", [0, math.nan, "30"])
def test_invalid_command_timeout_is_rejected(tmp_path, seconds):
    with pytest.raises(ValueError, match="command_timeout"):
        configured(tmp_path, local_urls(1), command_timeout=seconds)


def test_invalid_snapshot_policy_is_rejected(tmp_path):
    with pytest.raises(ValueError, match="retain_snapshots must be"):
        configured(tmp_path, local_urls(1), retain_snapshots=True)


def test_automatic_defragmentation_can_be_turned_off(tmp_path):
    assert configured(tmp_path, local_urls(1))._runner.settings.auto_defragment
    assert not configured(tmp_path, local_urls(1), auto_defragment=False)._runner.settings.auto_defragment


def test_local_member_accepts_the_command_as_a_keyword_and_validates_the_wait():
    with LocalMember(Jobs) as member:
        member.do(command=Jobs.add, count=1)
        assert member.do(Jobs.echo, command="a", named="b", arguments="c", seconds="d") == "abcd"
        assert member.waiting(math.inf).do(Jobs.take, "w") == Job(0)
        with pytest.raises(ValueError, match="time to wait"):
            member.waiting(math.nan)
