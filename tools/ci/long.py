"""Runs the long tests (`make test-long [PART=...]`), and records the results in the manual.

A part is a list of scenarios. Each result is recorded in the repository when its scenario ends, so a later run
continues with the remaining scenarios, in any clone. A result names a commit, so the sources must be committed.
tests/README.md describes the options.
"""

import argparse
import datetime
import json
import math
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tempfile
import time
import tomllib
import xml.etree.ElementTree as ElementTree
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import yaml
from tests.e2e import audit
from tools.ci import evidence, long_results, tiers
from tools.ci import run as runner
from tools.ci.long_results import Result
from tools.programs import prometheus

Scenarios = Mapping[str, Callable[[], Result]]

# Real clusters cache a failed DNS lookup for 30 s. The e2e tier uses 1 s to save time.
SLOW_DNS = {"OARLOCK_DNS_SECONDS": "30"}
E2E = {  # These are pytest's arguments for each scenario. Each scenario gets its own Kubernetes.
    "first road": ("tests/e2e/test_smoke.py",),
    "oldest Kubernetes": ("tests/e2e/test_smoke.py", "--oldest-kubernetes"),  # This scenario needs micromamba.
    "other tests": ("tests/e2e", "--ignore=tests/e2e/test_smoke.py"),
    "operations": ("tests/e2e/scenarios/operations_manual.py",),
    "README": ("tests/e2e/scenarios/readme.py",),
    "founding": ("tests/e2e/scenarios/bootstrap.py",),
    "scaling": ("tests/e2e/scenarios/scaling.py", "-k", "plain or leftover"),
    "scaling, operator killed": ("tests/e2e/scenarios/scaling.py", "-k", "killed"),
    "rolling": ("tests/e2e/scenarios/rolling_update.py", "-k", "plain"),
    "rolling, operator killed": ("tests/e2e/scenarios/rolling_update.py", "-k", "killed"),
    "Pod names": ("tests/e2e/scenarios/pod_names.py",),
    "volumes": ("tests/e2e/scenarios/volumes.py", "-k", "not killed"),
    "volumes, operator killed": ("tests/e2e/scenarios/volumes.py", "-k", "killed"),
    "disks on purpose": ("tests/e2e/scenarios/storage.py",),
    "nodes": ("tests/e2e/scenarios/nodes.py", "-k", "not killed"),
    "nodes, operator killed": ("tests/e2e/scenarios/nodes.py", "-k", "killed"),
    "evictions": ("tests/e2e/scenarios/evictions.py",),
    "impairments": ("tests/e2e/scenarios/impairments.py",),
    "sick members": ("tests/e2e/scenarios/sick_members.py",),
    "frozen rotation": ("tests/e2e/scenarios/frozen_rotation.py",),
    "updates in outages": ("tests/e2e/scenarios/updates_in_outages.py",),
    "repairs": ("tests/e2e/scenarios/repairs.py",),
    "diagnosis": ("tests/e2e/scenarios/diagnosis.py",),
    "recovery": ("tests/e2e/scenarios/recovery.py",),
    "copies": ("tests/e2e/scenarios/copies.py", "-k", "today or deleted"),
    "copies of a release": ("tests/e2e/scenarios/copies.py", "-k", "old"),
    "rebirth": ("tests/e2e/scenarios/recreate.py",),
    "operators": ("tests/e2e/scenarios/operator_lifecycle.py",),
    "helm": ("tests/e2e/scenarios/helm.py",),
    "production": ("tests/e2e/scenarios/production.py", "-k", "TestExample"),
    "charts from 0.7.0": ("tests/e2e/scenarios/production.py", "-k", "TestRelease"),
    "dashboard": ("tests/e2e/scenarios/dashboard.py",),
    "clouds": ("tests/e2e/scenarios/cloud_faults.py",),
    "machines": ("tests/e2e/scenarios/machines.py",),
    "encryption": ("tests/e2e/scenarios/tls.py",),
    "IPv6": ("tests/e2e/scenarios/ipv6.py", "-k", "single"),
    "access": ("tests/e2e/scenarios/auth.py", "tests/e2e/scenarios/console.py"),
    "secure defaults": ("tests/e2e/scenarios/secure_defaults.py",),
    "secure upgrade": ("tests/e2e/scenarios/secure_upgrade.py",),
    "securing a cluster": ("tests/e2e/scenarios/securing.py",),
    "pods": ("tests/e2e/scenarios/pod_settings.py",),
    "restricted namespace": ("tests/e2e/scenarios/restricted_namespace.py",),
    "policies": ("tests/e2e/scenarios/policies.py",),
    "backups": ("tests/e2e/scenarios/backups.py",),
    "backup records": ("tests/e2e/scenarios/backup_records.py",),
    "bucket": ("tests/e2e/scenarios/restore_from_store.py",),
    "Azure": ("tests/e2e/scenarios/azure.py",),
    "archive": ("tests/e2e/scenarios/archive.py",),
    "downgrades": ("tests/e2e/scenarios/downgrades.py",),
    "upgrades": ("tests/e2e/scenarios/upgrades.py", "-k", "is_upgraded or fixed_image"),
    "upgrade and rollback": ("tests/e2e/scenarios/upgrades.py", "-k", "upgrade_and_rollback"),
    "upgrade beside a dead Node": ("tests/e2e/scenarios/upgrades.py", "-k", "five_members"),
    "upgrade with a stop": ("tests/e2e/scenarios/upgrade_with_stop.py",),
    "dual stack": ("tests/e2e/scenarios/ipv6.py", "-k", "dual"),
    "cert-manager": ("tests/e2e/scenarios/cert_manager.py",),
}
POWER_CUTS = "tests/simulation/test_power_cuts.py"  # The part `chaos` runs this file.
# The part `tiers` runs these tiers completely. Each of the other tiers has its own part, or no long tests.
COMPLETE_TIERS = (
    *("unit", "property", "simulation", "integration"),
    *("operator", "charts", "console", "apiserver"),
)
SOAK_HOURS = 1.0
APPLICATIONS = ("patroni", "coredns", "client_libraries", "vault", "juicefs")
KUBERNETES = {  # Each of these files tests a Kubernetes whose store is Oarlock.
    "operator": "tests/e2e/test_smoke.py",
    "faults": "tests/etcd/kubernetes/faults.py",
    "migration": "tests/etcd/kubernetes/migration.py",
    "import by the operator": "tests/e2e/etcd_import.py",
    "one hour": "tests/etcd/kubernetes/soak.py",
}
KUBERNETES_PACKAGES = tiers.ROOT / "tests/etcd/kubernetes/integration.toml"
ETCD_WORKERS = str(2 * int(tiers.CORES))  # With more, the tests that have tight time limits lack processor time.


