"""Measures how much live queries slow down commands that change other rows of the same table.

The queries are distinct, so they cannot share an evaluation. All of them are open on the leader.
"""

import asyncio
import contextlib
import itertools
import json
from collections.abc import AsyncIterator
from urllib.parse import urlsplit

from benchmarks.harness.load_generators import Figure, LoadFailed, rates
from benchmarks.harness.rounds import run_rounds, wait_for_idle_host
from benchmarks.harness.scale import Scale
from benchmarks.machines.sample_cluster import fill, roles, sample_cluster, wrk_load
from benchmarks.report.table import Report, at_least, format_rate, paired

QUERIES = 1000
PREFIX = "watched"
TARGET = at_least(0.9)


async def measure(scale: Scale) -> Report:
    async with sample_cluster("Rows") as members:
        leader, _ = await roles(members)
        url, commands, values = urlsplit(leader.client_url), wrk_load(leader), map(str, itertools.count())

        async def change_rows() -> str:
            await fill(leader, QUERIES, prefix=PREFIX, value=(value := next(values)))
            return value

        async def with_queries(seconds: int) -> Figure:
            value, streams = await change_rows(), []
            with contextlib.ExitStack() as stack:
                for number in range(QUERIES):
                    reader, writer = await asyncio.open_connection(url.hostname, url.port)
                    stack.callback(writer.close)
                    target = f"/v1/queries/get?key={PREFIX}{number}"
                    writer.write(f"GET {target} HTTP/1.1\r\nhost: m\r\naccept: application/x-ndjson\r\n\r\n".encode())
                    streams.append(results(reader))
                await expect(streams, value)
                await wait_for_idle_host()
                figure = await commands(seconds)
                await expect(streams, await change_rows())  # Every stream must still be open and deliver results.
            return figure

        await commands(1)
        name = f"Commands, 64 connections, with {QUERIES:,} live queries on other rows"
        figures = await run_rounds(name, {"with": with_queries, "without": commands}, scale)
    ours, theirs = rates(figures["with"]), rates(figures["without"])
    return Report([paired(name, ours, theirs, format_rate, TARGET, baseline="no live queries")])


async def expect(streams: list[AsyncIterator[object]], value: str) -> None:
    """Raises LoadFailed unless the next result of every stream is `value`."""
    try:
        async with asyncio.timeout(30):
            for stream in streams:
                if (result := await anext(stream)) != value:
                    raise LoadFailed(f"a live query returned {result!r} instead of {value!r}")
    except TimeoutError:
        raise LoadFailed(f"a live query did not return {value!r} within 30 s") from None


async def results(reader: asyncio.StreamReader) -> AsyncIterator[object]:
    """Yields the results in a response. Raises LoadFailed if it is not a stream of results, or when it ends."""
    headers = (await reader.readuntil(b"\r\n\r\n")).lower()
    if headers.split()[1] != b"200" or b"application/x-ndjson" not in headers or b"content-length:" in headers:
        raise LoadFailed(f"the response to a live query is not an NDJSON stream:\n{headers.decode()}")
    is_chunked, rest = b"transfer-encoding: chunked" in headers, b""
    while data := await (_chunk(reader) if is_chunked else reader.readline()):
        *lines, rest = (rest + data).split(b"\n")
        for line in filter(bytes.strip, lines):
            message = json.loads(line)
            if "code" in message or "revision" not in message:
                raise LoadFailed(f"a live query returned {line.decode()} instead of a result")
            if "result" in message:  # A line with only a revision reports progress.
                yield message["result"]
    raise LoadFailed("the member closed a live query")


async def _chunk(reader: asyncio.StreamReader) -> bytes:
    """Returns the next chunk of a response, or nothing at its end."""
    size = int(await reader.readline() or b"0", 16)
    return (await reader.readexactly(size + 2))[:-2] if size else b""
