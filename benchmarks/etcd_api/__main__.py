"""Compares Oarlock with etcd through etcd's gRPC API, with the same clients, in at most 30 minutes.

    python -m benchmarks.etcd_api --write                           measures all rows
    python -m benchmarks.etcd_api put range --servers Oarlock       measures two rows, without etcd
    python -m benchmarks.etcd_api put --commits HEAD~5              also measures Oarlock of another commit
    python -m benchmarks.etcd_api --quick                           tests the benchmark code

Missing client programs are built first, which does not count toward the time limit. If a row fails, the other rows
still run. The page is updated after each row. If --write is combined with selected rows, the other rows keep the
results of the last run with --write. The exit status is 1 if a row fails, but not if it misses a target.
"""

import argparse
import asyncio
import contextlib
import dataclasses
import functools
import signal
import sys
import time
import traceback
from collections.abc import Iterator, Mapping, Sequence

import msgspec
from benchmarks import programs
from benchmarks.etcd_api import clients, schedule
from benchmarks.etcd_api.results import OARLOCK, Result, section, tables, targets
from benchmarks.etcd_api.schedule import OarlockWithHistory, Plan, oarlock_at
from benchmarks.etcd_api.workloads import WORKLOADS, Kind, Setup
from benchmarks.harness import production
from benchmarks.harness.clusters import DATA, ClusterFactory, Etcd, compile_sources
from benchmarks.harness.commits import commit_of
from benchmarks.harness.rounds import MIN_ROUNDS
from benchmarks.report import page
from tests.etcd import real_etcd
from tests.etcd.suites.programs import etcdctl

LIMIT_SECONDS = 1770  # The rest of the 30 minutes is for calibration and cleanup.
USUAL_SERVERS = 2  # With more servers, the time limits grow in proportion.
EXTRA_SECONDS = 90  # A row is considered stuck if it exceeds its share of the time by this much.
QUICK = Plan(fewest_rounds=1, most_rounds=1, size=0.05)
STORED = DATA / "etcd_api.json"


def measure(names: Sequence[str], servers: Mapping[str, ClusterFactory], plan: Plan) -> Iterator[tuple[str, Result]]:
    """Yields the result of each row. If a row exceeds its share of the time, the following rows run fewer rounds."""
    start = end = time.monotonic()
    scale = max(1, len(servers) / USUAL_SERVERS)
    for name in names:
        workload, result, started_at = WORKLOADS[name], Result(separate=len(names) < len(WORKLOADS)), time.monotonic()
        end += scale * workload.seconds
        limit_seconds = min(
            max(end - started_at, scale * workload.seconds) + EXTRA_SECONDS, start + scale * LIMIT_SECONDS - started_at
        )
        print(f"\n-- {name}: {workload.title}", flush=True)
        try:
            with _profile_of(workload.setup) as profile:
                row = schedule.measure(workload, servers, dataclasses.replace(plan, profile=profile), end, result)
                asyncio.run(asyncio.wait_for(row, limit_seconds))
        except Exception:
            traceback.print_exc()
            result.failed = True
        outcome = "FAILED after" if result.failed else "took"
        print(f"-- {name} {outcome} {time.monotonic() - started_at:.0f} s", flush=True)
        yield name, result


def _profile_of(setup: Setup) -> contextlib.AbstractContextManager[production.Profile | None]:
    return contextlib.nullcontext() if setup is Setup.PLAIN else production.profile(is_distant=setup is Setup.DISTANT)


def run(names: Sequence[str], servers: Mapping[str, ClusterFactory], plan: Plan, *, write: bool) -> bool:
    """Returns True if no row has failed."""
    about = page.describe_environment(name for name in servers if name != OARLOCK) if write else ""
    if write or any(WORKLOADS[name].setup is Setup.PRODUCTION for name in names):
        with production.profile() as profile:
            about += f"\n{profile.calibrate()}"
    published, results = _stored() if len(names) < len(WORKLOADS) else {}, {}
    for name, result in measure(names, servers, plan):
        results[name] = published[name] = result
        if write:
            STORED.write_bytes(msgspec.json.encode(published))
            page.replace_table(page.COMPARISON, section(about, published, list(servers)))
    print(about, tables(results, list(servers)), targets(results, list(servers)), sep="\n\n")
    return not any(result.failed for result in results.values())


def _stored() -> dict[str, Result]:
    return msgspec.json.decode(STORED.read_bytes(), type=dict[str, Result]) if STORED.exists() else {}


def build(names: Sequence[str]) -> None:
    """Builds the programs that these rows need, unless they are cached."""
    clients.benchmark_tool()
    clients.load_program()
    if "check" in names:
        etcdctl()
    if "configmaps" in names:
        real_etcd.command()  # The same program contains kube-apiserver.
    compile_sources()


def find_servers(selected: Sequence[str] | None) -> dict[str, ClusterFactory]:
    etcd = programs.etcd()
    servers: dict[str, ClusterFactory] = {OARLOCK: OarlockWithHistory, etcd.name: functools.partial(Etcd, etcd)}
    for part in selected or ():
        if not any(part.lower() in name.lower() for name in servers):
            raise SystemExit(f"No server matches {part!r}. The available servers are {', '.join(servers)}.")
    parts = [part.lower() for part in selected or servers]
    return {name: make for name, make in servers.items() if any(part in name.lower() for part in parts)}


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="ROW", help=f"measure only these rows: {', '.join(WORKLOADS)}")
    parser.add_argument("--servers", nargs="+", metavar="NAME", help="measure only these servers: Oarlock, etcd")
    parser.add_argument("--commits", nargs="+", type=commit_of, default=[], help="add Oarlock of these commits")
    parser.add_argument("--rounds", type=int, choices=range(1, 10), metavar="N", help="run exactly N rounds (1 to 9)")
    parser.add_argument("--quick", action="store_true", help="run one tiny round, and omit `check` unless it is named")
    parser.add_argument("--write", action="store_true", help="replace the tables in docs/concepts/performance.md")
    arguments = parser.parse_args()
    if unknown := set(arguments.names) - WORKLOADS.keys():
        parser.error(f"no such row: {', '.join(sorted(unknown))}; the rows are {', '.join(WORKLOADS)}")
    if arguments.write:
        if arguments.quick or arguments.servers or arguments.commits:
            parser.error("--write publishes the standard comparison; omit --quick, --servers and --commits")
        if arguments.rounds and arguments.rounds < MIN_ROUNDS:
            parser.error(f"a published ratio needs {MIN_ROUNDS} rounds; raise --rounds, or omit --write")
    needs_profile = any(WORKLOADS[name].setup is not Setup.PLAIN for name in arguments.names or WORKLOADS)
    if (arguments.write or needs_profile) and (missing := production.missing_requirements()):
        parser.error(f"the production profile requires {', '.join(missing)}; select other rows, without --write")
    return arguments


def main() -> int:
    arguments = parse_arguments()
    default = [name for name, workload in WORKLOADS.items() if not (arguments.quick and workload.kind is Kind.CHECK)]
    names, plan = list(dict.fromkeys(arguments.names or default)), QUICK if arguments.quick else Plan()
    if arguments.rounds:
        plan = dataclasses.replace(plan, fewest_rounds=arguments.rounds, most_rounds=arguments.rounds)
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # A normal exit also stops the members.
    build(names)
    commits = {f"{OARLOCK} {commit}": oarlock_at(commit) for commit in arguments.commits}
    return 0 if run(names, commits | find_servers(arguments.servers), plan, write=arguments.write) else 1


if __name__ == "__main__":
    sys.exit(main())
