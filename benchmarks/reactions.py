"""Measures how soon the Python client and an embedded member react to a change, on the leader and on a follower.

    python -m benchmarks.reactions [--write]

The main comparison has the same reactions through etcd's API. A missed target is not a failure.
"""

import argparse
import asyncio
import contextlib
import functools
import itertools
import random
import signal
import statistics
import sys
import time
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager

from benchmarks.harness.clusters import Oarlock, compile_sources, running
from benchmarks.harness.rounds import round_order, wait_for_idle_host
from benchmarks.machines.counter import processes
from benchmarks.machines.sample_cluster import roles, sample_cluster
from benchmarks.report import page
from benchmarks.report.table import Report, Row, Target, at_most, milliseconds, paired, table

from oarlock.client import AsyncClient

ROUNDS, REPEATS = 5, 20
ROLES = ("follower", "leader")

Step = Callable[[], Awaitable[float]]
"""Causes one reaction, and returns its duration in seconds."""

Reaction = Callable[[AsyncClient, AsyncClient], AbstractAsyncContextManager[Step]]
"""Prepares a reaction of the second client. The first client is connected to the leader."""


async def pause() -> None:
    """Lets the members become idle. The random part keeps the requests out of step with the heartbeats."""
    await asyncio.sleep(random.uniform(0.02, 0.035))


async def time_until(cause: Callable[[], Awaitable[object]], effect: Awaitable[object]) -> float:
    waiting = asyncio.ensure_future(effect)
    await pause()
    assert not waiting.done(), "the reaction came before its cause"
    started_at, causing = time.perf_counter(), asyncio.ensure_future(cause())
    await waiting
    seconds = time.perf_counter() - started_at
    await causing
    return seconds


@contextlib.asynccontextmanager
async def changes(write: Callable[[str], Awaitable[object]], stream: AsyncGenerator[object]) -> AsyncIterator[Step]:
    values = map(str, itertools.count())
    await write("first")
    async with contextlib.aclosing(stream):
        await anext(stream)
        yield lambda: time_until(lambda: write(next(values)), anext(stream))


def event(writer: AsyncClient, client: AsyncClient) -> AbstractAsyncContextManager[Step]:
    return changes(lambda value: writer.put("key", value), client.watch("key", current=True))


def live_query(writer: AsyncClient, client: AsyncClient) -> AbstractAsyncContextManager[Step]:
    return changes(lambda value: writer.do("put", key="row", value=value), client.watch_query("get", key="row"))


def waiting_command(writer: AsyncClient, client: AsyncClient) -> AbstractAsyncContextManager[Step]:
    worker = client.waiting(30)
    return contextlib.nullcontext(lambda: time_until(lambda: writer.do("submit", job="job"), worker.do("take")))


def lock(_: AsyncClient, client: AsyncClient) -> AbstractAsyncContextManager[Step]:
    async def step() -> float:
        await pause()
        started_at = time.perf_counter()
        async with client.lock("alone"):
            pass
        return time.perf_counter() - started_at

    return contextlib.nullcontext(step)


def handover(holder: AsyncClient, client: AsyncClient) -> AbstractAsyncContextManager[Step]:
    async def step() -> float:
        async with contextlib.AsyncExitStack() as acquired, contextlib.AsyncExitStack() as held:
            await held.enter_async_context(holder.lock("shared"))
            return await time_until(held.aclose, acquired.enter_async_context(client.lock("shared")))

    return contextlib.nullcontext(step)


async def compare(title: str, median_ms: Callable[[str], Awaitable[float]], target: Target | None = None) -> Row:
    medians: dict[str, list[float]] = {role: [] for role in ROLES}
    for number in range(ROUNDS):
        for role in round_order(ROLES, number):
            await wait_for_idle_host()
            medians[role].append(await median_ms(role))
    return paired(title, medians["follower"], medians["leader"], milliseconds, target, baseline="on the leader")


async def client_ms(reaction: Reaction, leader_url: str, follower_url: str, role: str) -> float:
    url = leader_url if role == "leader" else follower_url
    async with AsyncClient(leader_url) as writer, AsyncClient(url) as client, reaction(writer, client) as step:
        await step()  # This opens the connections.
        return 1000 * statistics.median([await step() for _ in range(REPEATS)])


async def measure() -> Report:
    report = Report()
    async with running(Oarlock) as system:
        leader = await system.leader()
        urls = [system.url(name) for name in sorted(system.names, key=lambda name: name != leader)][:2]
        for title, reaction, target in (
            ("Put on the leader, until its event", event, None),
            ("Lock and unlock", lock, at_most(1.5)),
            ("Handover of a lock that was held on the leader", handover, None),
        ):
            report.rows.append(await compare(title, functools.partial(client_ms, reaction, *urls), target))
    async with sample_cluster("Rows") as members:
        first, (second, _) = await roles(members)
        for title, reaction in (
            ("Command on the leader, until the new result of a live query", live_query),
            ("Command on the leader, until a waiting command returns", waiting_command),
        ):
            measure_role = functools.partial(client_ms, reaction, first.client_url, second.client_url)
            report.rows.append(await compare(title, measure_role))
    async with processes("embedded_counter", "leader") as near, processes("embedded_counter", "follower") as far:

        async def embedded_ms(role: str) -> float:
            return (await (near if role == "leader" else far)(1)).p50_ms

        report.rows.append(await compare("Command of an embedded member, until its `Committed` event", embedded_ms))
    return report


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--write", action="store_true", help="replace the table of results in benchmarks/README.md")
    arguments = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    compile_sources()
    report = asyncio.run(measure())
    print(table([report], targets=True))
    if arguments.write:
        page.replace_table("reactions", f"{page.caption()}\n\n{table([report])}")


if __name__ == "__main__":
    main()
