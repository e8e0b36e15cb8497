"""Measures leases, watches, authentication and TLS under load, on three members on this host.

    python -m benchmarks.coordination [NAME...] [--write]

Each result is printed with its target. The exit status is 1 after an error or a broken guarantee, such as a lease that
expired early, but not if a target for speed or memory is missed.
"""

import argparse
import asyncio
import datetime
import os
import pathlib
import re
import resource
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import httpx
import msgspec
from benchmarks.harness.clusters import DATA, NAMES
from benchmarks.harness.connections import close, connect, watchers
from benchmarks.harness.load_generators import wrk
from benchmarks.harness.probes import own_memory
from benchmarks.harness.request_formats import Case, OarlockDialect
from benchmarks.harness.rounds import MIN_ROUNDS
from benchmarks.report.page import caption, replace_table
from benchmarks.report.table import markdown
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster

from oarlock.cli.dev.ca import DevCa

WATCHERS, LEASES, KEYS = 10_000, 10_000, 100_000
PUTS = Case("put", 64)
PAIRS = 21  # pairs of one-second loads, which are short because the host's speed drifts by more than a token costs
TICK = os.sysconf("SC_CLK_TCK")


@dataclass
class Row:
    load: str
    measurement: str
    found: str
    bound: str
    holds: bool
    is_guarantee: bool = False


def pid_of(member: MemberProcess) -> int:
    assert member.process is not None
    return member.process.pid


