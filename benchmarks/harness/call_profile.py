"""Counts the function calls per request on the leader's event loop. Unlike a timing, the count barely depends on load.

    python -m benchmarks.harness.call_profile [WORKLOAD...] [--top 40] [--save DIRECTORY]

The total has only the calls that every request makes. The work of timers and batches depends on the host's speed, so it
appears only in the profile. With one client, each request is a batch, so the total includes the cost of a batch.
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


async def profile_during(member: MemberProcess, file: pathlib.Path, work: Awaitable[object]) -> pstats.Stats:
    """Returns the profile of the member's event loop during `work`."""
    member.signal(signal.SIGUSR1)
    await work
    member.signal(signal.SIGUSR2)
    return await asyncio.to_thread(wait_for_profile, file)


def wait_for_profile(file: pathlib.Path) -> pstats.Stats:
    while not file.exists():  # The file gets this name only when it is complete.
        time.sleep(0.02)
    result = pstats.Stats(str(file))
    file.unlink()
    return result


def regular_calls(stats: pstats.Stats, requests: int) -> int:
    """Adds up the whole calls per request of each caller and callee. A call counts if 90% of the requests make it."""
    functions = stats.stats.values()  # type: ignore[attr-defined]  # typeshed leaves it out
    return sum(int(times / requests + 0.1) for *_, callers in functions for times, *_ in callers.values())


async def calls_per_request(root: pathlib.Path, names: Iterable[str]) -> dict[str, tuple[int, pstats.Stats]]:
    """Returns the calls per request and the underlying profile for each of the named workloads."""
    result = {}
    program, file = pathlib.Path(__file__).with_name("call_counter.py"), root / "calls"
    async with cluster(root, "a", "b", "c", python=(sys.executable, str(program), str(file))) as running:
        elected = await running.leader()
        leader = running.members[elected]
        port = leader.ports[0]
        await http_puts(port, 1, 1000)
        for name in names:
            workload = WORKLOADS[name]
            await workload.send(port, 1, 3)  # The first requests fill caches.
            stats = await profile_during(leader, file, workload.send(port, workload.clients, workload.each))
            result[name] = (regular_calls(stats, workload.requests), stats)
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
        print(f"{name}: {calls} calls per request")
        if arguments.top:
            print(*profile_lines(stats, WORKLOADS[name].requests, arguments.top), "", sep="\n")
        if arguments.save:
            arguments.save.mkdir(parents=True, exist_ok=True)
            stats.dump_stats(arguments.save / f"{name}.pstats")


if __name__ == "__main__":
    main()
