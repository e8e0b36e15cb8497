"""Runs a part of the long tests (`make test-long PART=... [HOURS=N]`), and records the result in the manual.

A part is a list of scenarios. After an interruption, the next run on the same commit resumes with the first unfinished
scenario. The result is written when all scenarios have finished. It names a commit, so the sources must be committed.

With FIXED=1, a run on a later commit repeats the scenarios that failed, and runs those that have no result yet. The
result keeps the first commit, and also names these scenarios and their commit. A failed scenario cannot be repeated on
the same commit, because that would hide the failure.
"""

from __future__ import annotations

import argparse
import datetime
import json
import math
import os
import pathlib
import re
import shutil
import statistics
import subprocess
import sys
import time
import tomllib
import xml.etree.ElementTree as ElementTree
from collections import Counter
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from tools import evidence
from tools.ci import rotation, tiers

Result = dict[str, Any]  # `passed`, `seconds`, `counts`; perhaps `tests` that passed, and `pauses` of clients
Scenarios = Mapping[str, Callable[[], Result]]

E2E = {  # a file, or some of its tests, on a Kubernetes of its own
    "first road": ("tests/e2e/test_smoke.py",),
    "kubectl raft": ("tests/e2e/test_kubectl_raft.py",),
    **rotation.SCENARIOS,
    "dual stack": ("tests/e2e/scenarios/ipv6.py", "-k", "dual"),
    "cert-manager": ("tests/e2e/scenarios/cert_manager.py",),  # Its build takes too long for the rotation.
}
CHAOS = ("oracles", "processes", "partitions", "disks", "clocks", "bytes", "snapshots", "membership", "power_cuts")
APPLICATIONS = ("patroni", "coredns", "client_libraries", "vault", "juicefs")
KUBERNETES = {  # Each of these files tests a Kubernetes whose store is Oarlock.
    "operator": "tests/e2e/test_smoke.py",
    "faults": "tests/etcd/kubernetes/faults.py",
    "migration": "tests/etcd/kubernetes/migration.py",
    "import by the operator": "tests/e2e/etcd_import.py",
    "one hour": "tests/etcd/kubernetes/soak.py",
}
KUBERNETES_PACKAGES = tiers.ROOT / "tests/etcd/kubernetes/integration.toml"
PERMISSIONS_CHECK = "rights"  # This step reads the audit logs of all e2e scenarios, and is not counted as one of them.
IN_BACKGROUND = ("one hour",)  # These scenarios mostly wait, so they run while the others do.
PARTS = ("e2e", "chaos", "alerts", "etcd", "kubernetes", "large-store", "limits", "mutants", "soak")
ETCD_WORKERS = str(2 * int(tiers.CORES))  # With more, the tests that have tight time limits lack processor time.


def scenarios(part: str, hours: float, earlier: Mapping[str, Result]) -> Scenarios:
    """`earlier` has the results of the run that FIXED=1 continues."""
    if part == "e2e":
        tested = {name: partial(pytest, part, name, *chosen, **rotation.SLOW_DNS) for name, chosen in E2E.items()}
        built = {"cert-manager": partial(after_build, "tools.kube.cert_manager", tested["cert-manager"])}
        return {**tested, **built, PERMISSIONS_CHECK: check_permissions}
    if part == "chaos":
        files = {name: f"tests/chaos/test_{name}.py" for name in CHAOS}
        files["simulated power cuts"] = "tests/simulation/test_power_cuts.py"
        return {name: partial(pytest, part, name, file) for name, file in files.items()}
    if part == "large-store":
        return {"three voters": large_store}
    if part == "limits":
        paths = sorted((tiers.ROOT / "tests/chaos/limits").glob("test_*.py"))
        return {path.stem.removeprefix("test_"): partial(limits, path) for path in paths}
    if part == "alerts":
        return {"every alert": alerts}
    if part == "etcd":
        tested = {name: partial(etcd, name, *chosen) for name, chosen in etcd_scenarios().items()}
        installed = partial(after_build, "tests.etcd.applications.installation", tested["applications"])
        return {**tested, "applications": installed}
    if part == "kubernetes":
        return {name: partial(kubernetes, name, *chosen) for name, chosen in kubernetes_scenarios().items()}
    if part == "mutants":
        return {group: partial(mutants, names, earlier.get(group, {})) for group, names in mutant_groups().items()}
    return {f"hour {n + 1}": partial(soak, min(1.0, hours - n)) for n in range(math.ceil(hours))}


