"""Measures an etcd client while members are slow or partly broken. It requires root and Go.

    python -m benchmarks.partial_failures                                      measures every scenario
    python -m benchmarks.partial_failures 'sync-*' --systems oarlock baseline  compares some scenarios with a release
    python -m benchmarks.partial_failures --saved --write                      publishes the saved results

Each run replaces its own saved result. The exit status is 1 if a run could not be measured, if its fault did not take
effect, if the control was disturbed, or if a member of this checkout exited. Failed calls during a fault are results.
"""

import argparse
import asyncio
import os
import pathlib
import shutil
import signal
import sys
import time
import traceback

import msgspec
from benchmarks.etcd_api.clients import load_program
from benchmarks.harness import production
from benchmarks.harness.clusters import DATA
from benchmarks.harness.commits import commit_of
from benchmarks.harness.rounds import round_order
from benchmarks.large_store.systems import CHECKOUT, ETCD, TITLES
from benchmarks.partial_failures.measurement import measure
from benchmarks.partial_failures.results import Results, Run, cells, section
from benchmarks.partial_failures.scenarios import CONTROL, SCENARIOS, Scenario, matching
from benchmarks.partial_failures.systems import Factory, cluster_on, emulated_hardware, factory_of
from benchmarks.report import page
from tests.support import releases

MARKER = "partial-failures"
LOGS = DATA / "partial_failures"
BASELINE = "baseline"
SECONDS, MIN_SECONDS = 35, 8
PROGRAMS = (*production.PROGRAMS, "fsfreeze", "go", "mkfs.xfs", "nft", "nsenter")


def run_once(factory: Factory, scenario: Scenario, seconds: int, logs: pathlib.Path) -> Run:
    async def on_new_cluster() -> Run:
        async with cluster_on(hardware, factory, logs) as system:
            return await measure(system, hardware, scenario, seconds, logs)

    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir(parents=True)
    with emulated_hardware(scenario.file_system) as hardware:
        return asyncio.run(on_new_cluster())


def run_all(arguments: argparse.Namespace, results: Results) -> bool:
    """Returns True if no run has failed. An error does not stop the other runs, and leaves no saved result."""
    load_program()
    systems = [arguments.baseline if system == BASELINE else system for system in arguments.systems]
    factories, succeeded = {system: factory_of(system) for system in systems}, True
    for number, name in enumerate(matching(*arguments.scenarios)):
        for system in round_order(factories, number):
            title = TITLES.get(system, f"Oarlock {'0.6.0' if system.startswith(releases.V0_6_0) else system}")
            runs, logs, started_at = results.setdefault(name, {}), LOGS / f"{name}-{system}", time.monotonic()
            try:
                run = runs[title] = run_once(factories[system], SCENARIOS[name], arguments.seconds, logs)
                print(f"-- {logs.name} ({time.monotonic() - started_at:.0f} s): {describe(run)}", flush=True)
                if name == CONTROL and not run.is_undisturbed:
                    print(f"-- {logs.name}: FAILED, because the cluster was disturbed without a fault", flush=True)
                    succeeded = False
                if system == CHECKOUT and run.exited_members:
                    print(f"-- {logs.name}: FAILED, because a member exited", flush=True)
                    succeeded = False
            except Exception:
                print(f"-- {logs.name}: FAILED\n{traceback.format_exc()}", flush=True)
                runs.pop(title, None)
                succeeded = False
            partial = arguments.results.with_suffix(".partial")
            partial.write_bytes(msgspec.json.format(msgspec.json.encode(results)))
            partial.replace(arguments.results)
    return succeeded


def describe(run: Run) -> str:
    lines = ["; ".join(f"{column.lower()} {value}" for column, value in cells(run).items())]
    lines.append(f"leader {run.leader}; p99 in ms {run.client.p99_ms}; watch lags in s {run.client.watch_lag_seconds}")
    lines += [f"member {name}: {text}" for name, text in run.evidence.items()]
    if run.client.last_failure_seconds is not None:
        lines.append(f"the last failed call started after {run.client.last_failure_seconds:.1f} s")
    lines += [f"{count} times: {error}" for error, count in run.client.errors.items()]
    return "\n   ".join(lines)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add, names = parser.add_argument, ", ".join(SCENARIOS)
    add("scenarios", nargs="*", default=["*"], metavar="SCENARIO", help=f"{names}, or a shell pattern (default: all)")
    add("--systems", nargs="+", choices=(CHECKOUT, ETCD, BASELINE), default=[CHECKOUT, ETCD])
    add("--seconds", type=int, default=SECONDS, help=f"the duration of the load during a fault (default: {SECONDS})")
    add("--baseline", type=commit_of, default=releases.V0_6_0, metavar="COMMIT", help="default: release 0.6.0")
    add("--quick", action="store_true", help="test the benchmark with short faults, whose results are saved separately")
    add("--saved", action="store_true", help="measure nothing, and use the saved results")
    add("--results", type=pathlib.Path, default=DATA / "partial_failures.json", help="the file of the saved results")
    add("--write", action="store_true", help="replace the table of results in benchmarks/README.md")
    arguments = parser.parse_args()
    if arguments.quick:
        arguments.seconds, arguments.results = MIN_SECONDS, arguments.results.with_suffix(".quick.json")
    if unknown := [pattern for pattern in arguments.scenarios if not matching(pattern)]:
        parser.error(f"no such scenario: {', '.join(unknown)}; the scenarios are {names}")
    if arguments.seconds < MIN_SECONDS:
        parser.error(f"--seconds must be at least {MIN_SECONDS}, because a shorter fault cannot be verified")
    if arguments.saved and not arguments.results.exists():
        parser.error(f"{arguments.results} does not exist yet; run the benchmark without --saved")
    if not arguments.saved:
        missing = [program for program in PROGRAMS if not shutil.which(program)]
        missing += [device for device in production.DEVICES if not os.path.exists(device)]
        if missing or os.geteuid() != 0:
            parser.error(f"the faults cannot be emulated without {', '.join(missing) or 'root access'}")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also ends the fault and stops the members.
    file = arguments.results
    results = msgspec.json.decode(file.read_bytes(), type=Results) if file.exists() else {}
    succeeded = arguments.saved or run_all(arguments, results)
    if arguments.write:
        page.replace_table(MARKER, f"{page.caption()}\n{section(results)}")
    print(f"\n{section(results)}\n\nThe logs are in {LOGS}.")
    return 0 if succeeded else 1


if __name__ == "__main__":
    sys.exit(main())
