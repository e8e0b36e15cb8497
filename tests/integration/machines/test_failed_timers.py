"""Tests failed timers and `NotYet.retry_after` on real members."""

import asyncio
import json
import subprocess

import pytest
from tests.integration.support import threaded_members
from tests.integration.support.billing_machine import Billing
from tests.integration.support.machine_cluster import NAMES, MachineCluster, machine_cluster, machine_option
from tests.support.process_cluster import OARLOCK, OPEN_BOOTSTRAP, ProcessCluster
from tests.support.waiting import async_wait_until

from oarlock import Error, Machine, NotYet, command
from oarlock.client import AsyncClient
from oarlock.typed import failed_timers
from oarlock.typed.execution import timer_commands

MACHINE = "billing_machine.py:Billing"


async def oarlock(*arguments, code=0):
    done = await asyncio.to_thread(subprocess.run, [*OARLOCK, *map(str, arguments)], capture_output=True, text=True)
    assert done.returncode == code, done.stderr
    return done.stdout + done.stderr


async def timers(member, *arguments, code=0):
    return await oarlock("machine", "timers", *arguments, "-e", member.client_url, code=code)


async def settled(cluster):
    async def is_done():
        response = await cluster.running.http.get(f"{cluster.members['a'].client_url}/v1/timers?limit=1")
        return response.json().get("count") == 0

    await async_wait_until(is_done, seconds=90)


@pytest.mark.long
async def test_failed_timers_survive_a_crash_and_a_restore(tmp_path):
    backup, new, invoices = tmp_path / "backup", tmp_path / "new", ["\x1b[2J\n", *map(str, range(1010))]
    async with machine_cluster(tmp_path, MACHINE) as cluster:
        await cluster.do("schedule", invoices=invoices)
        await cluster.wait_for("failed_timers", 1011)
        await cluster.crash(*NAMES)
        follower = cluster.members[await cluster.follower()]
        text = await timers(follower, "failed", "-n", 2)
        assert "2 of 1,011" in text
        assert not any(part in text for part in ("\x1b", "hunter2"))
        assert await timers(follower, "discard", text.splitlines()[1].split()[0]) == "discarded 1 timer\n"
        before = json.loads(await timers(follower, "failed", "-n", 2000, "--json"))
        assert [timer["key"] for timer in before["timers"]] == invoices[1:]
        async with AsyncClient(follower.client_url) as client:
            with pytest.raises(NotYet) as raised:
                await client.do(Billing.throttle, 1.5)
        assert raised.value.retry_after == 1.5
        await cluster.converge()
        await oarlock(
            "snapshot", "save", backup, "--peer", follower.peer_url, "--token-file", cluster.running.token_file
        )
    new.mkdir()
    running = ProcessCluster(new, machine_option(MACHINE))
    try:
        member, restored = running.add("a"), MachineCluster(running)
        await running.answering("a")
        await oarlock(*OPEN_BOOTSTRAP, "--from", backup, "-p", member.peer_url, "--token-file", running.token_file)
        await running.ready("a")
        assert json.loads(await timers(member, "failed", "-n", 2000, "--json")) == before
        await restored.do("repair")
        assert "1,010 timers" in await timers(member, "retry", "--all")
        await settled(restored)
        payments = await restored.query("a", "payments")
        assert {invoice: len(times) for invoice, times in payments.items()} == dict.fromkeys(invoices[1:], 1)
    finally:
        await running.close()


def test_embedded_members_resolve_failed_timers(tmp_path, monkeypatch):
    monkeypatch.setattr(timer_commands, "BATCH_TIMERS", 2)
    monkeypatch.setattr(failed_timers, "PAGE_TIMERS", 2)

    async def resolve(failed):
        first, second, *others = [timer async for timer in failed.list()]
        await failed.discard(first.id)
        await failed.retry(second.id)
        return len(others), await failed.count(), await failed.retry_all(), await failed.discard_all()

    configured = threaded_members.configured(tmp_path, threaded_members.local_urls(1), 0, machine=Billing)
    with configured.in_thread() as member:
        member.ready(threaded_members.PATIENCE_SECONDS)
        member.do(Billing.schedule, list("abcdef"))
        threaded_members.until(lambda: member.failed_timers.count() == 6)
        member.do(Billing.repair)
        member.failed_timers.discard(timer_id := next(member.failed_timers.list()).id)
        with pytest.raises(Error, match="no failed timer"):
            member.failed_timers.retry(timer_id)
        assert member._thread.run(lambda: resolve(configured.failed_timers)) == (3, 3, 3, 0)
        threaded_members.until(lambda: list(member.query(Billing.payments)) == list("cdef"))


def test_the_leader_wakes_a_waiting_command_after_its_delay(tmp_path):
    executions = []

    class Gate(Machine):
        @command
        def enter(self) -> None:  # It reads neither rows nor the time, so only the delay can wake it.
            executions.append(None)
            if len(executions) < 10:
                raise NotYet(retry_after=0.02)

    with threaded_members.cluster(tmp_path, 1, machine=Gate) as (member,):
        member.waiting(30).do(Gate.enter)
    assert len(executions) >= 10
