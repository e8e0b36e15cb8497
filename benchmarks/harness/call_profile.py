"""Counts the function calls per put on the leader's event loop. Unlike a timing, the count barely depends on host load.

    python -m benchmarks.harness.call_profile [--top 40]

The calls that an idle leader makes in the same time are subtracted.
"""

from __future__ import annotations

import argparse
import asyncio
import pathlib
import pstats
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable

from tests.support.process_cluster import MemberProcess, cluster

PUTS = {1: 500, 64: 12_800}
"""The number of puts to send for each number of connections."""

REQUEST = b"PUT /v1/kv/key%d HTTP/1.1\r\nHost: member\r\nContent-Length: 256\r\n\r\n" + b"x" * 256


async def put(port: int, count: int) -> None:
    """Sends `count` puts sequentially on one connection."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    for number in range(count):
        writer.write(REQUEST % (number % 1000))
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.split()[1] in (b"200", b"201"), head
        length = head.lower().partition(b"content-length: ")[2].split(b"\r\n")[0]
        await reader.readexactly(int(length))
    writer.close()


async def counted(member: MemberProcess, file: pathlib.Path, work: Awaitable[object]) -> tuple[pstats.Stats, float]:
    """Returns the profile of the member's event loop during `work`, and the duration in seconds."""
    began = time.monotonic()
    member.signal(signal.SIGUSR1)
    await work
    member.signal(signal.SIGUSR2)
    seconds = time.monotonic() - began
    return await asyncio.to_thread(written, file), seconds


def written(file: pathlib.Path) -> pstats.Stats:
    while not file.exists():  # The file gets this name only when it is complete.
        time.sleep(0.02)
    found = pstats.Stats(str(file))
    file.unlink()
    return found


async def calls_per_put(root: pathlib.Path) -> dict[int, tuple[float, pstats.Stats]]:
    """Returns the calls per put and the underlying profile for each number of connections."""
    found = {}
    program, file = pathlib.Path(__file__).with_name("call_counter.py"), root / "calls"
    async with cluster(root, "a", "b", "c", python=(sys.executable, str(program), str(file))) as running:
        name = await running.leader()
        leader = running.members[name]
        port = leader.ports[0]
        await put(port, 1000)
        idle, idle_seconds = await counted(leader, file, asyncio.sleep(2))
        for connections, puts in PUTS.items():
            load = asyncio.gather(*[put(port, puts // connections) for _ in range(connections)])
            stats, seconds = await counted(leader, file, load)
            at_rest = idle.total_calls * seconds / idle_seconds
            found[connections] = ((stats.total_calls - at_rest) / puts, stats)
        assert await running.leader() == name, "the leader changed during the measurement, because the host is too busy"
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--top", type=int, default=0, help="list the TOP functions that make the most calls")
    top = parser.parse_args().top
    with tempfile.TemporaryDirectory() as root:
        found = asyncio.run(calls_per_put(pathlib.Path(root)))
    for connections, (calls, stats) in found.items():
        print(f"{connections:4} connections: {calls:.0f} calls per put")
        made: dict[tuple[str, int, str], float] = {}
        for _, _, _, _, callers in stats.stats.values():  # type: ignore[attr-defined]  # typeshed leaves it out
            for caller, (_, times, _, _) in callers.items():
                made[caller] = made.get(caller, 0) + times / PUTS[connections]
        for (file, line, function), times in sorted(made.items(), key=lambda item: -item[1])[:top]:
            print(f"      {times:6.1f}  {pathlib.Path(file).name}:{line} {function}")


if __name__ == "__main__":
    main()