def main() -> int:
    parser = argparse.ArgumentParser(usage=f"make test-long PART={'|'.join(PARTS)} [HOURS=N] [FIXED=1]")
    parser.add_argument("part", choices=PARTS)
    parser.add_argument("hours", nargs="?", type=float, default=0.0, help="how long the part soak runs")
    parser.add_argument("--fixed", action="store_true", help="repeat the scenarios that failed on an earlier commit")
    arguments = parser.parse_args()
    part, hours = arguments.part, arguments.hours
    if (part == "soak") != (hours > 0):
        parser.error("soak needs HOURS=N, a number above 0; the other parts take none")
    commit = evidence.head()
    tiers.LOGS.mkdir(parents=True, exist_ok=True)
    for tier in (*tiers.TIERS, tiers.ALERTS, tiers.KUBERNETES_STORE):
        if tier.name == part:
            tiers.prepare_tier(tier)
            if part == "e2e":
                tiers.next_images()
    progress = tiers.ROOT / f"build/long-{part}.json"
    earlier = json.loads(progress.read_text())["results"] if arguments.fixed and progress.exists() else {}
    results = run(scenarios(part, hours, earlier), commit, progress, fixed=arguments.fixed)
    ended = evidence.Run(
        part,
        json.loads(progress.read_text())["commit"][:12],
        datetime.datetime.now(datetime.UTC).date().isoformat(),
        "passed" if all(result["passed"] for result in results.values()) else "failed",
        summarize_results(results),
    )
    evidence.write(ended)
    if ended.outcome == "passed":
        progress.unlink()
    print(f"{part} {ended.outcome}: {ended.figures}\nwritten to {evidence.PAGE}")
    return 0 if ended.outcome == "passed" else 1


def run(chosen: Scenarios, commit: str, progress: pathlib.Path, *, fixed: bool = False) -> dict[str, Result]:
    """Returns each scenario's result. Earlier results in `progress` are kept if they are of this commit, or `fixed`."""
    stored = json.loads(progress.read_text()) if progress.exists() else {}
    if fixed and not stored:
        raise SystemExit(f"FIXED=1 needs the results of an earlier run, and {progress} does not exist")
    first = stored["commit"] if fixed else commit
    results: dict[str, Result] = stored["results"] if stored.get("commit") == first else {}
    if results:
        print(f"{len(results)} scenarios have a result already; delete {progress} to run all of them", flush=True)

    def is_due(name: str) -> bool:
        earlier = results.get(name)
        return earlier is None or (
            not earlier["passed"] and earlier.get("repeated_on", earlier.get("ran_on", first)) != commit
        )

    with ThreadPoolExecutor() as background:
        started = {name: background.submit(chosen[name]) for name in chosen if name in IN_BACKGROUND and is_due(name)}
        for name, scenario in chosen.items():
            if is_due(name):
                later = {"repeated_on" if name in results else "ran_on": commit} if commit != first else {}
                results[name] = {**(started[name].result() if name in started else scenario()), **later}
                evidence.refuse_changes(commit)  # The result is worthless if the sources changed during the scenario.
                progress.write_text(json.dumps({"commit": first, "results": results}))
            print(f"{name}: {'passed' if results[name]['passed'] else 'FAILED'}", flush=True)
    return results


def summarize_results(results: Mapping[str, Result]) -> str:
    """The figures of all scenarios together, in words."""
    counts: Counter[str] = Counter()
    for result in results.values():
        counts.update(result["counts"])
    minutes = sum(result["seconds"] for result in results.values()) / 60
    figures = ", ".join([*(f"{count:,} {what}" for what, count in counts.items()), f"{minutes:.0f} minutes"])
    if pauses := [(seconds, name) for result in results.values() for seconds, name in result.get("pauses", ())]:
        median, (longest, cause) = statistics.median(seconds for seconds, _ in pauses), max(pauses)
        figures += f"; median client pause {median:.1f} s, longest {longest:.1f} s ({cause})"
    repeated: dict[str, list[str]] = {}
    for name, result in results.items():
        if result["passed"] and "repeated_on" in result:
            parts = result.get("repeated_parts") or [name]
            repeated.setdefault(result["repeated_on"][:12], []).extend(f'"{part}"' for part in parts)
    for commit, names in repeated.items():
        figures += f"; {', '.join(names)} failed at first, and passed on `{commit}` after a fix"
    later = [result["ran_on"] for name, result in results.items() if "ran_on" in result and name != PERMISSIONS_CHECK]
    for commit, count in Counter(commit[:12] for commit in later).items():
        figures += f"; {count} of the scenarios ran on `{commit}`"
    if failed := [name for name, result in results.items() if not result["passed"]]:
        figures += f"; failed: {', '.join(failed)}"
    return figures


