"""Tests waiting commands over HTTP, on a single member in this process."""

import asyncio
import hashlib

import pytest
from tests.support.in_process_member import running_member, until
from tests.support.queue_machine import Jobs

from oarlock.runtime.custom.commands import tickets
from oarlock.typed import TypedMachine


@pytest.fixture
async def member(tmp_path):
    async with running_member(tmp_path, machine=TypedMachine(Jobs)) as running:
        yield running


def take(member, worker="w", query="wait_seconds=100", **headers):
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    request = member.client.post(f"/v1/commands/take?{query}", json={"worker": worker}, headers=headers)
    return asyncio.ensure_future(request)


async def add(member, headers=None, **arguments):
    assert (await member.client.post("/v1/commands/add", json=arguments, headers=headers)).status_code == 200


async def parked(member, count):
    await until(member.node, lambda: len(member.node.driver.execution._pipeline.executor.waits) == count)


async def outcome(request):
    async with asyncio.timeout(20):
        response = await request
    body = response.json()
    return body["result"]["number"] if response.is_success else (response.status_code, body["code"])


@pytest.mark.slow
async def test_one_job_executes_only_the_oldest_of_many_waiters(member):
    before = member.node.environment.applied.index
    oldest = take(member, "oldest")
    await parked(member, 1)
    others = [take(member) for _ in range(999)]
    await parked(member, 1000)
    assert member.node.driver.replica.core.last_index == before, "waiting writes nothing to the log"
    times = member.node.machine.runtime.times["take"]
    executions = times.executions
    await add(member)
    assert await outcome(oldest) == 0
    assert await outcome(take(member, query="")) == (409, "not_yet")
    assert times.executions - executions <= 4
    await add(member, first=1, count=999)
    assert sorted([await outcome(one) for one in others]) == list(range(1, 1000))


async def test_wait_order_keeps_the_position_across_requests(member):
    order = (await take(member, query="wait_seconds=0.2")).json()["wait_order"]
    younger = take(member)
    await parked(member, 1)
    older = take(member, query=f"wait_seconds=100&wait_order={order}")
    await parked(member, 2)
    await add(member, count=2)
    assert [await outcome(older), await outcome(younger)] == [0, 1]


@pytest.mark.slow
async def test_waiter_that_reads_the_time_succeeds_without_any_change(member):
    await member.client.post("/v1/commands/close_for", json={"seconds": 0.6})
    async with asyncio.timeout(20):
        assert (await member.client.post("/v1/commands/enter?wait_seconds=100")).json()["result"] >= 0


@pytest.mark.slow
@pytest.mark.parametrize("query", ["", "wait_seconds=0", "wait_seconds=0.05"])
async def test_not_yet_is_neither_logged_nor_stored_under_the_key(member, query):
    before = member.node.environment.applied.index
    assert await outcome(take(member, query=query, idempotency_key="k")) == (409, "not_yet")
    assert member.node.driver.replica.core.last_index == before
    await add(member, count=2)
    assert [await outcome(take(member, query=query, idempotency_key="k")) for _ in range(2)] == [0, 0]


async def test_last_attempt_ends_an_earlier_attempt_with_the_same_key(member):
    earlier = take(member, idempotency_key="k")
    await parked(member, 1)
    assert await outcome(take(member, query="last_attempt=true", idempotency_key="k")) == (409, "not_yet")
    await add(member)
    assert await outcome(earlier) == (409, "not_yet")
    assert "wait_order" not in earlier.result().json()
    assert await outcome(take(member, query="")) == 0


async def test_token_needs_the_permission_and_is_checked_again_after_the_wait(member):
    admin = (await member.peer.post("/admin/access", json={"enabled": True})).json()["token"]
    tokens = {}
    for name, calls in (("revoked", ["take"]), ("valid", ["take"]), ("adder", ["add"])):
        made = await member.peer.post("/admin/tokens", json={"name": name, "call": calls})
        tokens[name] = f"Bearer {made.json()['token']}"
    assert await outcome(take(member, authorization=tokens["adder"])) == (403, "forbidden")
    revoked = take(member, authorization=tokens["revoked"])
    await parked(member, 1)
    valid = take(member, authorization=tokens["valid"])
    await parked(member, 2)
    assert (await member.client.delete("/v1/tokens/revoked", headers={"authorization": f"Bearer {admin}"})).is_success
    await add(member, {"authorization": tokens["adder"]})
    assert [await outcome(revoked), await outcome(valid)] == [(401, "unauthenticated"), 0]


async def test_number_of_waiters_on_a_member_is_limited(member, monkeypatch):
    monkeypatch.setattr(tickets, "MAX_WAITING", 2)
    waiters = [take(member), take(member)]
    await parked(member, 2)
    assert await outcome(take(member)) == (429, "overloaded")
    await add(member, count=3)
    assert sorted([await outcome(one) for one in waiters]) == [0, 1]
    assert await outcome(take(member)) == 2


async def test_drain_ends_the_wait_but_serves_commands_that_can_proceed(member):
    waiter = take(member)
    await parked(member, 1)
    member.node.drain.start_permanently()
    assert await outcome(waiter) == await outcome(take(member)) == (503, "stopping")
    await add(member, count=1)
    assert await outcome(take(member)) == 0


async def test_shutdown_ends_the_wait_with_a_known_outcome(member):
    waiter = take(member)
    await parked(member, 1)
    await member.node.stop()
    assert await outcome(waiter) == (503, "stopping")
    assert waiter.result().json()["outcome"] == "not_applied"


async def test_invalid_options_are_rejected_without_running_the_command(member):
    await add(member)
    seconds = [f"wait_seconds={value}" for value in ("nan", "-1", "120.1", "inf", "", "x", "1&wait_seconds=1")]
    others = ["wait_order=-1", f"wait_order={10**19}", "last_attempt=1", "last_attempt=true&wait_seconds=1", "wait=1"]
    for query in seconds + others:
        assert await outcome(take(member, query=query)) == (400, "invalid_argument"), query
    assert await outcome(take(member, query="wait_seconds=120")) == 0


async def test_openapi_describes_waiting(member):
    operation = (await member.client.get("/openapi.json")).json()["paths"]["/v1/commands/take"]["post"]
    assert {"wait_seconds", "wait_order", "last_attempt"} < {one["name"] for one in operation["parameters"]}


async def test_waiter_continues_after_its_token_has_gained_a_permission(member):
    admin = (await member.peer.post("/admin/access", json={"enabled": True})).json()["token"]
    token = {"name": "worker", "sha256": hashlib.sha256(b"worker.secret").hexdigest(), "replace": True}
    (await member.peer.post("/admin/tokens", json=token | {"call": ["take"]})).raise_for_status()
    waiter = take(member, authorization="Bearer worker.secret")
    await parked(member, 1)
    (await member.peer.post("/admin/tokens", json=token | {"call": ["take", "add"]})).raise_for_status()
    await add(member, {"authorization": f"Bearer {admin}"})
    assert await outcome(waiter) == 0
