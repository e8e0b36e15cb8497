"""Reaches the limits of a custom state machine. The quiet client runs a command, a query and a live query."""

import asyncio
import json
import time
from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import AbstractAsyncContextManager, suppress
from typing import Any

import pytest
from tests.chaos.limits.clients import Http, disconnect, error_of, statuses
from tests.chaos.limits.limited_cluster import MIB, LimitedCluster, limited_cluster
from tests.chaos.limits.quiet_client import Failed, Session, checked
from tests.support.process_cluster import MemberProcess
from tests.support.raw_http import Response
from tests.support.waiting import async_wait_until

from oarlock import Machine, command

LIVE = "Accept: application/x-ndjson"
LIVE_QUERIES, WAITING = "oarlock_live_queries", "oarlock_machine_waiting_commands"
ENTER = "POST /v1/commands/enter?wait_seconds={}".format
YEAR_SECONDS = 365 * 86_400


def use_machine(session: Session, number: int) -> None:
    """A failed command does not end the round, because queries must work while commands are blocked."""
    http, path = session.http, "/v1/queries/counted"
    with suppress(Failed), session.call("command"):
        checked(http.post("/v1/commands/count"))
    with session.call("query"):
        counted = checked(http.get(path)).json()["result"]
    with session.call("live query"), http.stream("GET", path, headers={"Accept": "application/x-ndjson"}) as stream:
        assert json.loads(next(checked(stream).iter_lines()))["result"] >= counted


def gates(
    *options: str, name: str = "Gates", memory_mib: int = 256, shared_errors: Collection[str] = ()
) -> AbstractAsyncContextManager[LimitedCluster]:
    """Each live query and each waiting command needs its own connection."""
    return limited_cluster(
        *("--machine", f"tests.chaos.limits.machine:{name}", "--max-connections", "10300", *options),
        memory_bytes=memory_mib * MIB,
        shared_errors=shared_errors,
        quiet_round=f"{__name__}:use_machine",
    )


def failed_calls(cluster: LimitedCluster) -> set[tuple[str, str]]:
    """Returns the name and the member of each call of the quiet client that failed outside an election."""
    return {
        (call.name, call.url)
        for call in cluster.quiet_calls()
        if call.error
        and not any(
            call.started_at < end and start < call.started_at + call.seconds for start, end in cluster.elections
        )
    }


async def run(http: Http, command: str, *headers: str, **arguments: object) -> Response:
    return await http.request(f"POST /v1/commands/{command}", arguments, *headers)


async def ask(http: Http, query: str, **arguments: object) -> Any:
    return json.loads((await http.request(f"POST /v1/queries/{query}", arguments)).body)["result"]


async def start_requests(
    cluster: LimitedCluster,
    member: MemberProcess,
    request: str,
    bodies: Iterable[object],
    *headers: str,
    source: str = "",
) -> list[Http]:
    connections = []
    for body in bodies:
        connections.append(await cluster.connect(source, member))
        connections[-1].send(request, body, *headers)
    return connections


async def read_until(connections: Iterable[Http], text: bytes) -> None:
    async with asyncio.timeout(60):
        for connection in connections:
            await connection.reader.readuntil(text)


async def until_count(cluster: LimitedCluster, member: MemberProcess, metric: str, count: int) -> None:
    async def is_reached() -> bool:
        return await cluster.metric(metric, member) == count

    await async_wait_until(is_reached, f"{metric} did not become {count}.", seconds=60, interval=0.1)


async def fill_with_live_queries(
    cluster: LimitedCluster, member: MemberProcess, *, distinct: bool, reads: int = 0
) -> tuple[list[Http], Response]:
    """Starts live queries until the member rejects a whole group of them. Returns the streams and a rejection."""
    streams: list[Http] = []
    while True:
        bodies = ({"gate": (len(streams) + number) * distinct, "reads": reads} for number in range(100))
        group = await start_requests(cluster, member, "POST /v1/queries/state", bodies, LIVE)
        responses = {}
        for connection in group:
            with suppress(ConnectionError):  # A request that arrives after its connection's rejection causes a reset.
                responses[connection] = await connection.receive()
        accepted = [connection for connection, response in responses.items() if response.status == 200]
        disconnect(set(group).difference(accepted))
        if not accepted:
            await read_until(streams, b'"closed"')
            return streams, next(iter(responses.values()))
        streams += accepted


