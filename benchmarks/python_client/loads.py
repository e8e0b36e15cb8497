"""Runs one load with one client, in a process of its own. It imports only that client, and no other benchmark code.

    python loads.py JOB

JOB is a `Job` as JSON. The program prints an empty line when the measurement begins, and its result as JSON.
"""

import asyncio
import itertools
import json
import os
import pathlib
import sys
import time
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

KEYS, LISTED, WATCHED = 1_000, 50_000, 20_000
CALLS_PER_SECOND = 2_000  # in the paced load
WARM_SECONDS = 0.3


class Job(NamedTuple):
    is_oarlock: bool  # False for etcd's clients
    call: str  # get, put, list, watch or transaction
    style: str  # tasks, threads or paced
    concurrency: int
    value_bytes: int
    seconds: float
    port: int
    since: int  # the revision before the watched changes
    tls: tuple[str, str, str] | None  # the CA, the certificate and the key
    user: str | None
    password: str | None


class Meter:
    def __init__(self) -> None:
        print(flush=True)
        self._cpu_seconds, self._started_at = time.process_time(), time.perf_counter()

    def finish(self, calls: int) -> None:
        """Ends the process, because closing a client is not measured, and gRPC can take seconds for it."""
        seconds, cpu_seconds = time.perf_counter() - self._started_at, time.process_time() - self._cpu_seconds
        print(json.dumps([calls, seconds, cpu_seconds]), flush=True)
        os._exit(0)


def oarlock_client(job: Job, name: str) -> Any:
    import oarlock.client

    ca, certificate, key = job.tls or (None, None, None)
    url = f"{'https' if job.tls else 'http'}://127.0.0.1:{job.port}"
    files = {"ca_file": ca, "cert_file": certificate, "key_file": key}
    return getattr(oarlock.client, name)(url, token=job.password, timeout=60, **files)


def aetcd_client(job: Job) -> Any:
    import aetcd
    import grpc

    if job.tls:  # aetcd has no option for TLS.
        ca, certificate, key = (pathlib.Path(file).read_bytes() for file in job.tls)
        credentials = grpc.ssl_channel_credentials(ca, key, certificate)
        aetcd.rpc.insecure_channel = lambda target, options: grpc.aio.secure_channel(target, credentials, options)
    options = {"grpc.max_receive_message_length": -1}
    return aetcd.Client("127.0.0.1", job.port, job.user, job.password, options=options)


def pyetcd_client(job: Job) -> Any:
    import pyetcd

    ca, certificate, key = job.tls or (None, None, None)
    options = [("grpc.max_receive_message_length", -1)]
    return pyetcd.client("127.0.0.1", job.port, ca, key, certificate, None, job.user, job.password, options)


async def repeat_in_tasks(call: Callable[[int], Awaitable[None]], tasks: int, seconds: float) -> int:
    numbers, until = itertools.count(), time.perf_counter() + seconds

    async def repeat() -> None:
        while time.perf_counter() < until:
            await call(next(numbers) % KEYS)

    await asyncio.gather(*(repeat() for _ in range(tasks)))
    return next(numbers)


async def start_on_schedule(call: Callable[[int], Awaitable[None]], seconds: float) -> int:
    """Starts each call at its time, whether or not the earlier calls have ended, as a web service's requests do."""
    started_at, calls, tasks = time.perf_counter(), int(CALLS_PER_SECOND * seconds), []
    for number in range(calls):
        if (delay := started_at + number / CALLS_PER_SECOND - time.perf_counter()) > 0:
            await asyncio.sleep(delay)
        tasks.append(asyncio.ensure_future(call(number % KEYS)))
    await asyncio.gather(*tasks)
    return calls


async def contend(client: Any, tasks: int) -> int:
    """Increments one key in concurrent transactions, and returns how often their function ran."""
    runs = 0

    async def increment(transaction: Any) -> None:
        nonlocal runs
        runs += 1
        transaction["counter"] = int(await transaction.get("counter")) + 1

    await client.put("counter", "0")
    await asyncio.gather(*(client.transaction(increment)() for _ in range(tasks)))
    assert int((await client.get("counter")).value) == tasks
    return runs


async def run_async(job: Job) -> None:
    client = oarlock_client(job, "AsyncClient") if job.is_oarlock else aetcd_client(job)
    key: Callable[[str], object] = str if job.is_oarlock else str.encode
    value = b"v" * job.value_bytes

    async def get(number: int) -> None:
        assert (await client.get(key(f"k{job.value_bytes}/{number}"))).value == value

    async def put(number: int) -> None:
        await client.put(key(f"k{job.value_bytes}/{number}"), value)

    async with client:
        call = put if job.call == "put" else get
        await repeat_in_tasks(call, min(job.concurrency, 64), WARM_SECONDS)
        meter, calls = Meter(), 0
        if job.call == "list":
            for _ in range(3):
                items = await (client.list("l/") if job.is_oarlock else client.get_prefix(b"l/"))
                calls += sum(item.value == value for item in items)
            assert calls == 3 * LISTED
        elif job.call == "watch":
            if job.is_oarlock:
                events = client.watch(prefix="w/", since=job.since)
            else:
                events = await client.watch_prefix(b"w/", start_revision=job.since + 1)
            async for _ in events:
                if (calls := calls + 1) == WATCHED:
                    break
        elif job.call == "transaction":
            calls = await contend(client, job.concurrency)
        elif job.style == "paced":
            calls = await start_on_schedule(call, job.seconds)
        else:
            calls = await repeat_in_tasks(call, job.concurrency, job.seconds)
        meter.finish(calls)


def repeat_in_threads(call: Callable[[int], None], threads: int, seconds: float) -> int:
    numbers, until = itertools.count(), time.perf_counter() + seconds

    def repeat(_: int) -> None:
        while time.perf_counter() < until:
            call(next(numbers) % KEYS)

    with ThreadPoolExecutor(threads) as pool:
        list(pool.map(repeat, range(threads)))
    return next(numbers)


def run_sync(job: Job) -> None:
    client = oarlock_client(job, "Client") if job.is_oarlock else pyetcd_client(job)
    value = b"v" * job.value_bytes

    def get(number: int) -> None:
        found = client.get(f"k{job.value_bytes}/{number}")
        assert (found.value if job.is_oarlock else found[0]) == value

    def put(number: int) -> None:
        client.put(f"k{job.value_bytes}/{number}", value)

    def listed_values() -> Iterable[bytes]:
        if job.is_oarlock:
            return (item.value for item in client.list("l/"))
        return (found for found, _ in client.get_prefix("l/"))

    call = put if job.call == "put" else get
    repeat_in_threads(call, job.concurrency, WARM_SECONDS)
    meter = Meter()
    if job.call == "list":
        calls = sum(found == value for _ in range(3) for found in listed_values())
        assert calls == 3 * LISTED
    elif job.call == "watch":
        if job.is_oarlock:
            events = client.watch(prefix="w/", since=job.since)
        else:
            events = client.watch_prefix("w/", start_revision=job.since + 1)[0]
        calls = sum(1 for _ in itertools.islice(events, WATCHED))
    else:
        calls = repeat_in_threads(call, job.concurrency, job.seconds)
    meter.finish(calls)


if __name__ == "__main__":
    given = Job(*json.loads(sys.argv[1]))
    run_sync(given) if given.style == "threads" else asyncio.run(run_async(given))
