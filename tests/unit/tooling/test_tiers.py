"""CI and the long tests together run every test, and each tier installs its packages."""

import json

import pytest
from tests.simulation.soak import KEPT
from tools.ci import evidence, host_capabilities, long, run, tiers

TIERS = {tier.name: tier for tier in tiers.TIERS}


def test_seeds_that_failed_outside_a_soak_are_kept() -> None:
    assert {248, 278} <= {one["seed"] for one in json.loads(KEPT.read_text())}


def test_the_long_tests_run_every_kubernetes_scenario() -> None:
    files = {tiers.ROOT / argument for arguments in long.E2E.values() for argument in arguments}
    assert set((tiers.ROOT / "tests/e2e/scenarios").glob("[!_]*.py")) <= files


def test_every_test_file_belongs_to_a_tier() -> None:
    paths = {tiers.ROOT / path for tier in tiers.TIERS for path in tier.paths}
    assert [file for file in (tiers.ROOT / "tests").rglob("test_*.py") if paths.isdisjoint(file.parents)] == []


def test_the_long_tests_run_every_tier_completely() -> None:
    assert set(TIERS) - {*long.COMPLETE_TIERS, *evidence.PARTS} == {"check", "quick"}


def test_ci_requires_every_tier() -> None:
    required = (tiers.ROOT / ".ci/run").read_text().partition('MUST="')[2].partition('"')[0]
    assert set(required.split()) == set(TIERS)


def test_a_tier_omits_the_quick_tests_only_if_they_run_as_well() -> None:
    def omitting(*names: str) -> set[str]:
        return {tier.name for tier in run.choose(names) if "--without-quick" in tier.options}

    assert omitting("unit", "operator") == set()
    assert omitting("quick", "unit") == {"unit"}


def test_the_integration_tier_installs_proxies_and_valgrind(monkeypatch: pytest.MonkeyPatch) -> None:
    installed: list[str] = []
    monkeypatch.setattr(tiers, "install", installed.extend)
    monkeypatch.setattr(tiers, "prepare", lambda *_: "")
    tiers.prepare_tier(TIERS["integration"])
    assert {"nginx", "haproxy"} <= set(installed) & set(host_capabilities.STARTED), "their services are stopped again"
    assert {"valgrind", "gcc"} <= set(installed)
