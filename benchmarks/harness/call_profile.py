"""Counts the function calls per request on the leader's event loop. Unlike a timing, the count barely depends on load.

    python -m benchmarks.harness.call_profile [WORKLOAD...] [--top 40] [--save DIRECTORY]

The calls that an idle leader makes in the same time are subtracted from the total, but not from the profile.
"""

from __future__ import annotations

import argparse
import asyncio
import collections
import pathlib
import pstats
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass
from functools import partial

from benchmarks.harness.counted_requests import compare_and_put, grpc_requests, http_puts, put, read, txn_put
from tests.support.process_cluster import MemberProcess, cluster


@dataclass(frozen=True)
class Workload:
    request: str
    send: Callable[[int, int, int], Awaitable[None]]  # takes the port, `clients` and `each`
    clients: int
    each: int  # the number of requests that each client sends

    @property
    def requests(self) -> int:
        return self.clients * self.each


WORKLOADS = {
    "http-put-1": Workload("HTTP put", http_puts, 1, 500),
    "http-put-64": Workload("HTTP put", http_puts, 64, 200),
    "grpc-put-1": Workload("gRPC put", partial(grpc_requests, put), 1, 500),
    "grpc-put-64": Workload("gRPC put", partial(grpc_requests, put), 64, 100),
    "grpc-txn-put-64": Workload("gRPC transaction with one put", partial(grpc_requests, txn_put), 64, 50),
    "grpc-compare-and-put-64": Workload("gRPC compare-and-put", partial(grpc_requests, compare_and_put), 64, 50),
    "grpc-range-64": Workload("gRPC read of one key", partial(grpc_requests, read), 64, 200),
}


async def profile_during(
    member: MemberProcess, file: pathlib.Path, work: Awaitable[object]
) -> tuple[pstats.Stats, float]:
    """Returns the profile of the member's event loop during `work`, and the duration in seconds."""
    began = time.monotonic()
    member.signal(signal.SIGUSR1)
    await work
    member.signal(signal.SIGUSR2)
    seconds = time.monotonic() - began
    return await asyncio.to_thread(wait_for_profile, file), seconds


def wait_for_profile(file: pathlib.Path) -> pstats.Stats:
    while not file.exists():  # The file gets this name only when it is complete.
        time.sleep(0.02)
    result = pstats.Stats(str(file))
    file.unlink()
    return result


async def calls_per_request(root: pathlib.Path, names: Iterable[str]) -> dict[str, tuple[float, pstats.Stats]]:
    """Returns the calls per request and the underlying profile for each of the named workloads."""
    result = {}
    program, file = pathlib.Path(__file__).with_name("call_counter.py"), root / "calls"
    async with cluster(root, "a", "b", "c", python=(sys.executable, str(program), str(file))) as running:
        elected = await running.leader()
        leader = running.members[elected]
        port = leader.ports[0]
        await http_puts(port, 1, 1000)
        idle, idle_seconds = await profile_during(leader, file, asyncio.sleep(2))
        for name in names:
            workload = WORKLOADS[name]
            await workload.send(port, 1, 3)  # The first requests fill caches.
            stats, seconds = await profile_during(leader, file, workload.send(port, workload.clients, workload.each))
            wait_for_idle_host = idle.total_calls * seconds / idle_seconds
            result[name] = ((stats.total_calls - wait_for_idle_host) / workload.requests, stats)
        assert await running.leader() == elected, "the leader changed during the count, because the host is too busy"
    return result


def profile_lines(stats: pstats.Stats, requests: int, top: int) -> list[str]:
    """Lists the functions that make the most calls. All figures are per request, and times include the profiler."""
    functions = stats.stats  # type: ignore[attr-defined]  # typeshed leaves it out
    calls_by_caller: collections.Counter[tuple[str, int, str]] = collections.Counter()
    for *_, callers in functions.values():
        calls_by_caller.update({caller: times for caller, (times, *_) in callers.items()})
    lines = ["calls made  times called  own µs  total µs  function"]
    for (file, line, function), calls in calls_by_caller.most_common(top):
        _, called, own, total, _ = functions.get((file, line, function), (0, 0, 0, 0, {}))
        counts = f"{calls / requests:10.1f}  {called / requests:12.2f}"
        times = f"{own * 1e6 / requests:6.1f}  {total * 1e6 / requests:8.1f}"
        lines.append(f"{counts}  {times}  {'/'.join(pathlib.Path(file).parts[-2:])}:{line} {function}")
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="WORKLOAD", help=f"count only these: {', '.join(WORKLOADS)}")
    parser.add_argument("--top", type=int, default=0, help="list the TOP functions that make the most calls")
    parser.add_argument("--save", type=pathlib.Path, metavar="DIRECTORY", help="write WORKLOAD.pstats files there")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - WORKLOADS.keys():
        parser.error(f"no such workload: {', '.join(sorted(unknown))}; the workloads are {', '.join(WORKLOADS)}")
    with tempfile.TemporaryDirectory() as root:
        result = asyncio.run(calls_per_request(pathlib.Path(root), arguments.names or WORKLOADS))
    for name, (calls, stats) in result.items():
        print(f"{name}: {calls:.0f} calls per request")
        if arguments.top:
            print(*profile_lines(stats, WORKLOADS[name].requests, arguments.top), "", sep="\n")
        if arguments.save:
            arguments.save.mkdir(parents=True, exist_ok=True)
            stats.dump_stats(arguments.save / f"{name}.pstats")


if __name__ == "__main__":
    main()
