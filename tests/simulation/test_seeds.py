"""Runs the fixed seeds and those that once failed, and tests the simulator's coverage and determinism."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from pathlib import Path

import pytest
from tests.simulation import __main__, soak
from tests.simulation.checks.coverage import CI_FLOORS, CI_SEEDS, CRASHES, FIXED_SEEDS, FLOORS, POINTS, RESERVE_SEEDS
from tests.simulation.runs import RunResult, Shrunk, run, run_all, shrink
from tests.simulation.soak import KEPT

ROOT = Path(__file__).resolve().parents[2]
EVENTS = 20_000


@pytest.fixture(scope="module")
def first_runs() -> list[RunResult]:
    return list(run_all(CI_SEEDS, EVENTS))


@pytest.fixture(scope="module")
def scenarios(first_runs: list[RunResult]) -> list[RunResult]:
    """The runs of all fixed seeds."""
    return [*first_runs, *run_all(FIXED_SEEDS[len(CI_SEEDS) :], EVENTS)]


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_fixed_seeds_violate_no_oracle(first_runs: list[RunResult]) -> None:
    check_no_failure(first_runs)


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_all_fixed_seeds_violate_no_oracle(scenarios: list[RunResult]) -> None:
    check_no_failure(scenarios)


def check_no_failure(scenarios: list[RunResult]) -> None:
    failed = [result for result in scenarios if result.failure]
    for result in failed[:3]:
        shrunk = shrink(result, EVENTS)
        print(f"seed {result.seed} failed: {result.failure}", *shrunk.result.lines[-60:], sep="\n")
        print(f"To reproduce: {shrunk.command}")
    assert not failed, [(result.seed, result.failure) for result in failed]
    assert all(result.events >= EVENTS for result in scenarios)


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_every_coverage_point_is_reached(scenarios: list[RunResult]) -> None:
    """Any change to the member changes what a seed does, so a rare point may need some of the reserve seeds."""
    assert len(POINTS) >= 45
    missing = set(POINTS).difference(*(+result.reached for result in scenarios))
    for first in RESERVE_SEEDS[::20]:
        if not missing:
            break
        print(f"running 20 more seeds from {first} to reach {sorted(missing)}")
        further = list(run_all(range(first, first + 20), EVENTS))
        check_no_failure(further)
        missing.difference_update(*(+result.reached for result in further))
    assert not missing


@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_runs_reach_the_expected_coverage(first_runs: list[RunResult]) -> None:
    check_floors(first_runs, CI_FLOORS)


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_all_runs_reach_the_expected_coverage(scenarios: list[RunResult]) -> None:
    check_floors(scenarios, FLOORS)


def check_floors(scenarios: list[RunResult], floors: dict[str, int]) -> None:
    done: Counter[str] = sum((result.reached for result in scenarios), Counter())
    done["crashes"] = sum(done[point] for point in CRASHES)
    done["acknowledged writes"] = sum(result.acknowledged for result in scenarios)
    for what, floor in floors.items():
        print(f"{done[what]:>9} {what} (at least {floor})")
        assert done[what] >= floor, what


def test_seeds_that_once_failed_pass() -> None:
    """kept.json lists every seed that has failed, in a soak or in this tier."""
    for one in json.loads(KEPT.read_text()):
        result = run(one["seed"], one["events"], one["without"])
        assert not result.failure, one


def test_soak_records_failing_seeds(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    bad = run(3, 600)._replace(failure="Violated: [read] planted")
    monkeypatch.setattr(soak, "KEPT", tmp_path / "kept.json")
    soak.KEPT.write_text("[]")
    monkeypatch.setattr(soak, "run_all", lambda seeds, events: iter([bad]))
    monkeypatch.setattr(soak, "shrink", lambda result, events: Shrunk(result, 600, ("kill",)))
    result = soak.soak(0.0, 5.0)
    assert (result["seeds"], result["failed"], result["from"]) == (1, 1, 5000)
    assert json.loads(soak.KEPT.read_text()) == [
        {"seed": 3, "events": 600, "without": ["kill"], "what": "Violated: [read] planted"}
    ]


def test_command_in_the_first_line_of_a_trace_reproduces_the_trace(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    bad = run(3, 600)._replace(failure="Violated: [read] planted")
    monkeypatch.setattr(__main__, "shrink", lambda result, events, without: Shrunk(result, 600, ()))
    __main__.report_failure(bad, 20_000, [], tmp_path)
    command, *lines = (tmp_path / "seed-3.txt").read_text().splitlines()
    assert command.startswith("# .venv/bin/python -m tests.simulation ")
    program = [sys.executable, *command.removeprefix("# .venv/bin/python ").split(), "--trace"]
    result = subprocess.run(program, cwd=ROOT, capture_output=True, text=True).stdout.splitlines()
    assert len(lines) > 50
    assert result[: len(lines)] == lines


def test_same_seed_gives_the_same_run_in_any_process() -> None:
    """Neither Python's hash seed nor earlier runs in the same process may affect a run."""
    program = "from tests.simulation.runs import run; print([run(s, 6000).fingerprint for s in (3, 17, 24)])"
    fingerprints = [run(seed, 6000).fingerprint for seed in (24, 3, 17)]
    paths = os.pathsep.join((str(ROOT), os.environ.get("PYTHONPATH", "")))
    for order in ("0", "12345"):
        environment = {**os.environ, "PYTHONHASHSEED": order, "PYTHONPATH": paths}
        again = subprocess.run(
            [sys.executable, "-c", program], env=environment, cwd=ROOT, capture_output=True, text=True
        )
        assert again.stdout.strip() == str([fingerprints[1], fingerprints[2], fingerprints[0]]), again.stderr


def test_interrupt_stops_every_process_and_removes_temporary_disks() -> None:
    """Sends SIGINT during scenarios that would otherwise run for minutes."""
    program = [sys.executable, "-m", "tests.simulation", "--seeds", "9", "--events", "9000000"]
    process = subprocess.Popen(program, cwd=ROOT, stderr=subprocess.PIPE, start_new_session=True)
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
    disks: set[str] = set()
    while len(disks) < 2 and process.poll() is None:
        maps = [Path(f"/proc/{pid}/maps").read_text() for pid in children.read_text().split()]
        disks = {found for one in maps for found in re.findall(r"(/\S+/oarlock-simulation-\w+)/", one)}
        time.sleep(0.05)
    os.killpg(process.pid, signal.SIGINT)
    assert b"KeyboardInterrupt" in process.communicate(timeout=10)[1]
    assert not [disk for disk in disks if Path(disk).exists()]
