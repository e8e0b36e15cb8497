"""Measures three members under the synthetic store traffic of 5,000 nodes and 150,000 Pods. It requires root and Go.

    python -m benchmarks.kubernetes_load                 measures Oarlock and etcd 3.6, in about six minutes each
    python -m benchmarks.kubernetes_load --systems 3.4   adds or repeats one system
    python -m benchmarks.kubernetes_load --saved --write docs/concepts/performance.md   publishes the saved results

Each run replaces the saved result of its system and settings. Without --systems, the other saved results of these
settings are discarded. The exit status is 1 if a system could not be measured, but not if Oarlock misses its target.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import functools
import pathlib
import shutil
import signal
import sys
import traceback

import msgspec
from benchmarks import programs
from benchmarks.etcd_api.clients import load_program
from benchmarks.etcd_api.schedule import OarlockWithHistory
from benchmarks.harness import production
from benchmarks.harness.clusters import DATA, ClusterFactory, Etcd, compile_sources, running
from benchmarks.kubernetes_load.measurement import measure
from benchmarks.kubernetes_load.model import NODES, PODS_PER_NODE
from benchmarks.kubernetes_load.results import OARLOCK, Run, section, target
from benchmarks.report import page

MARKER = "kubernetes-load"


class KubernetesOarlock(OarlockWithHistory):
    """Both systems notify idle watchers every five seconds, which is kubeadm's setting."""

    options = (*OarlockWithHistory.options, "--watch-progress-ms=5000")


class KubernetesEtcd(Etcd):
    options = (*Etcd.options, "--experimental-watch-progress-notify-interval=5s")


def find_system(name: str) -> tuple[str, ClusterFactory]:
    if name == "oarlock":
        compile_sources()
        return OARLOCK, KubernetesOarlock
    programs.build()
    for program in programs.find().etcds:
        if program.name.startswith(f"etcd {name}."):
            return program.name, functools.partial(KubernetesEtcd, program)
    sys.exit(f"etcd {name} was not found; install it as `etcd`, or omit it from --systems")


async def run_once(make: ClusterFactory, profile: production.Profile | None, arguments: argparse.Namespace) -> Run:
    async with profile.running(make) if profile else running(make) as system:
        return await measure(system, arguments.nodes, arguments.seconds, arguments.search_steps)


def run_all(arguments: argparse.Namespace, directory: pathlib.Path) -> bool:
    """Returns True if every system was measured. A failed run does not stop the others, and leaves no saved result."""
    systems, succeeded = dict(map(find_system, arguments.systems or ("oarlock", "3.6"))), True
    load_program()
    if not arguments.systems:
        shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True, exist_ok=True)
    with production.profile() if arguments.production else contextlib.nullcontext() as profile:
        for name, make in systems.items():
            print(f"-- {name}", flush=True)
            file = directory / f"{name}.json"
            file.unlink(missing_ok=True)
            try:
                file.write_bytes(msgspec.json.encode(asyncio.run(run_once(make, profile, arguments))))
            except Exception:
                print(f"-- {name}: FAILED\n{traceback.format_exc()}", flush=True)
                succeeded = False
    return succeeded


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--systems", nargs="+", choices=("oarlock", "3.6", "3.4"), help="default: oarlock 3.6")
    add("--production", action="store_true", help="use mutual TLS, and delay the network and the disks (requires root)")
    add("--nodes", type=int, default=NODES, help="scale the store and the rates to this size (default: %(default)s)")
    add("--seconds", type=int, default=30, help="the duration of a step (default: %(default)s)")
    add("--search-steps", type=int, default=8, help="the most multiples to try after 1x (default: %(default)s)")
    add("--quick", action="store_true", help="test the benchmark with 100 nodes, steps of 2 s and one search step")
    add("--saved", action="store_true", help="measure nothing, and use the saved results")
    add("--write", type=pathlib.Path, help="replace the table of results in this Markdown file")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.nodes, arguments.seconds, arguments.search_steps = 100, 2, 1
    if arguments.nodes < 100 or not 1 <= arguments.seconds <= 900 or arguments.search_steps < 0:
        parser.error("--nodes must be at least 100, --seconds from 1 to 900, and --search-steps at least 0")
    missing = [] if shutil.which("go") else ["Go"]
    missing += production.missing_requirements() if arguments.production else []
    if missing and not arguments.saved:
        parser.error(f"this benchmark requires {', '.join(missing)}")
    page.check_destination(parser, arguments.write, MARKER)
    return arguments


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    nodes, profile = arguments.nodes, "production" if arguments.production else "plaintext"
    directory = DATA / "kubernetes_load" / f"{nodes}-nodes-{arguments.seconds}s-{profile}"
    succeeded = arguments.saved or run_all(arguments, directory)
    runs = {file.stem: msgspec.json.decode(file.read_bytes(), type=Run) for file in sorted(directory.glob("*.json"))}
    if not runs:
        sys.exit(f"{directory} has no results; complete a run with these settings first")
    print(f"\n{section(runs)}\n\n{target(runs)}\nThe results are in {directory}.")
    if arguments.write and succeeded:
        about = page.describe_environment([name for name in runs if name != OARLOCK])
        conditions = "in the production profile" if arguments.production else "without TLS or added delays"
        load = f"{nodes:,} nodes and {nodes * PODS_PER_NODE:,} Pods, in steps of {arguments.seconds} s, {conditions}"
        page.replace_table(arguments.write, MARKER, f"{about}\n* Load: {load}.\n\n{section(runs)}")
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
