"""Measures custom state machines on three members on this host, in less than six minutes on two idle cores.

    python -m benchmarks.machines [NAME...] [--write]

Each result is printed with its target. A missed target is not a failure. If a part fails, the other parts still run,
but the page is not updated and the exit status is 1.
"""

import argparse
import asyncio
import dataclasses
import resource
import shutil
import signal
import sys
import time
import traceback

from benchmarks.harness.clusters import compile_sources
from benchmarks.harness.scale import Scale
from benchmarks.machines import counter, follower_cost, live_queries, queries, throughput, waiting
from benchmarks.report import page
from benchmarks.report.table import Report, table

PARTS = {
    "commands": throughput.measure,
    "followers": follower_cost.measure,
    "live": live_queries.measure,
    "queries": queries.measure,
    "waiting": waiting.measure,
    "counter": counter.measure,
}
FULL = Scale(turns=7, seconds=1, keys=(1_000, 100_000))
QUICK = dataclasses.replace(FULL, turns=1, keys=(1_000,))


async def measure(names: list[str], scale: Scale) -> dict[str, Report]:
    """Returns the reports of the parts that have succeeded."""
    reports = {}
    for name in names:
        started_at = time.monotonic()
        try:
            reports[name] = await PARTS[name](scale)
        except Exception:
            traceback.print_exc()
            print(f"-- {name} FAILED\n", flush=True)
        else:
            print(
                f"{table([reports[name]], targets=True)}\n-- {name} took {time.monotonic() - started_at:.0f} s\n",
                flush=True,
            )
    return reports


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"run only these parts: {', '.join(PARTS)}")
    parser.add_argument("--write", action="store_true", help="replace the table of results in benchmarks/README.md")
    parser.add_argument("--quick", action="store_true", help="run only one round, to test the benchmark code")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - PARTS.keys():
        parser.error(f"no such part: {', '.join(sorted(unknown))}; the parts are {', '.join(PARTS)}")
    if arguments.write and (arguments.names or arguments.quick):
        parser.error("--write replaces the whole table, so it cannot be combined with NAME or --quick")
    if not shutil.which("wrk"):
        raise SystemExit("wrk was not found: run `python -m tools.ci.run --prepare bench`")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    compile_sources()
    names, scale = list(dict.fromkeys(arguments.names or PARTS)), QUICK if arguments.quick else FULL
    reports = asyncio.run(measure(names, scale))
    if failed := [name for name in names if name not in reports]:
        raise SystemExit(f"These parts failed, so no page was updated: {', '.join(failed)}")
    if arguments.write:
        page.replace_table("machines", page.text(scale, reports.values()))


if __name__ == "__main__":
    main()
