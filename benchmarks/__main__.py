"""Measures Oarlock's HTTP API, and compares the restart time and the memory of a small store with those of etcd.

    python -m benchmarks [--write]

It requires wrk and Go. `make bench` runs this benchmark and all the others.
"""

import argparse
import asyncio
import shutil
import signal
import sys

from benchmarks import http_api, programs, restarts
from benchmarks.harness.clusters import compile_sources
from benchmarks.harness.scale import Scale
from benchmarks.report import page
from benchmarks.report.table import table

FULL = Scale(turns=7, seconds=2, keys=(10_000,))
QUICK = Scale(turns=1, seconds=1, keys=(1_000,))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument("--write", action="store_true", help="replace the table of results in benchmarks/README.md")
    modes.add_argument("--quick", action="store_true", help="use tiny workloads to test the benchmark code")
    arguments = parser.parse_args()
    if not (shutil.which("wrk") and shutil.which("go")):
        raise SystemExit("wrk or Go was not found: install Go, and run `python -m tools.ci.run --prepare bench`")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    compile_sources()
    scale, etcd = QUICK if arguments.quick else FULL, programs.etcd()
    reports = [asyncio.run(http_api.measure(scale)), asyncio.run(restarts.measure(scale, etcd))]
    print(table(reports))
    if arguments.write:
        page.replace_table("bench", page.text(scale, reports))


if __name__ == "__main__":
    main()