# -- kinds of scenarios ------------------------------------------------------------------------------------------------


def pytest(part: str, name: str, *arguments: str, **environment: str) -> Result:
    """Its tests have to pass, all of them: one that was skipped has not."""
    report, loads, audit = log_of(part, name, "xml"), log_of(part, name, "loads"), log_of(part, name, "audit")
    for old in (report, loads, audit):
        old.unlink(missing_ok=True)
    stored = {"OARLOCK_LOADS": str(loads), "OARLOCK_AUDIT": str(audit)}
    command = [sys.executable, "-m", "pytest", "-q", "-s", "--level=long", f"--junitxml={report}", *arguments]
    began = time.monotonic()
    code = subprocess.run(command, env={**os.environ, **environment, **stored}, cwd=tiers.ROOT).returncode
    seconds = time.monotonic() - began
    if code and (dumped := tiers.LOGS / part).exists():  # the next scenario writes to the same place
        shutil.copytree(dumped, log_of(part, name, "failed"), dirs_exist_ok=True)
    passed = outcomes(report)
    seen = [json.loads(line) for line in loads.read_text().splitlines()] if loads.exists() else []
    pauses = [pause for load in seen for pause in load["pauses"]]
    counts = {"scenarios": 1, "disturbances": len(pauses), "writes acknowledged": sum(s["acknowledged"] for s in seen)}
    return {
        "passed": code == 0 and all(passed.values()),
        "seconds": seconds,
        "tests": [test for test, succeeded in passed.items() if succeeded],
        "counts": counts,
        "pauses": pauses,
    }


def after_build(module: str, scenario: Callable[[], Result]) -> Result:
    """Builds a program that only this scenario needs, so that the scenarios before it need not wait for the build."""
    tiers.prepare(sys.executable, "-m", module)
    return scenario()


def outcomes(report: pathlib.Path) -> dict[str, bool]:
    """Of each test of a JUnit report, as path::name[id]: has it passed?"""
    passed_by_name: dict[str, bool] = {}
    for case in ElementTree.parse(report).iter("testcase") if report.exists() else ():
        name = f"{case.get('classname', '').replace('.', '/')}.py::{case.get('name')}"
        bad = any(child.tag in ("failure", "error", "skipped") for child in case)
        passed_by_name[name] = passed_by_name.get(name, True) and not bad
    return passed_by_name


def log_of(part: str, name: str, kind: str) -> pathlib.Path:
    return tiers.LOGS / f"long-{part}-{name.replace(', ', '-').replace(' ', '-')}.{kind}"


def check_permissions() -> Result:
    """Over all scenarios together: was the operator refused anything, and does it have a right that it never used?"""
    import yaml
    from tests.e2e import audit

    logs = [log for name in E2E if (log := log_of("e2e", name, "audit")).exists()]
    full_log = tiers.LOGS / "long-e2e.audit"
    full_log.write_text("".join(log.read_text() for log in logs))
    manifests = list(yaml.safe_load_all((tiers.ROOT / "manifests/install.yaml").read_text()))
    report = audit.report(full_log, audit.rules_of(manifests))
    print(
        f"{report.requests} requests of the operator in {len(logs)} of {len(E2E)} scenarios", *report.refusals, sep="\n"
    )
    print(*(f"never used: {permission}" for permission in report.unused), sep="\n", flush=True)
    passed = report.sound and len(logs) == len(E2E)
    return {"passed": passed, "seconds": 0, "counts": {}}


def alerts() -> Result:
    """Several at a time: most of it is waiting."""
    from tests.alerts.scenarios import ELSEWHERE

    tests = ("tests/alerts/scenarios.py", *sorted(set(ELSEWHERE.values())))
    result = pytest("alerts", "faults", "-n", "4", "--dist", "worksteal", *tests)
    return {**result, "counts": {"faults": len(result["tests"])}}


def large_store() -> Result:
    """The recorded result must be that of the full size, even if the caller's environment selects a smaller one."""
    sizes = {"OARLOCK_TEST_STORE_GB": "5", "OARLOCK_TEST_MEMORY_MIB": "1024"}
    result = pytest("large-store", "three voters", "tests/chaos/large_store.py", **sizes)
    return {**result, "counts": {"GB of data": int(sizes["OARLOCK_TEST_STORE_GB"])}}


