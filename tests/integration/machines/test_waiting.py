"""Tests typed calls and waiting commands with the Python clients and three member processes."""

import asyncio
import math
from decimal import Decimal

import pytest
from tests.integration.support.machine_cluster import MachineCluster, until
from tests.support import queue_machine
from tests.support.process_cluster import cluster, pause, resume
from tests.support.queue_machine import Job, Jobs

from oarlock import MachineError, NotYet, Rejected
from oarlock.client import AsyncClient, Client, commands

PATIENCE_SECONDS = 60


@pytest.fixture
async def running(tmp_path):
    options = ("--machine", f"{queue_machine.__file__}:Jobs", "--command-timeout", "1")
    async with cluster(tmp_path, "a", "b", "c", options=options) as made, asyncio.timeout(3 * PATIENCE_SECONDS):
        await made.ready("a", "b", "c")
        yield made


def connect(running, *names, kind=AsyncClient):
    return kind([running.members[name].client_url for name in names or "abc"], timeout=PATIENCE_SECONDS)


async def waiters(running):
    return sum([await MachineCluster(running).metric(name, "oarlock_machine_waiting_commands") for name in "abc"])


async def wait_for_waiters(running, count):
    async def is_reached():
        return await waiters(running) == count

    await until(is_reached)


async def waiter(running, client, worker):
    """Starts a wait, and returns its task once the request has reached the leader."""
    before = await waiters(running)
    task = asyncio.create_task(client.waiting(math.inf).do(Jobs.take, worker))
    await wait_for_waiters(running, before + 1)
    await client.do(Jobs.add, count=0)  # This command follows the request from the same member to the leader.
    return task


async def test_typed_calls_return_the_declared_types_and_errors(running):
    def blocking():
        with connect(running, kind=Client) as client:
            job = Job(7, Decimal("0.30"))
            assert client.do(Jobs.put, job) == client.query(Jobs.job, query=7) == job
            assert client.query("job", query=7)["price"] == "0.30"
            assert client.waiting(1).do(Jobs.echo, command="a", named="b", arguments="c", seconds="d") == "abcd"
            assert client.waiting(1).do("take", worker="w")["number"] == 7
            assert client.query(Jobs.workers) == {7: "w"}
            for caller in (client, client.waiting(0.3)):
                with pytest.raises(NotYet, match="there is no job"):
                    caller.do(Jobs.take, "w")
            with pytest.raises(NotYet):  # A stored rejection with this code must end the wait.
                client.waiting(math.inf).do(Jobs.fail, "not_yet")
            for how, kind, code in (
                ("sold_out", Rejected, "sold_out"),
                ("crash", MachineError, "machine_error"),
                ("hang", MachineError, "command_timeout"),
            ):
                with pytest.raises(kind) as raised:
                    client.do(Jobs.fail, how)
                assert raised.value.code == code

    await asyncio.to_thread(blocking)


async def test_oldest_waiter_is_first_across_members_and_a_cancelled_waiter_takes_no_job(running, monkeypatch):
    monkeypatch.setattr(commands, "REQUEST_SECONDS", 100)  # Between two requests, a waiter can miss its turn.
    async with connect(running, "a") as a, connect(running, "b") as b, connect(running, "c") as c:
        tasks = [await waiter(running, client, f"w{number}") for number, client in enumerate((b, c, a, b, c))]
        tasks.pop(0).cancel()
        await wait_for_waiters(running, 4)
        for number, task in enumerate(tasks):
            await a.do(Jobs.add, first=number)
            assert await task == Job(number)
        assert await a.query(Jobs.workers) == {0: "w1", 1: "w2", 2: "w3", 3: "w4"}


async def test_each_job_is_delivered_once_while_the_leader_is_killed(running):
    leader = await running.leader()
    async with connect(running, *"abc") as a, connect(running, *"bca") as b, connect(running, *"cab") as c:
        tasks = [asyncio.create_task((a, b, c)[n % 3].waiting(math.inf).do(Jobs.take, str(n))) for n in range(200)]
        await a.do(Jobs.add, count=100)
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        running.members[leader].kill()
        await a.do(Jobs.add, first=100, count=100)
        received = {job.number: str(worker) for worker, job in enumerate(await asyncio.gather(*tasks))}
        assert sorted(received) == list(range(200))
        assert await a.query(Jobs.workers) == received


async def test_wait_continues_after_its_member_has_shut_down(running, monkeypatch):
    monkeypatch.setattr(commands, "REQUEST_SECONDS", 100)
    leader = await running.leader()
    async with connect(running, leader, *"abc") as client:
        task = await waiter(running, client, "w")
        assert await asyncio.to_thread(running.members[leader].stop) == 0
        await client.do(Jobs.add)
        assert await task == Job(0)
    assert running.complaints() == []


async def test_request_on_a_suspended_member_takes_no_job_after_not_yet(running):
    leader = await running.leader()
    follower = next(name for name in "abc" if name != leader)
    async with connect(running, follower, leader) as client, connect(running, follower) as direct:
        pause(running.members[follower])
        try:
            with pytest.raises(NotYet):
                await client.waiting(1).do(Jobs.take, "gone")
            await client.do(Jobs.add)
        finally:
            resume(running.members[follower])
        await direct.query(Jobs.workers)
        assert await direct.do(Jobs.take, "next") == Job(0)
