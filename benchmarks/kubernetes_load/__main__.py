"""Measures three members under the synthetic store traffic of 5,000 nodes and 150,000 Pods. It requires root and Go.

    python -m benchmarks.kubernetes_load                         measures Oarlock and etcd in three rounds
    python -m benchmarks.kubernetes_load --systems oarlock       measures only Oarlock
    python -m benchmarks.kubernetes_load --saved --write         publishes the saved results

In each round, each system runs for about six minutes on a new cluster. The results replace those of the same settings.
The exit status is 1 if a system could not be measured, but not if Oarlock misses its target.
"""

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
from benchmarks.harness.rounds import MIN_ROUNDS, round_order
from benchmarks.kubernetes_load.measurement import measure
from benchmarks.kubernetes_load.model import NODES, PODS_PER_NODE
from benchmarks.kubernetes_load.results import OARLOCK, Rounds, Run, section, target
from benchmarks.report import page

MARKER = "kubernetes-load"


class KubernetesOarlock(OarlockWithHistory):
    """Both systems notify idle watchers every five seconds, which is kubeadm's setting."""

    options = (*OarlockWithHistory.options, "--watch-progress-ms=5000")


class KubernetesEtcd(Etcd):
    options = (*Etcd.options, "--watch-progress-notify-interval=5s")


def find_system(name: str) -> tuple[str, ClusterFactory]:
    if name == "oarlock":
        compile_sources()
        return OARLOCK, KubernetesOarlock
    etcd = programs.etcd()
    return etcd.name, functools.partial(KubernetesEtcd, etcd)


async def run_once(make: ClusterFactory, profile: production.Profile | None, arguments: argparse.Namespace) -> Run:
    async with profile.running(make) if profile else running(make) as system:
        return await measure(system, arguments.nodes, arguments.seconds, arguments.search_steps)


def run_all(arguments: argparse.Namespace, file: pathlib.Path) -> bool:
    """Saves the results after each complete round. Stops and returns False if a system could not be measured."""
    systems = dict(map(find_system, arguments.systems))
    load_program()
    file.parent.mkdir(parents=True, exist_ok=True)
    file.unlink(missing_ok=True)
    rounds: Rounds = {name: [] for name in systems}
    with production.profile() if arguments.production else contextlib.nullcontext() as profile:
        for number in range(arguments.rounds):
            for name in round_order(systems, number):
                print(f"-- round {number + 1}, {name}", flush=True)
                try:
                    rounds[name].append(asyncio.run(run_once(systems[name], profile, arguments)))
                except Exception:
                    print(f"-- {name}: FAILED\n{traceback.format_exc()}", flush=True)
                    return False
            file.write_bytes(msgspec.json.encode(rounds))
    return True


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--systems", nargs="+", choices=("oarlock", "etcd"), default=("oarlock", "etcd"), help="default: both")
    add("--rounds", type=int, default=MIN_ROUNDS, help="the number of runs of each system (default: %(default)s)")
    add("--production", action="store_true", help="use mutual TLS, and delay the network and the disks (requires root)")
    add("--nodes", type=int, default=NODES, help="scale the store and the rates to this size (default: %(default)s)")
    add("--seconds", type=int, default=30, help="the duration of a step (default: %(default)s)")
    add("--search-steps", type=int, default=8, help="the most multiples to try after 1x (default: %(default)s)")
    add("--quick", action="store_true", help="test the benchmark with one round, 100 nodes and a few steps of 2 s")
    add("--saved", action="store_true", help="measure nothing, and use the saved results")
    add("--write", action="store_true", help="replace the table of results in benchmarks/README.md")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.nodes, arguments.seconds, arguments.search_steps, arguments.rounds = 100, 2, 1, 1
    if arguments.rounds < 1:
        parser.error("--rounds must be at least 1")
    if arguments.nodes < 100 or not 1 <= arguments.seconds <= 900 or arguments.search_steps < 0:
        parser.error("--nodes must be at least 100, --seconds from 1 to 900, and --search-steps at least 0")
    missing = [] if shutil.which("go") else ["Go"]
    missing += production.missing_requirements() if arguments.production else []
    if missing and not arguments.saved:
        parser.error(f"this benchmark requires {', '.join(missing)}")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    nodes, profile = arguments.nodes, "production" if arguments.production else "plaintext"
    file = DATA / "kubernetes_load" / f"{nodes}-nodes-{arguments.seconds}s-{profile}.json"
    succeeded = arguments.saved or run_all(arguments, file)
    if not file.exists():
        sys.exit(f"{file} does not exist; complete a round with these settings first")
    runs = msgspec.json.decode(file.read_bytes(), type=Rounds)
    print(f"\n{section(runs)}\n\n{target(runs)}\nThe results are in {file}.")
    if arguments.write and succeeded:
        conditions = "in the production profile" if arguments.production else "without TLS or added delays"
        load = f"{nodes:,} nodes and {nodes * PODS_PER_NODE:,} Pods, in steps of {arguments.seconds} s, {conditions}"
        page.replace_table(MARKER, f"{page.caption()}\nThe load had {load}.\n\n{section(runs)}")
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
