"""Measures a large store of Kubernetes-like data on one member, one system at a time.

    python -m benchmarks.large_store large --gb 3                  measures this checkout and etcd
    python -m benchmarks.large_store large --gb 3 --systems 0.3.0  adds a column for release 0.3.0
    python -m benchmarks.large_store small --limited-disk          compares the puts of a small store with 0.3.0
    python -m benchmarks.large_store --write                       publishes the saved results

The results are saved after each phase. A run replaces only the results of the same size, disk and system. `--write`
keeps the published tables for which this host has no results. If a measurement fails, nothing is published and the exit
status is 1. A missed target is not a failure.
"""

import argparse
import asyncio
import contextlib
import pathlib
import shutil
import signal
import sys
import traceback

import msgspec
from benchmarks.etcd_api.clients import load_program
from benchmarks.harness import limited_disk
from benchmarks.harness.clusters import DATA, running
from benchmarks.harness.rounds import MIN_ROUNDS
from benchmarks.large_store import publishing, small_store, systems
from benchmarks.large_store.phases import Phases, Plan
from benchmarks.large_store.results import Figures, Results, Run, section
from benchmarks.report import page

MARKER = "large-store"
PARTS = ("large", "small", "calibrate")
DISK_PER_BYTE = {systems.CHECKOUT: 1.8, systems.ETCD: 1.8, systems.RELEASE: 6}


class Benchmark:
    def __init__(self, arguments: argparse.Namespace, parent: pathlib.Path) -> None:
        self._arguments, self._parent = arguments, parent
        self._disk = "limited disk" if arguments.limited_disk else "host's disk"
        file = arguments.results
        self.results = msgspec.json.decode(file.read_bytes(), type=Results) if file.exists() else Results()

    async def run(self) -> bool:
        """Returns True if no measurement has failed. The failure of one system does not stop the others."""
        parts, succeeded = self._arguments.parts, True
        if "calibrate" in parts or (parts and self._disk not in self.results.calibrations):
            self.results.calibrations[self._disk] = limited_disk.calibrate(self._parent)
            self._save(self._disk, self.results.calibrations[self._disk])
        for name in self._arguments.systems if "large" in parts else ():
            try:
                await self._large(name)
            except Exception:
                traceback.print_exc()
                succeeded = False
        if "small" in parts:
            await self._small()
        return succeeded

    async def _large(self, name: str) -> None:
        plan = Plan(self._arguments.gb, self._arguments.overwrites, self._arguments.kills)
        needed, free = DISK_PER_BYTE[name] * plan.gigabytes + 1, shutil.disk_usage(self._parent).free / 1e9
        if free < needed:
            raise OSError(f"{name} needs {needed:.0f} GB in {self._parent}, but {free:.0f} GB are free; reduce --gb")
        title, iterations = f"{plan.gigabytes:g} GB on the {self._disk}", DATA / f"iterations-{name}.txt"
        iterations.unlink(missing_ok=True)
        run: Run = {}

        def save(phase: str, figures: Figures | None) -> None:
            run[phase] = figures or {}
            self.results.large.setdefault(title, {})[name] = run
            self._save(f"{name}, {phase}", figures)

        load_program()
        async with running(systems.large(name, iterations), 1, self._parent) as system:
            await Phases(system, plan, iterations, save).run()
            shutil.copy(system.directory(system.names[0]).with_suffix(".log"), DATA / f"large-store-{name}.log")

    async def _small(self) -> None:
        members, rounds = self._arguments.members, []
        title = f"A small store with {'one member' if members == 1 else f'{members} members'} on the {self._disk}"
        async for figures in small_store.measure(
            self._parent, members, self._arguments.rounds, self._arguments.seconds
        ):
            rounds.append(figures)
            self.results.small[title] = rounds
            rates = {f"{case}, {name}": one.per_second for case in figures for name, one in figures[case].items()}
            self._save(f"round {len(rounds)}", rates)

    def _save(self, step: str, figures: Figures | None) -> None:
        partial = self._arguments.results.with_suffix(".partial")
        partial.write_bytes(msgspec.json.format(msgspec.json.encode(self.results)))
        partial.replace(self._arguments.results)
        summary = "; ".join(f"{name} {value:.4g}" for name, value in figures.items()) if figures else "FAILED"
        print(f"-- {step}: {summary}", flush=True)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("parts", nargs="*", metavar="PART", help=f"{', '.join(PARTS)}; without a part, print the saved results")
    add("--limited-disk", action="store_true", help="use a disk with 3,000 IOPS and 125 MB/s (requires root)")
    add("--gb", type=float, default=3, help="large: the size of the keys and values (default: 3)")
    add("--systems", nargs="+", choices=list(systems.TITLES), default=[systems.CHECKOUT, systems.ETCD])
    add("--overwrites", type=int, default=4, help="large: how often 10%% of the keys are overwritten (default: 4)")
    add("--kills", type=int, default=3, help="large: the number of restarts (default: 3)")
    add("--members", type=int, choices=(1, 3), default=1, help="small: the members, which share the disk (default: 1)")
    add("--rounds", type=int, default=MIN_ROUNDS, help="small: the number of rounds (default: %(default)s)")
    add("--seconds", type=int, default=10, help="small: the duration of each load (default: 10)")
    add("--results", type=pathlib.Path, default=DATA / "large_store.json", help="the file of the saved results")
    add("--write", action="store_true", help="replace the tables of results in benchmarks/README.md")
    arguments = parser.parse_args()
    if unknown := set(arguments.parts) - set(PARTS):
        parser.error(f"no such part: {', '.join(sorted(unknown))}; the parts are {', '.join(PARTS)}")
    if not arguments.gb >= 0.01 or min(arguments.overwrites, arguments.kills, arguments.rounds, arguments.seconds) < 1:
        parser.error("--gb must be at least 0.01, and --overwrites, --kills, --rounds and --seconds at least 1")
    if arguments.write and arguments.rounds < MIN_ROUNDS:
        parser.error(f"a published ratio needs {MIN_ROUNDS} rounds; raise --rounds, or omit --write")
    if not arguments.parts and not arguments.results.exists():
        parser.error(f"{arguments.results} does not exist yet; name a part to measure")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    DATA.mkdir(parents=True, exist_ok=True)
    with limited_disk.mounted() if arguments.limited_disk else contextlib.nullcontext(DATA) as parent:
        benchmark = Benchmark(arguments, parent)
        succeeded = asyncio.run(benchmark.run())
    if arguments.write and succeeded:
        published, measured = page.read_table(MARKER), f"{page.caption()}\n\n{section(benchmark.results)}"
        page.replace_table(MARKER, publishing.merge(published, measured))
    print(f"\n{section(benchmark.results, targets=True)}")
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