@pytest.mark.limit(
    "Encoded key of a row or a timer",
    "Index key, with the index's name and the row's key",
    "Nesting of a value",
    "Result of a command with an idempotency key",
    "Delay of a timer",
    "Period of a periodic command",
)
async def test_sizes_of_keys_and_results_and_the_times_of_timers() -> None:
    """The numbers that are subtracted are the sizes of names and of the encoding. No test can await the timer."""
    with pytest.raises(TypeError, match=r"at least 0\.01 seconds"):

        class TooFrequent(Machine):
            @command(every=0.009)
            def tick(self) -> None:
                pass

    async def reach_limits(http: Http, excess: int, key: str) -> list[Response]:
        return [
            await run(http, "put", key="k" * (1800 - 8 + excess), name=""),
            await run(http, "start_named_timer", key="k" * (1800 - 13 + excess)),
            await run(http, "put", key="k" * 1000, name="n" * (970 - 19 + excess)),
            await run(http, "produce", f"Idempotency-Key: {key}", size=65_536 - 3 + excess),
            await run(http, f"count?wait_seconds={120 + excess}"),
            await run(http, "nest", levels=100 + excess),
            await run(http, "start_timers", count=1, seconds=1000 * YEAR_SECONDS + excess),
        ]

    async with gates(name="TickingGates") as cluster, cluster.phase("keys, results and timers"):
        http = await cluster.connect()
        assert [response.status for response in await reach_limits(http, 0, "fits")] == [200] * 7
        rejected = await reach_limits(http, 1, "exceeds")
        errors = [*[(409, "key_too_long")] * 3, (409, "result_too_large"), (400, "invalid_argument")]
        assert list(map(error_of, rejected)) == [*errors, *[(500, "machine_error")] * 2]
        limits = ("1794 bytes", "1787 bytes", "1955 bytes", "64 KiB", "0 to 120", "100 levels", "1,000 years")
        for response, limit in zip(rejected, limits, strict=True):
            assert limit in response.problem["detail"]
        cluster.expected_complaints = logged = cluster.complaints()
        assert [("command_failed" in line) for line in logged] == [True, True]

        await cluster.kill_leader()
        http = await cluster.connect()
        assert [response.status for response in await reach_limits(http, 0, "fits")] == [200] * 7
        ticks = await ask(http, "ticked")
        await asyncio.sleep(1)
        assert await ask(http, "ticked") - ticks > 30  # A busy host skips some of the 100 periods.


@pytest.mark.long
@pytest.mark.limit("Stored results of all commands with an idempotency key")
async def test_256_mib_of_stored_results() -> None:
    async def produce(http: Http, number: int) -> Response:
        return await run(http, "produce", f"Idempotency-Key: {number}", size=65_536 - 3)

    async with gates() as cluster, cluster.phase("4,096 stored results of 64 KiB"):
        http = await cluster.connect()
        for number in range(4096):
            assert (await produce(http, number)).status == 200
        await cluster.kill_leader()
        http = await cluster.connect()
        assert error_of(await produce(http, 4096)) == (429, "idempotency_full")
        assert (await produce(http, 0)).status == 200