def processor_seconds(member: MemberProcess) -> float:
    fields = pathlib.Path(f"/proc/{pid_of(member)}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / TICK


async def puts_per_second(url: str, seconds: int = 4, authorization: str = "") -> float:
    return (await asyncio.to_thread(wrk, url, OarlockDialect().script(PUTS, authorization), 64, seconds)).per_second


async def idle_watchers(running: ProcessCluster) -> AsyncIterator[Row]:
    leader = running.members[await running.leader()]
    await puts_per_second(leader.client_url)
    before, memory = await puts_per_second(leader.client_url), own_memory(pid_of(leader))
    growth, ratios = [], []
    for _ in range(MIN_ROUNDS):
        opened = await watchers([leader.client_url], WATCHERS, "key=idle{}", lambda _: None)
        await asyncio.sleep(5)
        growth.append(own_memory(pid_of(leader)) - memory)
        during = await puts_per_second(leader.client_url)
        assert not any(one.lost for one in opened)
        close(opened)
        await asyncio.sleep(2)
        after = await puts_per_second(leader.client_url)
        ratios.append(during / statistics.mean((before, after)))
        before = after
    grown, ratio = growth[0], statistics.median(ratios)  # The later rounds reuse the memory of the first.
    load = f"{WATCHERS:,} idle watchers on one member"
    yield Row(load, "Additional memory on that member", f"{grown / 1e6:.0f} MB", "200 MB", grown < 200e6)
    yield Row(load, "Put throughput, relative to no watchers", f"{ratio:.2f}x", "0.80x", ratio >= 0.8)


async def one_write(running: ProcessCluster) -> AsyncIterator[Row]:
    urls = [member.client_url for member in running.members.values()]
    received, all_received = 0, asyncio.Event()

    def count_events(data: bytes) -> None:
        nonlocal received
        received += data.count(b'"events"')
        if received >= 1000:
            all_received.set()

    opened = await watchers(urls, 1000, "key=news", count_events)
    await asyncio.sleep(1)
    taken = []
    async with httpx.AsyncClient(trust_env=False) as http:
        for number in range(20):
            received = 0
            all_received.clear()
            started_at = time.perf_counter()
            await http.put(f"{urls[0]}/v1/kv/news", content=str(number))
            await asyncio.wait_for(all_received.wait(), 10)
            taken.append((time.perf_counter() - started_at) * 1000)
            await asyncio.sleep(0.1)
    close(opened)
    median = statistics.median(taken)
    load = "One write with 1,000 watchers on three members"
    yield Row(load, "Median time until the last watcher receives it", f"{median:.0f} ms", "100 ms", median < 100)


async def leases(running: ProcessCluster) -> AsyncIterator[Row]:
    """Each of 300 connections creates its share of the leases, and renews each lease every 3 seconds."""
    connections, pause = 300, 3 * 300 / LEASES
    refused, finished, opened = [0], asyncio.Event(), []
    urls = [member.client_url for member in running.members.values()]

    async def client(number: int) -> None:
        lease_ids: list[bytes] = []
        connection = await connect(
            urls[number % 3], lambda data: lease_ids.extend(re.findall(rb'"lease":"(\w+)"', data))
        )
        for expected in range(1, LEASES // connections + 1):
            connection.transport.write(_post(b"/v1/leases", b'{"ttl_seconds":10}'))
            while len(lease_ids) < expected:  # noqa: ASYNC110
                await asyncio.sleep(0.005)
        opened.extend(lease_ids)
        connection.on_data, at = _count(refused), number
        while not finished.is_set():
            for name in lease_ids[:]:
                if connection.lost:  # Continue with the next member.
                    at += 1
                    try:
                        connection = await connect(urls[at % 3], _count(refused))
                    except OSError:
                        break
                connection.transport.write(_post(b"/v1/leases/%s/keepalive" % name, b""))
                await asyncio.sleep(pause)

    async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
        keepalive_tasks = [asyncio.create_task(client(number)) for number in range(connections)]
        while len(opened) < LEASES // connections * connections:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        await asyncio.sleep(6)
        leader = running.members[await running.leader()]
        started_at, used = time.perf_counter(), processor_seconds(leader)
        await asyncio.sleep(15)
        share = (processor_seconds(leader) - used) / (time.perf_counter() - started_at)
        assert not sum(refused), "leases expired before any leader was killed"
        for _ in range(3):
            name = await running.leader()
            running.members[name].kill()
            await asyncio.sleep(2)
            running.members[name].start()
            await running.participating(name)
            await asyncio.sleep(3)
        finished.set()
        await asyncio.gather(*keepalive_tasks)
        left, page = 0, "/v1/leases"
        while page:
            response = (await http.get(f"{running.members[await running.leader()].client_url}{page}")).json()
            left, page = left + len(response["leases"]), response.get("next", "")
    load = f"About {LEASES:,} leases, each renewed every 3 s"
    yield Row(load, "CPU usage of the leader", f"{share:.2f} cores", "0.33 cores", share < 1 / 3)
    lost = len(opened) - left + sum(refused)
    yield Row(
        load, "Leases that expired early during three leader changes", f"{lost}", "0", lost == 0, is_guarantee=True
    )


def _post(path: bytes, body: bytes) -> bytes:
    return b"POST %s HTTP/1.1\r\nhost: m\r\ncontent-length: %d\r\n\r\n%s" % (path, len(body), body)


def _count(refused: list[int]) -> Callable[[bytes], None]:
    return lambda data: refused.append(data.count(b" 404 "))


async def fill(url: str, count: int, prefix: str, lease: str = "") -> None:
    async with httpx.AsyncClient(trust_env=False, timeout=60) as http:

        async def fill_share(start: int) -> None:
            for at in range(start, count, 128 * 8):
                puts = [{"put": f"{prefix}{n}", "value": "x"} for n in range(at, min(at + 128, count))]
                for put in puts if lease else ():
                    put["lease"] = lease
                (await http.post(f"{url}/v1/txn", json={"then": puts})).raise_for_status()

        await asyncio.gather(*[fill_share(start) for start in range(0, 128 * 8, 128)])


async def waits(running: ProcessCluster, method: str, finished: asyncio.Event) -> list[float]:
    """Repeats a request on its own connection until `finished` is set, and returns the latency of each request."""
    url, taken = running.members[await running.leader()].client_url, []
    async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
        while not finished.is_set():
            started_at = time.perf_counter()
            (
                await http.request(method, f"{url}/v1/kv/beside", content=b"x" if method == "PUT" else None)
            ).raise_for_status()
            taken.append(time.perf_counter() - started_at)
            await asyncio.sleep(0.02)
    return taken


async def measure_during(running: ProcessCluster, work: Callable[[], Awaitable[Any]]) -> tuple[float, float, int]:
    """Runs `work`, and returns the longest write, the longest read and the number of elections during it."""
    finished = asyncio.Event()
    term = (await running.status(await running.leader()))["term"]
    async with httpx.AsyncClient(trust_env=False) as http:
        await http.put(f"{running.members[await running.leader()].client_url}/v1/kv/beside", content=b"x")
    calls = [asyncio.create_task(waits(running, method, finished)) for method in ("PUT", "GET")]
    await asyncio.sleep(1)
    await work()
    await asyncio.sleep(1)
    finished.set()
    writes, reads = await asyncio.gather(*calls)
    return max(writes), max(reads), (await running.status(await running.leader()))["term"] - term


async def revoke(running: ProcessCluster) -> AsyncIterator[Row]:
    url = running.members[await running.leader()].client_url
    async with httpx.AsyncClient(trust_env=False, timeout=60) as http:
        lease = (await http.post(f"{url}/v1/leases", json={"ttl_seconds": 3600})).json()["lease"]
        await fill(url, KEYS, "leased", lease)
        write, read, elections = await measure_during(running, lambda: http.delete(f"{url}/v1/leases/{lease}"))
        left = (await http.get(f"{url}/v1/kv?prefix=leased&count_only=true")).json()["count"]
    assert left == 0
    load = f"Revoking a lease with {KEYS:,} keys"
    yield Row(load, "Longest concurrent write", f"{write:.2f} s", "2 s", write < 2)
    yield Row(load, "Longest concurrent read", f"{read:.2f} s", "2 s", read < 2)
    yield Row(load, "Leader elections", f"{elections}", "0", not elections, is_guarantee=True)


async def counting(running: ProcessCluster) -> AsyncIterator[Row]:
    url = running.members[await running.leader()].client_url
    await fill(url, 2 * KEYS, "many")
    async with httpx.AsyncClient(trust_env=False, timeout=60) as http:

        async def count() -> None:
            response = await http.get(f"{url}/v1/kv?prefix=many&count_only=true")
            assert response.json()["count"] == 2 * KEYS

        write, _, _ = await measure_during(running, lambda: asyncio.gather(*[count() for _ in range(20)]))
    load = f"20 concurrent `count_only` requests over {2 * KEYS:,} keys"
    yield Row(load, "Longest concurrent write", f"{write * 1000:.0f} ms", "100 ms", write < 0.1)


async def stalled(running: ProcessCluster) -> AsyncIterator[Row]:
    leader = running.members[await running.leader()]
    ends: dict[int, bytes] = {}
    opened = await watchers([leader.client_url], 1000, "prefix=", lambda _: None)
    for number, one in enumerate(opened):
        one.on_data = lambda data, number=number: ends.__setitem__(number, (ends.get(number, b"") + data)[-4000:])
    await asyncio.sleep(2)
    memory = own_memory(pid_of(leader))
    for one in opened:
        one.transport.pause_reading()
    async with httpx.AsyncClient(trust_env=False, timeout=30) as http:
        for number in range(280):
            (await http.put(f"{leader.client_url}/v1/kv/news{number}", content=b"x" * 16_000)).raise_for_status()
            await asyncio.sleep(0.05)
    grown = own_memory(pid_of(leader)) - memory
    for one in opened:
        one.transport.resume_reading()
    end = time.monotonic() + 30
    while time.monotonic() < end and not all(one.lost for one in opened):  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    resumable = 0
    for last in ends.values():
        line = next((line for line in reversed(last.splitlines()) if line.startswith(b"{")), b"{}")
        event = msgspec.json.decode(line)
        resumable += event.get("code") == "too_slow" and event["from"] > 0
    close(opened)
    load = "1,000 watchers that stop reading"
    yield Row(load, "Additional memory on their member", f"{grown / 1e6:.0f} MB", "200 MB", grown < 200e6)
    measurement = "Watchers that receive a revision to resume from"
    yield Row(load, measurement, f"{resumable:,}", "1,000", resumable == 1000, is_guarantee=True)


async def tokens(running: ProcessCluster) -> AsyncIterator[Row]:
    """Alternates between disabled and enabled authentication on the same cluster."""
    leader = running.members[await running.leader()]
    await puts_per_second(leader.client_url)
    ratios = []
    for _ in range(PAIRS):
        without = await puts_per_second(leader.client_url, 1)
        response = await running.http.post(f"{leader.peer_url}/admin/access", json={"enabled": True})
        ratios.append(await puts_per_second(leader.client_url, 1, f"Bearer {response.json()['token']}") / without)
        await running.http.post(f"{leader.peer_url}/admin/access", json={"enabled": False})
    ratio = statistics.median(ratios)
    load = "Puts with a token, 64 connections"
    yield Row(load, "Throughput, relative to no authentication", f"{ratio:.2f}x", "0.95x", ratio >= 0.95)


async def tls(running: ProcessCluster) -> AsyncIterator[Row]:
    """Alternates between a cluster with TLS on every port and a cluster without TLS."""
    plain = running.members[await running.leader()]
    await puts_per_second(plain.client_url)
    with tempfile.TemporaryDirectory(dir=DATA) as root:
        files = DevCa(pathlib.Path(root), datetime.datetime.now(datetime.UTC)).issue("all", ["127.0.0.1"])
        options = ["--tls-cert", str(files.certificate), "--tls-key", str(files.key), "--tls-ca", str(files.authority)]
        async with cluster(pathlib.Path(root), *NAMES[:3], options=options, ca_file=files.authority) as other:
            url = other.members[await other.leader()].client_url
            await puts_per_second(url)
            # With one-second loads, the TLS handshakes would dominate the result.
            ratios = [await puts_per_second(url) / await puts_per_second(plain.client_url) for _ in range(7)]
    ratio = statistics.median(ratios)
    load = "Puts over TLS, 64 connections"
    yield Row(load, "Throughput, relative to plaintext", f"{ratio:.2f}x", "0.75x", ratio >= 0.75)


LOADS = {
    "idle": idle_watchers,
    "write": one_write,
    "leases": leases,
    "revoke": revoke,
    "counting": counting,
    "stalled": stalled,
    "tokens": tokens,
    "tls": tls,
}


@asynccontextmanager
async def members() -> AsyncIterator[ProcessCluster]:
    DATA.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DATA) as root:
        async with cluster(pathlib.Path(root), *NAMES[:3], options=("--max-connections", "12000")) as running:
            while (await running.status(await running.leader()))["cluster_version"] < 2:  # noqa: ASYNC110
                await asyncio.sleep(0.1)
            yield running


async def measure(names: Iterable[str]) -> list[Row]:
    rows: list[Row] = []
    for name in names:
        async with members() as running:
            async for row in LOADS[name](running):
                rows.append(row)
                target = f"(target: {row.bound}){'' if row.holds else '  MISSED'}"
                print(f"{row.load}. {row.measurement}: {row.found} {target}", flush=True)
    return rows


def table(rows: Iterable[Row]) -> str:
    """Formats the results for the page, without their targets."""
    return markdown(("Workload", "Measurement", "Result"), [(row.load, row.measurement, row.found) for row in rows])


def exit_status(rows: Iterable[Row]) -> int:
    return 1 if any(row.is_guarantee and not row.holds for row in rows) else 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "names", nargs="*", choices=[[], *LOADS], metavar="NAME", help=f"run only these workloads: {', '.join(LOADS)}"
    )
    parser.add_argument("--write", action="store_true", help="replace the table of results in benchmarks/README.md")
    arguments = parser.parse_args()
    if arguments.write and arguments.names:
        parser.error("--write replaces the whole table, so it cannot be combined with NAME")
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    rows = asyncio.run(measure(arguments.names or LOADS))
    if arguments.write:
        replace_table("loads", f"{caption()}\n\n{table(rows)}")
    return exit_status(rows)


if __name__ == "__main__":
    raise SystemExit(main())
