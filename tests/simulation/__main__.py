"""Simulates Oarlock clusters under random faults, and checks their guarantees.

Each seed determines one run. A failing run is shrunk: it is repeated with fewer
kinds of fault and fewer events, as long as the same check fails. The output has
the end of the shrunk run's trace, and the command that reproduces that run.
The exit status is 1 if any run fails.

The section "Simulation" of tests/README.md lists the faults and the checks.
"""

import argparse
import pathlib
import sys
import time
from collections import Counter

from tests.simulation.runs import RunResult, run_all, shrink

LINES = 60  # the number of trace lines that are printed for a failing run


def report_failure(result: RunResult, events: int, without: list[str], golden: pathlib.Path | None) -> None:
    print(f"seed {result.seed} failed: {result.failure}")
    print("Shrinking the run...", flush=True)
    shrunk = shrink(result, events, without)
    print("End of the shrunk run's trace (virtual seconds, source, event):")
    print(*shrunk.result.lines[-LINES:], sep="\n")
    print(f"To reproduce: {shrunk.command}\n", flush=True)
    if golden is not None:
        path = golden / f"seed-{result.seed}.txt"
        path.write_text("\n".join([f"# {shrunk.command}", *shrunk.result.lines]) + "\n")
        print(f"Wrote the trace to {path}")


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.simulation", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--seeds", type=int, default=20, metavar="N", help="run N consecutive seeds (default: 20)")
    parser.add_argument("--from", type=int, default=0, dest="first", metavar="SEED", help="the first seed (default: 0)")
    parser.add_argument(
        "--events",
        type=int,
        default=20_000,
        metavar="N",
        help="end the faults of each run after N scheduler events, and let the cluster recover (default: 20000)",
    )
    parser.add_argument("--without", default="", metavar="FAULTS", help="disable these faults, as in kill,partition")
    parser.add_argument("--trace", action="store_true", help="print the whole trace of each run")
    parser.add_argument(
        "--golden",
        type=pathlib.Path,
        metavar="DIR",
        help="write the shrunk trace of each failing run to DIR/seed-SEED.txt; DIR must exist",
    )
    arguments = parser.parse_args()
    without = [name for name in arguments.without.split(",") if name]
    started_at = time.monotonic()
    reached: Counter[str] = Counter()
    failed = acknowledged = events = 0
    for result in run_all(range(arguments.first, arguments.first + arguments.seeds), arguments.events, without):
        reached.update(result.reached)
        acknowledged += result.acknowledged
        events += result.events
        if arguments.trace:
            print(*result.lines, sep="\n")
        if result.failure:
            failed += 1
            report_failure(result, arguments.events, without, arguments.golden)
    print("Coverage points (times reached in all runs):")
    for point, count in sorted(reached.items()):
        print(f"{count:>9}  {point}")
    took = f"{events} events, {acknowledged} acknowledged writes in {time.monotonic() - started_at:.0f} s"
    print(f"{arguments.seeds} seeds, {took}; failed: {failed}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