@pytest.mark.limit("Result of a live query", "Outdated results that slow clients of live queries hold")
async def test_live_queries_with_results_of_8_mib() -> None:
    """A member with 256 MiB allows 18 MiB for the latest results, and as much for the outdated results."""
    request, largest = "GET /v1/queries/text?size={}".format, 8 * MIB - 2

    async def subscribe(size: int) -> Http:
        stream = await cluster.connect(member=follower)
        assert (await stream.request(request(size), b"", LIVE)).status == 200
        return stream

    async def read_result(stream: Http, state: str) -> None:
        """The result starts with the state of the gate."""
        recent = b""
        async with asyncio.timeout(10):
            for text in (b'{"result":"%s' % state.encode(), b'","revision":'):
                while text not in recent:
                    data = await stream.reader.read(MIB)
                    assert data, "The live query was closed."
                    recent = recent[-100:] + data
                recent = recent.partition(text)[2]

    async with gates() as cluster:
        follower, http = cluster.followers[0], await cluster.connect()
        async with cluster.phase("18 MiB of results"):
            rejected = await http.request(request(largest + 1), b"", LIVE)
            assert (error_of(rejected), "8 MiB" in rejected.problem["detail"]) == ((409, "result_too_large"), True)
            readers = []
            for size in (largest, largest - 1, 2 * MIB):
                readers.append(await subscribe(size))
                await read_result(readers[-1], "")
            rejected = await (await cluster.connect(member=follower)).request(request(MIB), b"", LIVE)
            assert (error_of(rejected), "18 MiB" in rejected.problem["detail"]) == ((429, "overloaded"), True)
            await cluster.kill_leader()
        async with cluster.phase("each of 12 versions of two results has a client that does not read"):
            http = await cluster.connect()
            for version in range(12):
                for size in (largest, largest - 1):
                    await subscribe(size)
                assert (await run(http, "set_gates", count=1, state=f"v{version}.")).status == 200
                await asyncio.gather(*(read_result(reader, f"v{version}.") for reader in readers))
            assert await cluster.metric(LIVE_QUERIES, follower) <= len(readers) + 7


@pytest.mark.long
@pytest.mark.limit(
    "Running time of a query (`--query-timeout`, `spec.queryTimeoutSeconds`)",
    "Slow queries that run at the same time on one member",
)
async def test_32_slow_queries() -> None:
    """A query that sleeps cannot be aborted, so it keeps its thread. The quiet client shares the limit of 32."""

    async def start(member: MemberProcess, caller: int, method: int) -> list[Http]:
        bodies, request = ({"seconds": 25 + number} for number in range(4)), f"POST /v1/queries/nap_{method}"
        return await start_requests(cluster, member, request, bodies, source=f"127.0.1.{caller}")

    async def outcomes(groups: list[list[Http]]) -> Counter[str]:
        problems = [(await connection.receive()).problem for group in groups for connection in group]
        assert all(("5 s" if one["code"] == "query_timeout" else "32") in one["detail"] for one in problems)
        return Counter(problem["code"] for problem in problems)

    async with gates(shared_errors=["overloaded"]) as cluster, cluster.phase("32 slow queries"):
        (full, half_full), http = cluster.followers, await cluster.connect()
        http.send("POST /v1/queries/nap_0", {"seconds": 4.5})
        callers = [[await start(full, caller, method) for method in range(5)] for caller in (1, 2)]
        one_method = [await start(half_full, caller, 0) for caller in range(1, 6)]
        await asyncio.sleep(1)
        third_caller, started_at = [await start(full, 3, 0)], time.monotonic()
        assert (await http.receive()).status == 200
        for groups in (*callers, one_method):
            assert await outcomes(groups) == {"query_timeout": 16, "overloaded": 4}
        assert await outcomes(third_caller) == {"overloaded": 4}
        assert time.monotonic() - started_at < 7
        await cluster.kill_leader()
        assert failed_calls(cluster) == {("query", full.client_url)}


@pytest.mark.long
@pytest.mark.limit("Running time of a command (`--command-timeout`, `spec.commandTimeoutSeconds`)")
async def test_a_command_may_run_for_30_seconds() -> None:
    """Commands run one at a time, so the quiet client's commands time out meanwhile. Its queries must all succeed."""
    async with gates(shared_errors=["timeout", "overloaded"]) as cluster:
        http = await cluster.connect()

        async def has_slept() -> bool:
            return bool(await ask(http, "state", gate=-29) == "slept")

        async with cluster.phase("a command takes 29 s"):
            assert error_of(await run(http, "sleep", seconds=29)) == (504, "timeout")
            await async_wait_until(has_slept, seconds=30, interval=0.5)
        async with cluster.phase("a command is aborted after 30 s"):
            started_at = time.monotonic()
            while (response := await run(http, "sleep", seconds=40)).problem["code"] in ("timeout", "overloaded"):
                assert time.monotonic() - started_at < 35
            assert (error_of(response), time.monotonic() - started_at >= 30) == ((500, "command_timeout"), True)
            assert "--command-timeout" in response.problem["detail"]
            assert (await run(http, "count")).status == 200
        async with cluster.phase("the leader is killed during a command"):
            http.send("POST /v1/commands/sleep", {"seconds": 28})
            await cluster.kill_leader()
            assert (await run(await cluster.connect(), "count")).status == 200
        assert {name for name, _ in failed_calls(cluster)} == {"command"}


