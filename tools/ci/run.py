"""Runs and times the test tiers, and reports which tiers ran and why the others did not.

    python -m tools.ci.run all               runs every tier
    python -m tools.ci.run unit property     runs the named tiers
    python -m tools.ci.run --prepare e2e     only installs and builds what that tier needs

* The host's capabilities are checked first. A tier that the host cannot run is reported, and does not fail the run.
* A tier that `--must` names fails if it cannot run or skips a test. A wrong capability check therefore cannot make CI
  pass.
* A tier fails if it has no tests. A tier that exceeds its time limit is terminated, and fails.
* Tiers run one after another, because many tests measure reaction times. CPU-bound tiers run in parallel with the
  others, at the lowest priority.

The logs are in build/test-logs/TIER.log.
"""

import argparse
import contextlib
import os
import pathlib
import signal
import subprocess
import sys
import threading
import time
import xml.etree.ElementTree as ElementTree
from collections.abc import Collection
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field, replace

from tools.ci.host_capabilities import CannotRun, missing_packages
from tools.ci.tiers import EXTRAS, LOGS, ROOT, TIERS, NotPrepared, Tier, install, prepare_tier, pytest

COVERAGE_MARKER = "(at least "  # A log line with this text reports coverage, and is printed even if the tier passes.
SHUTDOWN_SECONDS = 60  # A tier has this long to stop the processes that it started.
LOWEST_PRIORITY = 19
NAMED_FAILURES = 3  # The summary names this many failed tests of each tier, because a CI service may keep only the end.
MESSAGE_CHARACTERS = 400

CPU_WAIT_MINUTES = 15  # A CPU-bound tier, or one of its tests, may wait this long for processor time.

interrupted = threading.Event()  # Only the main thread receives Ctrl-C, and passes it on through this event.


@dataclass
class Result:
    tier: Tier
    state: str = "ran"  # ran | failed | cannot
    why: str = ""
    seconds: float = 0.0
    processor_seconds: float = 0.0  # the sum over all cores
    prepared_seconds: float = 0.0
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    skips: list[str] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)


def skip_reason(tier: Tier) -> str:
    """Returns why the host cannot run a tier, or "" if no reason is known. This function installs nothing."""
    try:
        for check_requirement in tier.requirements:
            check_requirement()
        if tier.packages:
            missing_packages(tier.packages)
    except CannotRun as why:
        return str(why)
    return ""


def print_plan(tiers: Collection[Tier], skip_reasons: dict[str, str]) -> None:
    """Prints each tier with its expected duration, or with the reason why it will not run."""
    minutes = {tier.name: tier.minutes for tier in tiers if not skip_reasons[tier.name]}
    computing = sum(minutes.get(tier.name, 0) for tier in tiers if tier.cpu_bound)
    others = sum(minutes.values()) - computing
    total = max(others, computing + others / 2)  # The other tiers leave half of the processor time unused.
    print(f"{len(minutes)} tiers, about {total:.0f} minutes on two cores:")
    for tier in tiers:
        why = skip_reasons[tier.name]
        first = f"; the first time {tier.first_time}" if tier.first_time and not why else ""
        beside = ", beside the others" if tier.cpu_bound and others else ""
        print(f"    {tier.name:<12} {f'not run: {why}' if why else f'{minutes[tier.name]:g} min{beside}{first}'}")
    print("Each tier's result is printed when it finishes. Its output is in build/test-logs/.\n", flush=True)


def run(tier: Tier) -> Result:
    result = Result(tier)
    started_at = time.monotonic()
    try:
        prepare_tier(tier)
    except CannotRun as why:
        result.state, result.why = "cannot", str(why)
        return result
    except NotPrepared as why:
        result.state, result.why = "failed", str(why)
        return result
    result.prepared_seconds = time.monotonic() - started_at

    limit_minutes = tier.limit_minutes + (CPU_WAIT_MINUTES if tier.cpu_bound else 0)
    report = LOGS / f"{tier.name}.xml"
    report.unlink(missing_ok=True)
    timeout = [f"--timeout={CPU_WAIT_MINUTES * 60}"] if tier.cpu_bound else []
    command = tier.command(["-q", *tier.options, *timeout, *tier.paths, f"--junitxml={report}"])
    started_at = time.monotonic()
    log = LOGS / f"{tier.name}.log"
    code, result.processor_seconds = execute(command, log, limit_minutes * 60, low_priority=tier.cpu_bound)
    result.seconds = time.monotonic() - started_at
    count_tests(result, report)
    if code is None:
        result.state, result.why = "failed", f"ended after {limit_minutes:g} minutes"
    elif code or result.failed:
        result.state, result.why = "failed", f"exit status {code}"
    elif not result.passed:
        result.state, result.why = "failed", "not one test ran"
    return result