def scenarios(part: str, hours: float, earlier: Mapping[str, Result]) -> Scenarios:
    """`earlier` has the results of the run that FIXED=1 continues."""
    if part == "tiers":
        return {tier.name: partial(complete_tier, tier) for tier in tiers.TIERS if tier.name in COMPLETE_TIERS}
    if part == "e2e":
        tested = {name: partial(e2e, name, *chosen) for name, chosen in E2E.items()}
        built = {"cert-manager": partial(after_build, "tools.kube.cert_manager", tested["cert-manager"])}
        return {**tested, **built}
    if part == "chaos":
        paths = sorted((tiers.ROOT / "tests/chaos").glob("test_*.py"))
        files = {**{path.stem.removeprefix("test_"): str(path) for path in paths}, "simulated power cuts": POWER_CUTS}
        return {name: partial(pytest, part, name, file) for name, file in files.items()}
    if part == "large-store":
        return {"three voters": large_store}
    if part == "limits":
        paths = sorted((tiers.ROOT / "tests/chaos/limits").glob("test_*.py"))
        return {path.stem.removeprefix("test_"): partial(counted_file, part, path) for path in paths}
    if part == "alerts":
        return {"every alert": alerts, "rules and dashboard": rules_and_dashboard}
    if part == "deployment":
        paths = [tiers.ROOT / path for path in tiers.DEPLOYMENT.paths]
        return {path.stem: partial(counted_file, part, path) for path in paths}
    if part == "etcd":
        tested = {name: partial(etcd, name, *chosen) for name, chosen in etcd_scenarios().items()}
        installed = partial(after_build, "tests.etcd.applications.installation", tested["applications"])
        return {**tested, "applications": installed}
    if part == "kubernetes":
        return {name: partial(kubernetes, name, *chosen) for name, chosen in kubernetes_scenarios().items()}
    if part == "mutants":
        return {group: partial(mutants, names, earlier.get(group, {})) for group, names in mutant_groups().items()}
    return {f"hour {n + 1}": partial(soak, min(1.0, hours - n)) for n in range(math.ceil(hours))}


