"""Writes at full speed for ten minutes, which is twice the lifetime of an idempotency record."""

import asyncio
import contextlib
import itertools
import json
import time

import pytest
from tests.chaos.limits.limited_cluster import limited_members

from oarlock.client import AsyncClient, uuid7

SECONDS = 600
RETRY_SECONDS = 240  # the longest time for which the Python client retries a write
KEYS, VALUE = 100_000, b"v" * 100


async def put_one(client, numbers):
    await client.put(f"k/{next(numbers) % KEYS}", VALUE)


async def put_many(client, numbers):
    await client.put_many({f"k/{number % KEYS}": VALUE for number in itertools.islice(numbers, 5000)})


async def increment_and_retry_late(cluster, delay_seconds):
    await asyncio.sleep(delay_seconds)
    request = "POST /v1/increment", {"key": f"counter/{delay_seconds}"}, f"Idempotency-Key: {uuid7()}"
    first = await (await cluster.connect()).request(*request)
    await asyncio.sleep(RETRY_SECONDS)
    retry = await (await cluster.connect()).request(*request)
    assert [json.loads(response.body).get("value") for response in (first, retry)] == [1, 1]


@pytest.mark.long
@pytest.mark.timeout(SECONDS + 300)
@pytest.mark.parametrize(
    ("write", "clients", "tasks_each"),
    [(put_one, 1, 1000), (put_many, 1, 4), (put_one, 200, 1)],
    ids=["merged calls", "bulk calls", "separate clients"],
)
async def test_ten_minutes_at_full_speed_reject_no_write(write, clients, tasks_each):
    async with limited_members() as cluster, contextlib.AsyncExitStack() as stack:
        urls = [member.client_url for member in cluster.members.values()]
        numbers, until = itertools.count(), time.monotonic() + SECONDS

        async def repeat(client):
            while time.monotonic() < until:
                await write(client, numbers)

        async with asyncio.TaskGroup() as tasks:
            for _ in range(clients):
                client = await stack.enter_async_context(AsyncClient(urls))
                for _ in range(tasks_each):
                    tasks.create_task(repeat(client))
            for delay_seconds in range(0, SECONDS - RETRY_SECONDS, 60):
                tasks.create_task(increment_and_retry_late(cluster, delay_seconds))
        writes, records = next(numbers), await cluster.metric("oarlock_idempotency_records")
        peak_mib = max(cluster.peak_bytes.values()) >> 20
        print(f"{writes // SECONDS:,} writes per second, {records:,.0f} idempotency records, {peak_mib} MiB")
        assert (await client.get("counter/0")).value == b"1"
        assert (await cluster.status(cluster.member.name))["revision"] == writes + (SECONDS - RETRY_SECONDS) // 60
        await cluster.check_term()
