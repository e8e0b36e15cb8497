"""Fills a store with keys and warms up an Oarlock cluster before a measurement."""

import asyncio

from benchmarks.harness import load_generators
from benchmarks.harness.clusters import System
from benchmarks.harness.probes import client
from benchmarks.harness.request_formats import Case, OarlockDialect, key

AT_ONCE = 128  # puts per transaction
FILLERS = 8
WARM = Case("warm", 16)


async def warm(system: System) -> str:
    """Writes the default keys, runs a short load and returns the leader's URL."""
    await fill(system, WARM.keys)
    url = system.url(await system.leader())
    await load_generators.http(url, OarlockDialect().script(WARM), WARM, 1)
    return url


async def fill(system: System, keys: int) -> None:
    """Writes each key once, with many puts in each transaction."""
    url = system.url(await system.leader())

    async with client(60) as http:

        async def fill_share(first: int) -> None:
            for at in range(first, keys, AT_ONCE * FILLERS):
                put = OarlockDialect().put_all(key(n) for n in range(at, min(at + AT_ONCE, keys)))
                (await http.request(put.method, f"{url}{put.path}", content=put.body)).raise_for_status()

        await asyncio.gather(*[fill_share(first) for first in range(0, AT_ONCE * FILLERS, AT_ONCE)])