def parse_arguments(argv: list[str]) -> argparse.Namespace:
    usage = f'make test-long [PART={"|".join(evidence.PARTS)}] [HOURS=N] [ONLY="NAME;NAME"] [MINUTES=N] [FIXED=1]'
    parser = argparse.ArgumentParser(usage=usage)
    parser.add_argument("part", nargs="?", choices=evidence.PARTS, help="the default is every part")
    parser.add_argument("--hours", type=float, help=f"how long the part soak runs (default: {SOAK_HOURS:g})")
    parser.add_argument("--only", help="run only these scenarios, whose names are separated by semicolons")
    parser.add_argument("--minutes", type=float, default=math.inf, help="start no scenario after this time")
    parser.add_argument("--fixed", action="store_true", help="do not repeat scenarios that passed on other sources")
    arguments = parser.parse_args(argv)
    if arguments.hours is not None and not (arguments.part in (None, "soak") and 0 < arguments.hours < math.inf):
        parser.error("HOURS must be a number above 0, and applies only to the part soak")
    if arguments.only and not arguments.part:
        parser.error("ONLY names scenarios of one part, so it needs PART")
    if not arguments.minutes >= 0:
        parser.error("MINUTES must be 0 or more")
    return arguments


def main(argv: list[str], clock: Callable[[], float] = time.monotonic) -> int:
    arguments = parse_arguments(argv)
    deadline = clock() + 60 * arguments.minutes
    parts = [arguments.part] if arguments.part else evidence.PARTS
    failed = [part for part in parts if not run_part(part, arguments, lambda: clock() < deadline)]
    if failed:
        print(f"These parts have failures: {', '.join(failed)}.")
        print("A failed scenario runs again only after the sources have changed. Commit a fix, and add FIXED=1.")
    print(f"To keep the results, commit {evidence.RESULTS} and {evidence.PAGE.relative_to(evidence.ROOT)}.")
    return 1 if failed else 0


def run_part(part: str, arguments: argparse.Namespace, has_time: Callable[[], bool]) -> bool:
    """Runs the scenarios of a part that are due. Returns False if the part has a failure."""
    fixed = arguments.fixed
    commit, sources, stored = evidence.tested_commit(), evidence.source_hash(), long_results.read(part)
    known = scenarios(part, arguments.hours or SOAK_HOURS, stored if fixed else {})
    names = [name.strip() for name in arguments.only.split(";")] if arguments.only else list(known)
    if unknown := [name for name in names if name not in known]:
        raise SystemExit(f"{part} has no scenario {unknown[0]!r}; ONLY accepts these names: {';'.join(known)}")
    # The result of a removed scenario is dropped, but a shorter soak must not hide a failure on the same sources.
    results = {name: result for name, result in stored.items() if name in known or result["sources"] == sources}

    def due(among: Iterable[str]) -> Scenarios:
        return {name: known[name] for name in among if long_results.is_due(results.get(name), sources, fixed=fixed)}

    if due(names) and has_time():
        prepare(part)
    for name, scenario in due(names).items():
        if not has_time():
            break
        result = scenario()
        evidence.refuse_changes(commit)  # The result is worthless if the sources changed during the scenario.
        result.pop("tests", None)
        commits = {**result.get("commits", {}), commit: datetime.datetime.now(datetime.UTC).isoformat()}
        result = long_results.with_failed_attempts(result, results.get(name))
        results[name] = {**result, "sources": sources, "commits": commits}
        print(f"{name}: {'passed' if result['passed'] else 'FAILED'}", flush=True)
        record(part, known, results)
    print(f"Scenarios left to run in {part}: {';'.join(due(known)) or 'none'}")
    if not results:
        return True
    row = record(part, known, results)
    print(f"{part} {row.outcome} on {row.commit}: {row.figures}")
    return row.outcome != "failed"


def prepare(part: str) -> None:
    tiers.LOGS.mkdir(parents=True, exist_ok=True)
    for tier in (*tiers.TIERS, tiers.ALERTS, tiers.DEPLOYMENT, tiers.KUBERNETES_STORE):
        if tier.name == part:
            tiers.prepare_tier(tier)
            if part == "e2e":
                tiers.next_images()


def record(part: str, known: Scenarios, results: Mapping[str, Result]) -> evidence.Run:
    """Writes the results of a part and its row on the page, and returns that row."""
    long_results.write(part, results)
    row = long_results.summarize(part, known, results)
    if part == "e2e" and row.outcome == "passed":
        row = long_results.summarize(part, known, results, check_permissions(results.values()))
    evidence.write(row)
    return row


# -- kinds of scenarios ------------------------------------------------------------------------------------------------


