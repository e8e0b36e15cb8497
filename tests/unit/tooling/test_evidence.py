"""The page of the long tests says what ran, and a run that was interrupted goes on."""

from __future__ import annotations

import ast
import pathlib
import threading

import pytest
from tests.alerts.scenarios import ELSEWHERE
from tests.mutants.catalog import all_mutants
from tools import evidence, guarantees
from tools.ci import long

from charts import alerts

FAULTS = evidence.ROOT / "tests/alerts/scenarios.py"
SOAK = evidence.Run("soak", "0123456789ab", "2026-01-02", "passed", "7 scenarios, 0 failed")
CHAOS = evidence.Run("chaos", "ba9876543210", "2026-01-03", "failed", "1 scenario")


@pytest.fixture
def page(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> pathlib.Path:
    path = tmp_path / "evidence.md"
    monkeypatch.setattr(evidence, "PAGE", path)
    return path


def test_run_replaces_only_its_own_section_of_the_page(page: pathlib.Path) -> None:
    for run in (CHAOS, SOAK):
        evidence.write(run)
    assert evidence.read() == {"chaos": CHAOS, "soak": SOAK}
    before = page.read_text()
    evidence.write(evidence.Run("soak", "000000000000", "2026-01-04", "passed", "8 scenarios, 0 failed"))
    assert page.read_text() == before.replace("0123456789ab", "0" * 12).replace("-02 ", "-04 ").replace("7 sc", "8 sc")


def test_commit_is_returned_only_if_the_run_passed_and_git_has_the_commit(page: pathlib.Path, monkeypatch) -> None:
    assert evidence.commit_of("soak") is None, "nothing ran"
    evidence.write(CHAOS)
    evidence.write(SOAK)
    assert evidence.commit_of("soak") is None, "no clone has this commit"
    monkeypatch.setattr(evidence, "git", lambda *arguments: "the whole hash")
    assert evidence.commit_of("soak") == "the whole hash"
    assert evidence.commit_of("chaos") is None, "it failed"


def test_interrupted_run_resumes_with_the_unfinished_scenarios(tmp_path: pathlib.Path, monkeypatch) -> None:
    monkeypatch.setattr(evidence, "refuse_changes", lambda commit: None)
    progress, ran = tmp_path / "progress.json", []

    def scenario(name: str, *, passed: bool = True, interrupted: bool = False):
        def run() -> long.Result:
            ran.append(name)
            if interrupted:
                raise KeyboardInterrupt
            return {"passed": passed}

        return run

    first = {"a": scenario("a", passed=False), "b": scenario("b", interrupted=True)}
    with pytest.raises(KeyboardInterrupt):
        long.run(first, "one", progress)
    full = {"a": scenario("a"), "b": scenario("b")}
    assert long.run(full, "one", progress) == {"a": {"passed": False}, "b": {"passed": True}}, "a failure was forgotten"
    assert ran == ["a", "b", "b"]
    long.run(full, "another commit", progress)
    assert ran == ["a", "b", "b", "a", "b"]


def test_background_scenario_runs_while_the_earlier_ones_do(tmp_path: pathlib.Path, monkeypatch) -> None:
    monkeypatch.setattr(evidence, "refuse_changes", lambda commit: None)
    started = threading.Event()

    def background() -> long.Result:
        started.set()
        return {"passed": False}

    chosen = {"first": lambda: {"passed": started.wait(60)}, long.IN_BACKGROUND[0]: background}
    results = long.run(chosen, "one", tmp_path / "progress.json")
    assert list(results.values()) == [{"passed": True}, {"passed": False}]


def test_failed_scenarios_are_repeated_only_on_a_later_commit(tmp_path: pathlib.Path, monkeypatch) -> None:
    monkeypatch.setattr(evidence, "refuse_changes", lambda commit: None)
    progress = tmp_path / "progress.json"

    def outcomes(**passed: bool) -> long.Scenarios:
        return {name: lambda ok=ok: {"passed": ok, "seconds": 60, "counts": {}} for name, ok in passed.items()}

    with pytest.raises(SystemExit, match="needs the results of an earlier run"):
        long.run(outcomes(a=True), "first", progress, fixed=True)
    long.run(outcomes(a=True, b=False), "first", progress)
    assert not long.run(outcomes(a=True, b=True), "first", progress, fixed=True)["b"]["passed"]
    assert not long.run(outcomes(a=True, b=False), "second", progress, fixed=True)["b"]["passed"]
    assert not long.run(outcomes(a=True, b=True), "second", progress, fixed=True)["b"]["passed"]
    results = long.run(outcomes(a=False, b=True), "third", progress, fixed=True)
    assert long.summarize_results(results) == '2 minutes; "b" failed at first, and passed on `third` after a fix'
    assert not long.run(outcomes(a=True, c=False), "third", progress, fixed=True)["c"]["passed"]
    results = long.run(outcomes(a=True, c=True, d=True, rights=True), "third", progress, fixed=True)
    assert long.summarize_results(results).endswith("; 2 of the scenarios ran on `third`; failed: c")


def test_every_mutant_is_in_exactly_one_scenario() -> None:
    grouped = [name for group in long.mutant_groups().values() for name in group]
    assert sorted(grouped) == sorted(mutant.name for mutant in all_mutants())


def test_every_alert_is_fired_by_a_fault_or_by_a_test_elsewhere() -> None:
    calls = [node for node in ast.walk(ast.parse(FAULTS.read_text())) if isinstance(node, ast.Call)]
    fires = [call for call in calls if isinstance(call.func, ast.Attribute) and call.func.attr == "fires"]
    fired = {ast.literal_eval(name) for call in fires for name in call.args}
    assert fired | ELSEWHERE.keys() == {f"{alert.name} {alert.severity}" for alert in alerts.ALERTS}
    assert all(guarantees.exists(test) for test in ELSEWHERE.values())