def limits(path: pathlib.Path) -> Result:
    result = pytest("limits", path.stem, str(path))
    return {**result, "counts": {"tests passed": len(result["tests"])}}


def etcd_scenarios() -> dict[str, tuple[str, ...]]:
    """Returns pytest's arguments. The other tests need more processor time, so fewer of them run in parallel."""
    suites = "tests/etcd/suites/test_suites.py"
    return {
        "suites of etcd and Kubernetes": ("-n", ETCD_WORKERS, "--dist", "worksteal", suites),
        "other tests": (*tiers.WAITING, "tests/etcd", f"--ignore={suites}"),
        "applications": (*tiers.WAITING, *(f"tests/etcd/applications/{name}.py" for name in APPLICATIONS)),
    }


def etcd(name: str, *arguments: str) -> Result:
    """The recorded result must be Oarlock's, even if the caller's environment selects a real etcd."""
    result = pytest("etcd", name, *arguments, OARLOCK_SUITE_SERVER="oarlock")
    return {**result, "counts": {"tests passed": len(result["tests"])}}


def kubernetes_scenarios() -> dict[str, tuple[str, ...]]:
    """Returns pytest's arguments. Each package of Kubernetes' integration tests is a scenario of its own.

    At most one test runs per core, because TestPatchConflicts keeps a core busy, and its requests time out after 34 s.
    """
    integration = ("-n", tiers.CORES, "--dist", "worksteal", "tests/etcd/kubernetes/integration.py")
    packages = tomllib.loads(KUBERNETES_PACKAGES.read_text())
    return {
        **{f"package {name}": (*integration, "-k", f"package-{name}") for name in packages},
        **{name: (path,) for name, path in KUBERNETES.items()},
    }


def kubernetes(name: str, *arguments: str) -> Result:
    dump = str(tiers.LOGS / "kubernetes")
    result = pytest("kubernetes", name, *arguments, OARLOCK_KUBE_STORE="oarlock", OARLOCK_DUMP=dump)
    return {**result, "counts": {"tests passed": len(result["tests"])}, "pauses": []}


def mutant_groups() -> dict[str, list[str]]:
    """Returns the names of the mutants in each scenario. An interrupted run has to repeat only one of these groups."""
    from tests.mutants.catalog import FEATURES, PACKAGES, mutants_of

    files = {**{package: (package,) for package in PACKAGES}, "features": FEATURES}
    return {group: [mutant.name for file in files[group] for mutant in mutants_of(file)] for group in files}


def mutants(group: list[str], earlier: Result) -> Result:
    """Runs a group, or only its mutants that survived the `earlier` run. The last line of the output has the counts."""
    began, last, survivors, names = time.monotonic(), "", [], earlier.get("survivors", [])
    command = [sys.executable, "-m", "tests.mutants", *(names or group)]
    process = subprocess.Popen(command, cwd=tiers.ROOT, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    for last in process.stdout:
        print(last, end="", flush=True)
        survivors += re.findall(r"^(\S.*?) +SURVIVED", last)
    counts = {what: int(count) for what, count in re.findall(r"(\w+) (\d+)", last)}
    passed = process.wait() == 0 and counts.get("survived") == 0
    result = {"passed": passed, "seconds": time.monotonic() - began, "counts": counts, "survivors": survivors}
    if names and "survived" in counts:
        total = earlier["counts"]["mutants"]
        counts.update(mutants=total, caught=total - counts["survived"])
        result.update(
            seconds=result["seconds"] + earlier["seconds"], repeated_parts=earlier.get("repeated_parts", names)
        )
    return result


def soak(hours: float) -> Result:
    """Stories of seeds that were never told, and beside them the recipes on members that are killed."""
    from tests.simulation.soak import soak as run_soak

    began = time.time()
    longer = {**os.environ, "OARLOCK_RECIPES_SECONDS": str(hours * 3600)}
    command = [sys.executable, "-m", "pytest", "-q", "-o", "timeout=0", "tests/integration/client/test_recipes.py"]
    recipes = subprocess.Popen(command, env=longer, cwd=tiers.ROOT)
    os.nice(10)  # the stories have no clock; the recipes' members must answer in time
    try:
        totals = run_soak(hours, began)
    finally:
        code = recipes.wait()
    counts = {
        "simulation runs": totals["seeds"],
        "failed": totals["failed"],
        "writes acknowledged": totals["acknowledged"],
    }
    return {"passed": not totals["failed"] and code == 0, "seconds": time.time() - began, "counts": counts}


if __name__ == "__main__":
    sys.exit(main())