def pytest(part: str, name: str, *arguments: str, **environment: str) -> Result:
    """Runs a scenario with pytest. All of its tests must pass, and a skipped test counts as a failure."""
    report, loads, audit_log = log_of(part, name, "xml"), log_of(part, name, "loads"), log_of(part, name, "audit")
    for old in (report, loads, audit_log):
        old.unlink(missing_ok=True)
    stored = {"OARLOCK_LOADS": str(loads), "OARLOCK_AUDIT": str(audit_log)}
    files = tempfile.mkdtemp(prefix="oarlock-long-")  # pytest's default directory survives only two more runs.
    options = ("-q", "-s", "--level=long", f"--junitxml={report}", f"--basetemp={files}")
    command = [sys.executable, "-m", "pytest", *options, *arguments]
    started_at = time.monotonic()
    code = subprocess.run(command, env={**os.environ, **environment, **stored}, cwd=tiers.ROOT).returncode
    seconds = time.monotonic() - started_at
    if code:
        print(f"The files of the failed tests are in {files}.", flush=True)
    else:
        shutil.rmtree(files, ignore_errors=True)
    if code and (dumped := tiers.LOGS / part).exists():  # The next scenario writes to the same directory.
        shutil.copytree(dumped, log_of(part, name, "failed"), dirs_exist_ok=True)
    passed = outcomes(report)
    seen = [json.loads(line) for line in loads.read_text().splitlines()] if loads.exists() else []
    pauses = [pause for load in seen for pause in load["pauses"]]
    counts = {"scenarios": 1, "disturbances": len(pauses), "writes acknowledged": sum(s["acknowledged"] for s in seen)}
    is_passed = code == 0 and all(passed.values())
    return {
        "passed": is_passed,
        "seconds": seconds,
        "tests": [test for test, succeeded in passed.items() if succeeded],
        "counts": counts,
        "pauses": pauses,
        **({"failure": first_failure(report) or f"pytest exited with status {code}"} if not is_passed else {}),
    }


def complete_tier(tier: tiers.Tier) -> Result:
    """Runs a tier at the level `long`. A skipped test is a failure."""
    options = (*tier.options, "--level=long", f"--ignore={POWER_CUTS}")
    result = runner.run(replace(tier, options=options, cpu_bound=False, limit_minutes=120))
    runner.print_result(result)
    passed = result.state == "ran" and not result.skipped
    failure = {} if passed else {"failure": next(iter((*result.failures, *result.skips)), result.why)}
    return {"passed": passed, "seconds": result.seconds, "counts": {"tests passed": result.passed}, **failure}


def after_build(module: str, scenario: Callable[[], Result]) -> Result:
    """Builds a program that only this scenario needs, so that the scenarios before it need not wait for the build."""
    tiers.prepare(sys.executable, "-m", module)
    return scenario()


def outcomes(report: pathlib.Path) -> dict[str, bool]:
    """Returns whether each test in a JUnit report has passed. The keys have the form path::name[id]."""
    passed_by_name: dict[str, bool] = {}
    for case in ElementTree.parse(report).iter("testcase") if report.exists() else ():
        name = f"{case.get('classname', '').replace('.', '/')}.py::{case.get('name')}"
        bad = any(child.tag in ("failure", "error", "skipped") for child in case)
        passed_by_name[name] = passed_by_name.get(name, True) and not bad
    return passed_by_name


def first_failure(report: pathlib.Path) -> str:
    """Returns the name and the message of the first test in a JUnit report that has not passed."""
    for case in ElementTree.parse(report).iter("testcase") if report.exists() else ():
        for child in case:
            if child.tag in ("failure", "error", "skipped"):
                return f"{case.get('name')}: {child.get('message', '')[: runner.MESSAGE_CHARACTERS]}"
    return ""


def log_of(part: str, name: str, kind: str) -> pathlib.Path:
    return tiers.LOGS / f"long-{part}-{name.replace(', ', '-').replace(' ', '-')}.{kind}"


def e2e(name: str, *arguments: str) -> Result:
    """The result lists the permissions that the operator used. A denied request or a missing audit log is a failure."""
    result = pytest("e2e", name, *arguments, **SLOW_DNS)
    log, rules = log_of("e2e", name, "audit"), operator_rules()
    if not log.exists():
        print(f"The scenario did not write its audit log to {log}.", flush=True)
        return {"failure": "there is no audit log", **result, "passed": False}
    report = audit.report(log, rules)
    for refusal in report.refusals:
        print(f"The operator was denied: {refusal}", flush=True)
    used = sorted(map(str, set(audit.granted(rules)) - set(report.unused)))
    denied = {"failure": f"the operator was denied: {next(iter(report.refusals))}"} if report.refusals else {}
    return {**denied, **result, "passed": result["passed"] and not report.refusals, "permissions": used}


