"""The page of the long tests shows what ran, and the scenarios cover every mutant and alert."""

import ast
import pathlib

import pytest
from tests.alerts.scenarios import ELSEWHERE
from tests.mutants.catalog import all_mutants
from tools.checks import guarantees
from tools.ci import evidence, long
from tools.monitoring import alerts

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
    assert "| limits |  |  | not run |  |" in before
    evidence.write(evidence.Run("soak", "000000000000", "2026-01-04", "passed", "8 scenarios, 0 failed"))
    assert page.read_text() == before.replace("0123456789ab", "0" * 12).replace("-02 ", "-04 ").replace("7 sc", "8 sc")


def test_page_is_as_the_generator_writes_it() -> None:
    assert evidence.PAGE.read_text() == evidence.render(evidence.read())


def test_every_source_exists() -> None:
    paths = [path.removeprefix(":!") for path in evidence.SOURCES]
    assert [path for path in paths if not (evidence.ROOT / path).exists()] == []


def test_every_mutant_is_in_exactly_one_scenario() -> None:
    grouped = [name for group in long.mutant_groups().values() for name in group]
    assert sorted(grouped) == sorted(mutant.name for mutant in all_mutants())


def test_every_alert_is_fired_by_a_fault_or_by_a_test_elsewhere() -> None:
    calls = [node for node in ast.walk(ast.parse(FAULTS.read_text())) if isinstance(node, ast.Call)]
    fires = [call for call in calls if isinstance(call.func, ast.Attribute) and call.func.attr == "fires"]
    fired = {ast.literal_eval(name) for call in fires for name in call.args}
    assert fired | ELSEWHERE.keys() == {f"{alert.name} {alert.severity}" for alert in alerts.ALERTS}
    assert all(guarantees.exists(test) for test in ELSEWHERE.values())
