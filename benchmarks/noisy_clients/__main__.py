"""Measures a quiet client that shares three members with one noisy client at a time. It requires root and Go.

    python -m benchmarks.noisy_clients                           measures every scenario
    python -m benchmarks.noisy_clients lists --systems oarlock   repeats one run
    python -m benchmarks.noisy_clients --saved --write           publishes the saved results

The part "shared" runs both clients against this checkout and etcd. `--parts alone` instead runs only the noisy client,
against this checkout and the baseline, and is not published. Each run replaces its own saved result. The exit status is
1 if a run could not be measured or this checkout loses a member or a lease, but not if it misses a target.
"""

import argparse
import asyncio
import itertools
import os
import pathlib
import shutil
import signal
import sys
import time
import traceback

import msgspec
from benchmarks.etcd_api.clients import load_program
from benchmarks.harness.clusters import DATA
from benchmarks.harness.commits import commit_of
from benchmarks.large_store.systems import CHECKOUT, ETCD, RELEASE, TITLES
from benchmarks.noisy_clients.measurement import Plan, measure
from benchmarks.noisy_clients.results import Results, Run, breaks_guarantee, cells, missed_targets, section
from benchmarks.noisy_clients.scenarios import SCENARIOS
from benchmarks.noisy_clients.systems import limited_cluster
from benchmarks.report import page
from tests.support import releases

MARKER = "noisy-clients"
LOGS = DATA / "noisy_clients"
BASELINE, SHARED, ALONE = "baseline", "shared", "alone"
ALONE_TITLE = "The noisy client alone"
DEFAULT_SYSTEMS = {SHARED: (CHECKOUT, ETCD), ALONE: (CHECKOUT, BASELINE)}


def selected_runs(arguments: argparse.Namespace) -> list[tuple[str, str, str]]:
    """Returns the scenario, the part and the system of each run."""
    return [
        (scenario, part, arguments.baseline if system == BASELINE else system)
        for scenario, part in itertools.product(arguments.scenarios or SCENARIOS, arguments.parts)
        for system in arguments.systems or DEFAULT_SYSTEMS[part]
        if part == SHARED or SCENARIOS[scenario].workload
    ]


def table_title(plan: Plan) -> str:
    clients = ALONE_TITLE if plan.alone else f"Both clients{' as one caller' if plan.same_caller else ''}"
    return f"{clients}, with the load on {'a follower' if plan.on_follower else 'the leader'}"


async def run_once(system: str, plan: Plan, logs: pathlib.Path) -> Run:
    async with limited_cluster(system, logs) as cluster:
        return await measure(cluster, plan, logs)


def run_all(arguments: argparse.Namespace, results: Results) -> bool:
    """Returns True if no run has failed. An error does not stop the other runs, and leaves no saved result."""
    load_program()
    succeeded = True
    for name, part, system in selected_runs(arguments):
        scenario = SCENARIOS[name].tiny() if arguments.quick else SCENARIOS[name]
        plan = Plan(scenario, arguments.seconds, part == ALONE, arguments.same_caller, arguments.follower)
        title = TITLES.get(RELEASE if system.startswith(releases.V0_3_0) else system, f"Oarlock {system}")
        runs = results.setdefault(table_title(plan), {}).setdefault(name, {})
        logs, started_at = LOGS / f"{name}-{part}-{system}", time.monotonic()
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        try:
            runs[title] = asyncio.run(run_once(system, plan, logs))
            print(f"-- {logs.name} ({time.monotonic() - started_at:.0f} s): {describe(name, runs[title])}", flush=True)
            if system == CHECKOUT and breaks_guarantee(runs[title]):
                print(f"-- {logs.name}: FAILED, because a member was killed or a lease was lost", flush=True)
                succeeded = False
        except Exception:
            print(f"-- {logs.name}: FAILED\n{traceback.format_exc()}", flush=True)
            runs.pop(title, None)
            succeeded = False
        partial = arguments.results.with_suffix(".partial")
        partial.write_bytes(msgspec.json.format(msgspec.json.encode(results)))
        partial.replace(arguments.results)
    return succeeded


def describe(scenario: str, run: Run) -> str:
    lines = ["; ".join(f"{column.lower()} {value}" for column, value in cells(scenario, run).items())]
    if run.quiet:
        lines.append(f"leader {run.leader}; p99 in ms {run.quiet.p99_ms}; samples {run.quiet.samples}")
    for name, client in (("quiet", run.quiet), ("noisy", run.noisy)):
        if client:
            lines += [f"{name} client, {count} times: {error}" for error, count in client.errors.items()]
    return "\n   ".join(lines)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("scenarios", nargs="*", metavar="SCENARIO", help=f"{', '.join(SCENARIOS)} (default: all)")
    add("--systems", nargs="+", choices=(CHECKOUT, ETCD, BASELINE))
    add("--parts", nargs="+", choices=(SHARED, ALONE), default=[SHARED])
    add("--seconds", type=int, default=8, help="the duration of a repeated load beside the quiet client (default: 8)")
    add("--baseline", type=commit_of, default=releases.V0_3_0, metavar="COMMIT", help="default: release 0.3.0")
    add("--same-caller", action="store_true", help="connect both clients from the same address")
    add("--follower", action="store_true", help="connect the noisy client to a follower instead of the leader")
    add("--quick", action="store_true", help="test the benchmark with tiny loads, whose results are saved separately")
    add("--saved", action="store_true", help="measure nothing, and use the saved results")
    add("--results", type=pathlib.Path, default=DATA / "noisy_clients.json", help="the file of the saved results")
    add("--write", action="store_true", help="replace the tables of results in benchmarks/README.md")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.seconds, arguments.results = 1, arguments.results.with_suffix(".quick.json")
    if unknown := set(arguments.scenarios) - set(SCENARIOS):
        parser.error(f"no such scenario: {', '.join(sorted(unknown))}; the scenarios are {', '.join(SCENARIOS)}")
    if arguments.write and SHARED not in arguments.parts:
        parser.error("only the part shared is published; remove --write, or add shared to --parts")
    if arguments.seconds < 1:
        parser.error("--seconds must be at least 1")
    if arguments.saved and not arguments.results.exists():
        parser.error(f"{arguments.results} does not exist yet; run the benchmark without --saved")
    if not arguments.saved and (os.geteuid() != 0 or not shutil.which("go")):
        parser.error("the memory limits require root, and the clients require Go; run as root with Go installed")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    file = arguments.results
    results = msgspec.json.decode(file.read_bytes(), type=Results) if file.exists() else {}
    succeeded = arguments.saved or run_all(arguments, results)
    if arguments.write:
        shared = {title: scenarios for title, scenarios in results.items() if not title.startswith(ALONE_TITLE)}
        page.replace_table(MARKER, f"{page.caption()}\n\n{section(shared)}")
    print(f"\n{section(results)}\n\nThe logs are in {LOGS}.")
    for title, scenarios in results.items():
        for name, runs in scenarios.items():
            if missed := missed_targets(runs):
                print(f"MISSED: {title}: {name}: {', '.join(missed)}")
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
