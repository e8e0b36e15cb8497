"""Observes a running cluster from outside: when it accepts writes, and how much memory and disk space it uses."""

import asyncio
import os
import pathlib
import time
from contextlib import closing, suppress
from urllib.parse import urlsplit

import httpx
from benchmarks.harness.clusters import System

EVERY_SECONDS = 0.05


def client(timeout: float = 2) -> httpx.AsyncClient:
    return httpx.AsyncClient(trust_env=False, timeout=timeout, limits=httpx.Limits(max_connections=None))


async def accepts(system: System, name: str, every_seconds: float = EVERY_SECONDS) -> float:
    """Returns the monotonic time at which the member first acknowledges a put.

    Each put is sent without waiting for earlier puts, because a member may hold a request for seconds."""
    tries: set[asyncio.Task[float | None]] = set()
    try:
        while True:
            tries.add(asyncio.create_task(_try(system, name)))
            await asyncio.sleep(every_seconds)
            over = {one for one in tries if one.done()}
            if good := [at for one in over if (at := one.result()) is not None]:
                return min(good)
            tries -= over
    finally:
        for one in tries:
            one.cancel()
        await asyncio.gather(*tries, return_exceptions=True)


async def _try(system: System, name: str) -> float | None:
    """Sends one put. It avoids httpx, which would take a third of a core away from the starting members."""
    put, url = system.dialect.put("beside"), urlsplit(system.url(name))
    head = f"{put.method} {put.path} HTTP/1.1\r\nhost: {url.netloc}\r\ncontent-length: {len(put.body)}\r\n\r\n"
    with suppress(OSError):  # TimeoutError is an OSError.
        async with asyncio.timeout(2):
            reader, writer = await asyncio.open_connection(url.hostname, url.port)
            with closing(writer):
                writer.write((head + put.body).encode())
                if (await reader.readline()).startswith(b"HTTP/1.1 2"):
                    return time.monotonic()
    return None


async def all_accept(system: System, seconds: float = 300) -> float:
    """Returns the monotonic time at which every member has acknowledged a put."""
    async with asyncio.timeout(seconds):
        return max(await asyncio.gather(*[accepts(system, name) for name in system.names]))


def own_memory(pid: int) -> int:
    """Returns the anonymous resident memory in bytes. Mapped files do not count, as the kernel can reclaim them."""
    lines = pathlib.Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) * 1024 for line in lines if line.startswith("RssAnon"))


def disk_usage(directory: pathlib.Path) -> int:
    """Returns the bytes that are allocated to the files in `directory`. Holes in sparse files do not count."""
    total = 0
    for folder, _, files in os.walk(directory):
        for name in files:
            try:
                total += os.stat(os.path.join(folder, name)).st_blocks * 512
            except FileNotFoundError:  # The file was deleted during the walk.
                continue
    return total


async def stable_disk_usage(directory: pathlib.Path, seconds: float = 10, longest: float = 60) -> int:
    """Returns the disk usage in bytes once it has been constant for `seconds`, or after `longest` seconds."""
    end = time.monotonic() + longest
    since, last = time.monotonic(), disk_usage(directory)
    while time.monotonic() < min(end, since + seconds):
        await asyncio.sleep(0.5)
        if (now := disk_usage(directory)) != last:
            since, last = time.monotonic(), now
    return last