@pytest.mark.long
@pytest.mark.limit("Live queries on one member")
@pytest.mark.parametrize("distinct", [True, False], ids=["distinct", "identical"])
async def test_10000_live_queries_with_1_gib(distinct: bool) -> None:
    async with gates(memory_mib=1024, shared_errors=["overloaded"]) as cluster:
        follower = cluster.followers[0]
        async with cluster.phase("10,000 live queries start"):
            streams, rejected = await fill_with_live_queries(cluster, follower, distinct=distinct)
            assert len(streams) in (9_999, 10_000)  # The quiet client may have had the last one.
            assert (error_of(rejected), "10,000" in rejected.problem["detail"]) == ((429, "overloaded"), True)
        async with cluster.phase("10,000 results change under a new leader"):
            await cluster.kill_leader()
            http = await cluster.connect()
            await run(http, "set_gates", count=10_100, state="open")
            await read_until(streams, b'"open"')
        async with cluster.phase(f"10,000 live queries {'disconnect' if distinct else 'fail'}"):
            if distinct:
                disconnect(streams)
            else:
                await run(http, "set_gates", count=1, state="broken")
                await read_until(streams, b'"broken"')
            await until_count(cluster, follower, LIVE_QUERIES, 0)
        assert failed_calls(cluster) <= {("live query", follower.client_url)}


@pytest.mark.long
@pytest.mark.limit("Live queries on one member", "Recorded reads of live queries, and of waiting commands")
async def test_live_queries_that_read_many_rows_fill_256_mib() -> None:
    async with gates() as cluster:
        follower = cluster.followers[0]
        async with cluster.phase("live queries start"):
            streams, rejected = await fill_with_live_queries(cluster, follower, distinct=True, reads=250)
            assert len(streams) >= 4000
            assert (rejected.problem["code"], "MiB" in rejected.problem["detail"]) == ("too_many_connections", True)
        async with cluster.phase(f"{len(streams)} results change under a new leader"):
            await cluster.kill_leader()
            await run(await cluster.connect("127.0.0.3"), "set_gates", count=len(streams) + 100, state="open")
            await read_until(streams, b'"open"')


@pytest.mark.long
@pytest.mark.limit("Waiting commands on one member")
async def test_10000_waiting_commands_with_1_gib() -> None:
    async with gates(memory_mib=1024) as cluster:
        follower = cluster.followers[0]
        async with cluster.phase("10,000 commands start to wait on a follower"):
            connections = await start_requests(cluster, follower, ENTER(120), ({"gate": n} for n in range(10_000)))
            await until_count(cluster, follower, WAITING, 10_000)
            rejected = await (await cluster.connect(member=follower)).request(ENTER(120), {"gate": 0})
            assert (error_of(rejected), "10,000" in rejected.problem["detail"]) == ((429, "overloaded"), True)
            await asyncio.sleep(5)  # After the request timeout, no first attempt is in flight.
        async with cluster.phase("10,000 commands are submitted to a new leader"):
            await cluster.kill_leader()
            await asyncio.sleep(5)
            assert await cluster.metric(WAITING, follower) == 10_000
        async with cluster.phase("10,000 commands are woken together"):
            await run(await cluster.connect(), "set_gates", count=10_000, state="open")
            assert await statuses(connections) == {200: 10_000}