def check_permissions(results: Iterable[Result]) -> list[str]:
    """Returns a message for each permission of the operator that none of the e2e scenarios has used."""
    used = {permission for result in results for permission in result["permissions"]}
    return [f"unused permission to {name}" for name in sorted(set(map(str, audit.granted(operator_rules()))) - used)]


def operator_rules() -> list[dict[str, Any]]:
    return audit.rules_of(yaml.safe_load_all((tiers.ROOT / "manifests/install.yaml").read_text()))


def alerts() -> Result:
    """Runs the alert scenarios in parallel, because they mostly wait."""
    from tests.alerts.scenarios import ELSEWHERE

    tests = ("tests/alerts/scenarios.py", *sorted(set(ELSEWHERE.values())))
    result = pytest("alerts", "faults", "-n", "4", "--dist", "worksteal", *tests, **with_prometheus_3())
    return {**result, "counts": {"faults": len(result["tests"])}}


def rules_and_dashboard() -> Result:
    """Repeats the tests of the charts that need Prometheus, which CI runs with version 2."""
    chosen = ("tests/charts", "-k", "alert or dashboard or monitoring or job_label")
    result = pytest("alerts", "rules", *tiers.PARALLEL, *chosen, **with_prometheus_3())
    return {**result, "counts": {"tests passed": len(result["tests"])}}


def with_prometheus_3() -> dict[str, str]:
    return {"PATH": f"{prometheus.programs()}{os.pathsep}{os.environ['PATH']}"}


def large_store() -> Result:
    """The recorded result must be that of the full size, even if the caller's environment selects a smaller one."""
    sizes = {"OARLOCK_TEST_STORE_GB": "5", "OARLOCK_TEST_MEMORY_MIB": "1024"}
    result = pytest("large-store", "three voters", "tests/chaos/large_store.py", **sizes)
    return {**result, "counts": {"GB of data": int(sizes["OARLOCK_TEST_STORE_GB"])}}


def counted_file(part: str, path: pathlib.Path) -> Result:
    result = pytest(part, path.stem, str(path))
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

    At most one test runs per core, because a test fails if its kube-apiserver needs more than 10 s to start.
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
    started_at, last, survivors = time.monotonic(), "", []
    same_size = earlier.get("counts", {}).get("mutants") == len(group)
    names = earlier["survivors"] if same_size and set(earlier["survivors"]) <= set(group) else []
    command = [sys.executable, "-m", "tests.mutants", *(names or group)]
    process = subprocess.Popen(command, cwd=tiers.ROOT, stdout=subprocess.PIPE, text=True)
    assert process.stdout is not None
    for last in process.stdout:
        print(last, end="", flush=True)
        survivors += re.findall(r"^(\S.*?) +SURVIVED", last)
    counts = {what: int(count) for what, count in re.findall(r"(\w+) (\d+)", last)}
    passed = process.wait() == 0 and counts.get("survived") == 0
    result = {"passed": passed, "seconds": time.monotonic() - started_at, "counts": counts, "survivors": survivors}
    if not passed:
        result["failure"] = f"survived: {', '.join(survivors)}" if survivors else last.strip()
    if names and "survived" in counts:
        total = earlier["counts"]["mutants"]
        counts.update(mutants=total, caught=total - counts["survived"])
        result.update(seconds=result["seconds"] + earlier["seconds"], commits=earlier["commits"])
    return result


def soak(hours: float) -> Result:
    """Runs simulations with new seeds. In parallel, it runs the client recipes against members that are killed."""
    from tests.simulation.soak import soak as run_soak

    started_at = time.time()
    longer = {**os.environ, "OARLOCK_RECIPES_SECONDS": str(hours * 3600)}
    command = [sys.executable, "-m", "pytest", "-q", "-o", "timeout=0", "tests/integration/client/test_recipes.py"]
    recipes = subprocess.Popen(command, env=longer, cwd=tiers.ROOT)
    os.nice(10)  # The simulations use virtual time, but the recipes' members must respond in real time.
    try:
        totals = run_soak(hours, started_at)
    finally:
        code = recipes.wait()
    counts = {
        "simulation runs": totals["seeds"],
        "failed": totals["failed"],
        "writes acknowledged": totals["acknowledged"],
    }
    passed = not totals["failed"] and code == 0
    failure = {} if passed else {"failure": f"{totals['failed']} seeds failed, and the recipes exited with {code}"}
    return {"passed": passed, "seconds": time.time() - started_at, "counts": counts, **failure}


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
