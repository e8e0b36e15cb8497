"""Compares Oarlock's Python clients with those of the previous release and with etcd's, on three members.

    python -m benchmarks.python_client [ROW...] [--write]

aetcd runs the rows with tasks, and etcd-sdk-python those with threads. Each runs against both Oarlock and etcd.
"""

import argparse
import asyncio
import functools
import json
import os
import pathlib
import signal
import sys
import sysconfig
import tempfile
from collections.abc import Mapping, Sequence

from benchmarks import programs
from benchmarks.harness import baseline_packages
from benchmarks.harness.baseline_packages import ETCD_CLIENTS
from benchmarks.harness.clusters import DATA, Etcd, Network, compile_sources
from benchmarks.harness.processes import EXIT_WITH_PARENT, cpu_seconds
from benchmarks.harness.rounds import MIN_ROUNDS, round_order, wait_for_idle_host
from benchmarks.python_client import loads, results
from benchmarks.python_client.results import OURS, PEER_ON_ETCD, PEER_ON_OARLOCK, RELEASED, ROWS, Figure, Row
from benchmarks.python_client.servers import OarlockWithHistory, Server, network_in, serving
from benchmarks.report import page
from tests.support import releases
from tools.ci.tiers import ROOT
from tools.programs import python_packages

SECONDS = 1.5
LOAD_SECONDS = 300  # A load that takes longer has failed.


def python_paths(directory: pathlib.Path) -> dict[str, str]:
    """Returns the complete module search path of each client."""
    installed, peers = pathlib.Path(sysconfig.get_path("purelib")), str(python_packages.install(ETCD_CLIENTS))
    releases.extract(releases.NEWEST, directory, "node")
    return {
        OURS: f"{ROOT}/node:{installed}",
        RELEASED: f"{directory}/node:{releases.packages()}",
        PEER_ON_OARLOCK: peers,
        PEER_ON_ETCD: peers,
    }


async def run_load(row: Row, client: str, server: Server, python_path: str) -> Figure:
    job = loads.Job(client in (OURS, RELEASED), *row[:4], SECONDS, *server[1:])
    command = (*EXIT_WITH_PARENT, sys.executable, "-S", "-P", loads.__file__, json.dumps(job))
    environment = {"PATH": os.environ["PATH"], "PYTHONPATH": python_path, "OARLOCK_CREDENTIALS": ""}
    pids = [server.system.pid(name) for name in server.system.names]
    process = await asyncio.create_subprocess_exec(*command, env=environment, stdout=asyncio.subprocess.PIPE)
    assert process.stdout is not None
    async with asyncio.timeout(LOAD_SECONDS):
        await process.stdout.readline()
        before = sum(map(cpu_seconds, pids))
        output = await process.stdout.read()
        if await process.wait():
            raise RuntimeError(f"the row {row.name} failed with {client}")
    calls, seconds, client_cpu_seconds = json.loads(output)
    return Figure(calls, seconds, client_cpu_seconds, sum(map(cpu_seconds, pids)) - before)


async def measure(
    rows: Sequence[Row], network: Network | None, paths: Mapping[str, str], rounds: int
) -> dict[Row, dict[str, list[Figure]]]:
    found: dict[Row, dict[str, list[Figure]]] = {}
    make_etcd = functools.partial(Etcd, programs.etcd())
    async with serving(OarlockWithHistory, network) as oarlock, serving(make_etcd, network) as etcd:
        for row in rows:
            figures = found[row] = {name: [] for name in ((OURS, RELEASED) if row.call == "transaction" else paths)}
            for number in range(rounds):
                for client in round_order(figures, number):
                    await wait_for_idle_host()
                    figure = await run_load(row, client, etcd if client == PEER_ON_ETCD else oarlock, paths[client])
                    figures[client].append(figure)
                    print(
                        f"round {number + 1}  {row.name}, {client}: {figure.per_second:,.0f}/s, CPU time per call"
                        f" {figure.client_microseconds:,.1f} µs in the client and"
                        f" {1e6 * figure.server_cpu_seconds / figure.calls:,.1f} µs in the members",
                        flush=True,
                    )
    return found


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="ROW", help=f"run only these rows: {', '.join(ROWS)}")
    parser.add_argument("--write", action="store_true", help="replace the table in docs/concepts/performance.md")
    parser.add_argument("--quick", action="store_true", help="run only one round")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - ROWS.keys():
        parser.error(f"no such row: {', '.join(sorted(unknown))}")
    if arguments.write and (arguments.names or arguments.quick):
        parser.error("--write replaces the whole table, so it cannot be combined with ROW or --quick")
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    compile_sources()
    rounds, found = 1 if arguments.quick else MIN_ROUNDS, dict[Row, dict[str, list[Figure]]]()
    DATA.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=DATA) as name:
        paths = python_paths(pathlib.Path(name))
        for network in (None, network_in(pathlib.Path(name))):
            if rows := [ROWS[one] for one in arguments.names or ROWS if ROWS[one].is_secure == bool(network)]:
                found |= asyncio.run(measure(rows, network, paths, rounds))
    peers = " and ".join(
        f"{one} {baseline_packages.version(ETCD_CLIENTS, one)}" for one in ("aetcd", "etcd-sdk-python")
    )
    python = f"Python {sys.version_info.major}.{sys.version_info.minor}"
    about = f"The clients ran on {python}. The baselines are {peers}, and {programs.etcd().name}."
    text = f"{page.caption()}\n{about}\n\n{results.text(found)}"
    print(text)
    if arguments.write:
        page.replace_table(page.PYTHON_CLIENT, text)


if __name__ == "__main__":
    main()
