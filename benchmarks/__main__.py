"""Benchmarks Oarlock and etcd on this host, and updates docs/concepts/performance.md and its plots.

    python -m benchmarks                        runs all parts
    python -m benchmarks --only puts failover   runs these parts, and reuses the last results of the others
    python -m benchmarks --quick                tests the benchmark code with tiny workloads

The page is updated only when every part has a result from this host. A quick run produces meaningless figures, so it
writes to build/bench/quick/performance.md instead. Targets appear only in the terminal output.

If a part fails, its error is printed and the remaining parts still run. A run takes at most `LIMIT_MINUTES`.
"""

from __future__ import annotations

import argparse
import asyncio
import pathlib
import shutil
import signal
import sys
import time
import traceback
from collections.abc import Awaitable, Callable, Collection
from dataclasses import dataclass

import msgspec
from benchmarks import cluster_size, failover, function_calls, growth, programs, puts, snapshots
from benchmarks.harness.clusters import DATA, compile_sources
from benchmarks.harness.scale import FULL, QUICK, Scale
from benchmarks.programs import Programs
from benchmarks.report import page
from benchmarks.report.table import Report, table
from tools.ci import tiers

LIMIT_MINUTES = 39  # The other commands of `make bench` need the rest of an hour.
PAGE = tiers.ROOT / "docs/concepts/performance.md"


@dataclass(frozen=True)
class Part:
    measure: Callable[[Scale, Programs], Awaitable[Report]]
    minutes: float  # the expected duration of a full run on two cores


PARTS = {  # The longest part is last, so that the others finish even if a slow host reaches the time limit.
    "puts": Part(puts.measure, 5),
    "calls": Part(function_calls.measure, 1),
    "members": Part(cluster_size.measure, 2),
    "failover": Part(failover.measure, 2),
    "snapshots": Part(snapshots.measure, 4),
    "growth": Part(growth.measure, 19),
}


async def measure(names: Collection[str], scale: Scale, found: Programs, stored: StoredReports) -> list[str]:
    """Runs the named parts, and returns the names of the parts that failed."""
    failed, end = [], time.monotonic() + LIMIT_MINUTES * 60
    for number, name in enumerate(names, 1):
        print(f"\n-- {name}, {number} of {len(names)}", flush=True)
        began = time.monotonic()
        try:
            async with asyncio.timeout(end - began):
                report = await PARTS[name].measure(scale, found)
        except Exception:
            traceback.print_exc()
            failed.append(name)
            continue
        stored.add(name, report)
        minutes = (time.monotonic() - began) / 60
        print(f"{table([report], targets=True)}\n-- {name} took {minutes:.1f} min", flush=True)
    return failed


class StoredReports:
    """Stores the last result of each part in a file, so that only a failed part has to be repeated."""

    def __init__(self, file: pathlib.Path) -> None:
        self._file = file

    def read(self) -> dict[str, Report]:
        """Returns the stored reports in the order of `PARTS`."""
        if not self._file.exists():
            return {}
        found = msgspec.json.decode(self._file.read_bytes(), type=dict[str, Report])
        return {name: found[name] for name in PARTS if name in found}

    def add(self, name: str, report: Report) -> None:
        found = {**self.read(), name: report}
        self._file.parent.mkdir(parents=True, exist_ok=True)
        self._file.write_bytes(msgspec.json.encode(found))

    def forget(self) -> None:
        self._file.unlink(missing_ok=True)


def write(file: pathlib.Path, about: str, scale: Scale, reports: dict[str, Report], found: Programs) -> None:
    if file != PAGE:
        shutil.copyfile(PAGE, file)
    page.write_plots(file.with_suffix(""), reports)
    page.replace_table(file, "bench", page.text(about, scale, reports, found.missing, file.stem))
    print(f"\nWrote {file.relative_to(tiers.ROOT)}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "--only", nargs="+", choices=PARTS, metavar="NAME", help=f"run only these parts: {', '.join(PARTS)}"
    )
    parser.add_argument("--quick", action="store_true", help="use tiny workloads to test the benchmark code")
    arguments = parser.parse_args()
    if not shutil.which("wrk"):
        raise SystemExit("wrk was not found: install the Debian package wrk")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    scale, folder = (QUICK, DATA / "quick") if arguments.quick else (FULL, DATA)
    names, found, stored = arguments.only or list(PARTS), programs.find(), StoredReports(folder / "found.json")
    if not arguments.only:
        stored.forget()
    for what in found.missing:
        print(f"Some rows will be omitted, because this program is not available: {what}")
    minutes = 3 if arguments.quick else sum(PARTS[name].minutes for name in names)
    print(f"Running {len(names)} parts: about {minutes:g} minutes on two cores, {LIMIT_MINUTES} at most", flush=True)
    compile_sources()
    about = page.describe_environment(program.name for program in found.etcds)
    failed = asyncio.run(measure(names, scale, found, stored))
    reports = stored.read()
    if absent := [name for name in PARTS if name not in reports]:
        print(f"\nThe page was not updated, because this host has no results for: {', '.join(absent)}")
    else:
        write(folder / PAGE.name if arguments.quick else PAGE, about, scale, reports, found)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
