"""Reaches the limits of a custom state machine."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable
from pathlib import Path

import pytest
from tests.chaos.limits.clients import Http, disconnect, error_of, statuses
from tests.chaos.limits.support import MIB, ObservedCluster, observed
from tests.support.raw_http import Response

# Each live query and each waiting command needs its own connection.
OPTIONS = ("--machine", "tests.chaos.limits.machine:Gates", "--max-connections", "10100")
LIVE = "Accept: application/x-ndjson"
WAITING = "oarlock_machine_waiting_commands"


async def run(http: Http, command: str, *headers: str, **arguments: object) -> Response:
    return await http.request(f"POST /v1/commands/{command}", arguments, *headers)


async def start_requests(members: ObservedCluster, request: str, gates: Iterable[int], *headers: str) -> list[Http]:
    connections = []
    for gate in gates:
        connections.append(await members.http())
        connections[-1].send(request, {"gate": gate}, *headers)
    return connections


async def read_until(connections: Iterable[Http], text: bytes) -> None:
    for connection in connections:
        await connection.reader.readuntil(text)


@pytest.mark.long
async def test_sizes_of_keys_and_results(tmp_path: Path) -> None:
    """The numbers that are subtracted are the sizes of names and of the encoding."""
    async with observed(tmp_path, *OPTIONS) as members:
        http = await members.http()
        async with members.phase("keys, results and delays"):
            for excess in (0, 1):
                responses = [
                    await run(http, "put", key="k" * (1800 - 8 + excess), name=""),
                    await run(http, "put", key="k" * 1000, name="n" * (970 - 19 + excess)),
                    await run(http, "produce", f"Idempotency-Key: {excess}", size=65_536 - 3 + excess),
                    await run(http, f"count?wait_seconds={120 + excess}"),
                ]
                errors = [*[(409, "key_too_long")] * 2, (409, "result_too_large"), (400, "invalid_argument")]
                assert list(map(error_of, responses)) == (errors if excess else [(200, None)] * 4)
            assert (await run(http, "start_timers", count=1, seconds=1000 * 365 * 86_400)).status == 200
        async with members.phase("128 MiB of live queries with results of 8 MiB"):
            request, largest = "GET /v1/queries/text?size={}".format, 8 * MIB - 2
            assert error_of(await http.request(request(largest + 1), b"", LIVE)) == (409, "result_too_large")
            for size in range(largest, largest - 16 * 8, -8):
                stream = await members.http()
                assert (await stream.request(request(size), b"", LIVE)).status == 200
                await stream.reader.readexactly(size)
            assert error_of(await http.request(request(1000), b"", LIVE)) == (429, "overloaded")


@pytest.mark.long
@pytest.mark.parametrize("distinct", [True, False], ids=["distinct", "identical"])
async def test_10000_live_queries(tmp_path: Path, distinct: bool) -> None:
    async with observed(tmp_path, *OPTIONS) as members:
        async with members.phase("10,000 live queries start"):
            gates = range(10_000) if distinct else [0] * 10_000
            streams = await start_requests(members, "POST /v1/queries/state", gates, LIVE)
            await read_until(streams, b'"closed"')
            http = await members.http()
            assert error_of(await http.request("GET /v1/queries/state?gate=0", b"", LIVE)) == (429, "overloaded")
        async with members.phase("10,000 results change"):
            await run(http, "set_gates", count=10_000, state="open")
            await read_until(streams, b'"open"')
        async with members.phase(f"10,000 live queries {'disconnect' if distinct else 'fail'}"):
            if distinct:
                disconnect(streams)
            else:
                await run(http, "set_gates", count=1, state="broken")
                await read_until(streams, b'"broken"')
            await members.until("oarlock_live_queries", 0)


@pytest.mark.long
async def test_10000_waiting_commands(tmp_path: Path) -> None:
    enter = "POST /v1/commands/enter?wait_seconds={}".format
    async with observed(tmp_path, *OPTIONS, size=3) as members:
        members.member = members.processes.members["b"]
        async with members.phase("10,000 commands start to wait on a follower"):
            connections = await start_requests(members, enter(120), range(10_000))
            await members.until(WAITING, 10_000)
            http = await members.http()
            assert error_of(await http.request(enter(120), {"gate": 0})) == (429, "overloaded")
            await asyncio.sleep(5)  # After the request timeout, no first attempt is in flight.
        async with members.phase("10,000 commands are submitted to a new leader", available=False):
            members.processes.members["a"].kill()
            await members.processes.leader()
            await asyncio.sleep(5)
            assert await members.metric(WAITING) == 10_000
        async with members.phase("10,000 commands are woken together"):
            await run(http, "set_gates", count=10_000, state="open")
            assert await statuses(connections) == {200: 10_000}


@pytest.mark.long
@pytest.mark.parametrize("end", ["time out", "disconnect"])
async def test_10000_waiting_commands_that_give_up(tmp_path: Path, end: str) -> None:
    async with observed(tmp_path, *OPTIONS) as members:
        connections, deadline = [], time.monotonic() + 15
        for _ in range(100):
            request = f"POST /v1/commands/enter?wait_seconds={deadline - time.monotonic():.3f}"
            connections += await start_requests(members, request, [0] * 100)
        await members.until(WAITING, 10_000)
        async with members.phase(f"10,000 waiting commands {end}"):
            if end == "disconnect":
                disconnect(connections)
            else:
                assert await statuses(connections) == {409: 10_000}
            await members.until(WAITING, 0)


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_1000000_timers_that_are_due_together(tmp_path: Path) -> None:
    async with observed(tmp_path, *OPTIONS) as members:
        http, due_at = await members.http(), time.monotonic() + 120
        async with members.phase("1,000,000 timers start"):
            for _ in range(200):
                assert (await run(http, "start_timers", count=5000, seconds=due_at - time.monotonic())).status == 200
            assert error_of(await run(http, "start_timers", count=1, seconds=1)) == (409, "too_many_timers")
        await asyncio.sleep(due_at - 1 - time.monotonic())
        async with members.phase("the first 50,000 of 1,000,000 due timers fire"):
            await members.until("oarlock_machine_timers", 0, 950_000, seconds=120)


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_100000_timers_fail_and_are_retried(tmp_path: Path) -> None:
    async with observed(tmp_path, *OPTIONS) as members:
        http = await members.http()
        async with members.phase("100,000 timers fail"):
            for _ in range(50):
                assert (await run(http, "start_failing_timers", count=2000)).status == 200
            await members.until("oarlock_machine_failed_timers", 100_000, seconds=400)
        members.expected_complaints = logged = members.processes.complaints()
        assert 0 < len(logged) < 1000, "the member must log the failures, but limit their rate"
        assert all("the timer is kept as the failed timer" in line for line in logged)
        assert (await run(http, "repair")).status == 200
        async with members.phase("100,000 failed timers are retried"):
            for _ in range(100):
                assert (await http.request("POST /v1/timers/failed/retry?all")).status == 200
            await members.until("oarlock_machine_timers", 0, seconds=400)
        await members.until("oarlock_machine_failed_timers", 0)


@pytest.mark.long
async def test_a_command_may_run_for_30_seconds(tmp_path: Path) -> None:
    async with observed(tmp_path, *OPTIONS, "--request-timeout-ms", "60000") as members:
        http, started_at = await members.http(), time.monotonic()
        async with members.phase("a command times out", available=False):
            assert error_of(await run(http, "sleep", seconds=40)) == (500, "command_timeout")
        assert time.monotonic() - started_at >= 30
        assert (await run(http, "count")).status == 200