@pytest.mark.long
@pytest.mark.limit("Waiting commands on one member", "Recorded reads of live queries, and of waiting commands")
async def test_waiting_commands_that_read_many_rows_fill_256_mib() -> None:
    """Both followers are full, so one of them also records the reads of all waiting commands after the election."""
    async with gates() as cluster:
        connections, followers = [], cluster.followers
        async with cluster.phase("4,000 commands start to wait on each follower"):
            for follower in followers:
                for start in range(0, 4000, 200):
                    bodies = ({"gate": gate, "reads": 50} for gate in range(start, start + 200))
                    connections += await start_requests(cluster, follower, ENTER(120), bodies)
                    await until_count(cluster, follower, WAITING, start + 200)
            await start_requests(cluster, followers[0], ENTER(120), [{"gate": 0}] * 700)
            rejected = (await (await cluster.connect(member=followers[0])).receive()).problem
            assert (rejected["code"], "MiB" in rejected["detail"]) == ("too_many_connections", True)
            await asyncio.sleep(5)  # After the request timeout, no first attempt is in flight.
        async with cluster.phase("8,000 commands are submitted to a new leader"):
            await cluster.kill_leader()
            await asyncio.sleep(5)
            assert min([await cluster.metric(WAITING, follower) for follower in followers]) >= 4000
        async with cluster.phase("8,000 commands are woken together"):
            await run(await cluster.connect("127.0.0.3"), "set_gates", count=4000, state="open")
            assert await statuses(connections) == {200: 8000}


@pytest.mark.long
@pytest.mark.limit("Waiting commands on one member")
@pytest.mark.parametrize("end", ["time out", "disconnect"])
async def test_10000_waiting_commands_that_give_up(end: str) -> None:
    async with gates(memory_mib=1024) as cluster:
        follower, connections, deadline = cluster.followers[0], [], time.monotonic() + 30
        for _ in range(100):
            connections += await start_requests(
                cluster, follower, ENTER(f"{deadline - time.monotonic():.3f}"), [{"gate": 0}] * 100
            )
        await until_count(cluster, follower, WAITING, 10_000)
        await asyncio.sleep(5)  # After the request timeout, no first attempt is in flight.
        await cluster.kill_leader()
        async with cluster.phase(f"10,000 waiting commands {end}"):
            if end == "disconnect":
                disconnect(connections)
            else:
                assert await statuses(connections) == {409: 10_000}
            await until_count(cluster, follower, WAITING, 0)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.limit("Pending and failed timers")
async def test_1000000_timers_that_are_due_together() -> None:
    async with gates() as cluster:
        http, due_at = await cluster.connect(), time.monotonic() + 150
        async with cluster.phase("1,000,000 timers start"):
            for _ in range(200):
                assert (await run(http, "start_timers", count=5000, seconds=due_at - time.monotonic())).status == 200
            await cluster.kill_leader()
            rejected = await run(await cluster.connect(), "start_timers", count=1, seconds=1)
            assert (error_of(rejected), "1,000,000" in rejected.problem["detail"]) == ((409, "too_many_timers"), True)
        await asyncio.sleep(due_at - 1 - time.monotonic())
        async with cluster.phase("the first 50,000 of 1,000,000 due timers fire"):
            await cluster.until("oarlock_machine_timers", 0, 950_000, seconds=120)


@pytest.mark.long
@pytest.mark.timeout(900)
async def test_100000_timers_fail_and_are_retried() -> None:
    async with gates() as cluster:
        http = await cluster.connect()
        async with cluster.phase("100,000 timers fail"):
            for _ in range(50):
                assert (await run(http, "start_failing_timers", count=2000)).status == 200
            await cluster.until("oarlock_machine_failed_timers", 100_000, seconds=400)
        cluster.expected_complaints = logged = cluster.complaints()
        assert 0 < len(logged) < 1000, "the member must log the failures, but limit their rate"
        assert all("the timer is kept as the failed timer" in line for line in logged)
        await cluster.kill_leader()
        http = await cluster.connect()
        assert (await run(http, "repair")).status == 200
        async with cluster.phase("100,000 failed timers are retried"):
            for _ in range(100):
                assert (await http.request("POST /v1/timers/failed/retry?all=true")).status == 200
            await cluster.until("oarlock_machine_timers", 0, seconds=400)
        await cluster.until("oarlock_machine_failed_timers", 0)