def execute(command: list[str], log: pathlib.Path, seconds: float, *, low_priority: bool) -> tuple[int | None, float]:
    """Runs a command. Returns its exit status, or None after a timeout, and the CPU time of all its processes."""
    with open(log, "w") as out:
        child = subprocess.Popen(command, cwd=ROOT, stdout=out, stderr=subprocess.STDOUT, start_new_session=True)
    if low_priority:
        os.setpriority(os.PRIO_PROCESS, child.pid, LOWEST_PRIORITY)
        with contextlib.suppress(OSError):  # Many kernels first divide processor time among sessions.
            pathlib.Path(f"/proc/{child.pid}/autogroup").write_text(str(LOWEST_PRIORITY))
    try:
        used = wait(child, seconds)
    except BaseException:
        end(child)
        raise
    return (None, end(child)) if used is None else (child.returncode, used)


def wait(child: subprocess.Popen[bytes], seconds: float) -> float | None:
    """Waits for a child to exit, and returns its CPU time. Returns None if it is still running after `seconds`."""
    until = time.monotonic() + seconds
    while (used := reap(child, os.WNOHANG)) is None and time.monotonic() < until:
        if interrupted.wait(0.05):
            raise KeyboardInterrupt
    return used


def end(child: subprocess.Popen[bytes]) -> float:
    """Stops a child, and returns its CPU time. SIGINT precedes SIGKILL, so that the child can stop its processes."""
    os.killpg(child.pid, signal.SIGINT)
    kill = threading.Timer(SHUTDOWN_SECONDS, os.killpg, (child.pid, signal.SIGKILL))
    kill.start()
    try:
        return reap(child, 0) or 0.0
    finally:
        kill.cancel()


def reap(child: subprocess.Popen[bytes], options: int) -> float | None:
    """Returns the CPU time of a child that has exited, or None if the child is still running."""
    ended, status, used = os.wait4(child.pid, options)
    if not ended:
        return None
    child.returncode = os.waitstatus_to_exitcode(status)
    return used.ru_utime + used.ru_stime


def run_all(tiers: Collection[Tier], skip_reasons: dict[str, str]) -> list[Result]:
    """Runs the tiers, and prints each result as soon as its tier finishes."""

    def run_one(tier: Tier) -> Result:
        why = skip_reasons[tier.name]
        result = Result(tier, "cannot", why) if why else run(tier)
        print_result(result)
        return result

    with ThreadPoolExecutor(1) as beside:
        try:
            computing = {tier.name: beside.submit(run_one, tier) for tier in tiers if tier.cpu_bound}
            others = {tier.name: run_one(tier) for tier in tiers if not tier.cpu_bound}
            return [others.get(tier.name) or computing[tier.name].result() for tier in tiers]
        except BaseException:
            interrupted.set()
            beside.shutdown(cancel_futures=True)
            raise


def count_tests(result: Result, report: pathlib.Path) -> None:
    if not report.exists():
        return
    for case in ElementTree.parse(report).iter("testcase"):
        kinds = {child.tag: child for child in case}
        if "failure" in kinds or "error" in kinds:
            result.failed += 1
            message = " ".join(kinds["failure" if "failure" in kinds else "error"].get("message", "").split())
            result.failures.append(f"{case.get('classname')}::{case.get('name')}: {message[:MESSAGE_CHARACTERS]}")
        elif "skipped" in kinds:
            result.skipped += 1
            result.skips.append(f"{case.get('name')}: {kinds['skipped'].get('message')}")
        else:
            result.passed += 1


def print_result(result: Result) -> None:
    """Prints a tier's result, followed by its coverage lines if it passed, or by the end of its log if it failed."""
    late = result.seconds > result.tier.minutes * 60 and not result.tier.cpu_bound
    took = f"{result.seconds:.1f} s of {result.tier.minutes:g} min{', longer than planned' if late else ''}"
    took += f", prepared in {result.prepared_seconds:.0f} s" if result.prepared_seconds >= 1 else ""
    counts = f"{result.passed} passed, {result.failed} failed, {result.skipped} skipped"
    lines = [f"{result.tier.name:<12} {result.state:<7} {counts}; {took} {result.why}".rstrip()]
    log = LOGS / f"{result.tier.name}.log"
    log_lines = log.read_text(errors="replace").splitlines() if log.exists() else []
    if result.state == "ran":
        lines += [f"    {line}" for line in log_lines if COVERAGE_MARKER in line]
    if result.state == "failed":
        lines += [f"    {line}" for line in log_lines[-80:]]
    print("\n".join(lines), flush=True)  # One call keeps the lines together if two tiers finish at once.


def summary(results: list[Result], must: Collection[str] = ()) -> int:
    """Prints the table of results, and returns the exit status. The tiers in `must` have to run completely."""
    for r in results:
        if r.tier.name in must and r.state != "failed" and (r.state == "cannot" or r.skipped):
            r.state, r.why = "failed", f"this tier must run completely: {r.why or f'{r.skipped} tests were skipped'}"
    print(f"\n{'tier':<12} {'':<10} {'seconds':>8} {'planned':>7} {'of cores':>8}  passed  failed  skipped")
    for r in results:
        word = {"ran": "ran", "failed": "FAILED", "cannot": "not run"}[r.state]
        times = f"{r.seconds:>8.1f} {r.tier.minutes * 60:>7.0f} {r.processor_seconds:>8.0f}"
        numbers = f"{times} {r.passed:>7} {r.failed:>7} {r.skipped:>8}"
        print(f"{r.tier.name:<12} {word:<10} {numbers}  {r.why}".rstrip())
    for r in results:
        for skip in r.skips:
            print(f"skipped in {r.tier.name}: {skip}")
        for failure in r.failures[:NAMED_FAILURES]:
            print(f"failed in {r.tier.name}: {failure}")
    ran = [r.tier.name for r in results if r.state != "cannot"]
    failed = [r.tier.name for r in results if r.state == "failed"]
    if absent := [r.tier.name for r in results if r.state == "cannot"]:
        print(f"tiers that this machine cannot run: {', '.join(absent)}")
    print(f"tiers that ran: {', '.join(ran) or 'none'}; failed: {', '.join(failed) or 'none'}")
    total = [sum(getattr(r, kind) for r in results) for kind in ("passed", "failed", "skipped")]
    lost = sum(r.state == "failed" and not r.failed for r in results)  # Such a tier counts as one failure.
    print(f"{total[0]} passed, {total[1] + lost} failed, {total[2]} skipped")
    return 1 if failed or not ran else 0


def prepare_only(name: str) -> int:
    try:
        if name in EXTRAS:
            packages, need = EXTRAS[name]
            install(packages)
            need()
        else:
            prepare_tier(next(t for t in TIERS if t.name == name))
    except (CannotRun, NotPrepared) as why:
        print(why)
        return 1
    return 0


def current_name(tier: str) -> str:
    """Accepts `planner` as the former name of the tier `operator`."""
    return "operator" if tier == "planner" else tier


def choose(names: Collection[str]) -> list[Tier]:
    """Returns the named tiers. If `quick` is among them, the others do not repeat its tests on the same Python."""
    chosen = [tier for tier in TIERS if tier.name in names or "all" in names]
    if not any(tier.name == "quick" for tier in chosen):
        return chosen
    return [replace(t, options=(*t.options, "--without-quick")) if t.command is pytest else t for t in chosen]


def main() -> int:
    names = [t.name for t in TIERS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument(
        "tiers", nargs="*", type=current_name, metavar="TIER", help=f"all, or some of {', '.join(names)}"
    )
    parser.add_argument("--must", default="", metavar="TIERS", help="fail unless these tiers run completely")
    parser.add_argument(
        "--prepare", type=current_name, choices=[*names, *EXTRAS], help="only install and build what a tier needs"
    )
    arguments = parser.parse_args()
    must = [current_name(name) for name in arguments.must.split()]
    if unknown := {*arguments.tiers, *must} - {*names, "all"}:
        parser.error(f"no such tier: {', '.join(sorted(unknown))}; there are {', '.join(names)}, and all")
    LOGS.mkdir(parents=True, exist_ok=True)
    if arguments.prepare:
        return prepare_only(arguments.prepare)
    if not arguments.tiers:
        parser.error("name the tiers to run, or all")
    os.environ.pop("PYTHONDONTWRITEBYTECODE", None)  # Otherwise, every process would compile the same sources.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    signal.signal(signal.SIGINT, signal.default_int_handler)  # A shell's background jobs ignore SIGINT by default.
    if signal.getsignal(signal.SIGHUP) == signal.SIG_IGN:
        # Under nohup, members would inherit this and ignore the SIGHUP with which etcd's suites stop them. A handler
        # has the same effect on this process, but is not inherited.
        signal.signal(signal.SIGHUP, lambda *_: None)
    chosen = choose(arguments.tiers)
    if forgotten := set(must) - {t.name for t in chosen}:
        parser.error(f"--must names tiers that were not selected: {', '.join(sorted(forgotten))}")
    skip_reasons = {tier.name: skip_reason(tier) for tier in chosen}
    print_plan(chosen, skip_reasons)
    try:
        results = run_all(chosen, skip_reasons)
    except KeyboardInterrupt:
        print("\nInterrupted. Tiers without a line above have no result.")
        return 130
    return summary(results, must)


if __name__ == "__main__":
    sys.exit(main())
