"""The choice of the tests that rotate with the number of commits, and the packages that a tier installs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from tests.simulation.checks.coverage import FIXED_SEEDS
from tests.simulation.soak import KEPT
from tools.ci import host_capabilities, long, rotation, tiers

TIERS = {tier.name: tier for tier in tiers.TIERS}


def test_a_variable_sets_the_rotation_number(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OARLOCK_ROTATION", "0")
    assert rotation.number() == 0
    monkeypatch.setenv("OARLOCK_ROTATION", "next")
    with pytest.raises(SystemExit, match="whole number"):
        rotation.number()


def test_each_rotation_has_40_new_seeds() -> None:
    seeds = [seed for number in range(50) for seed in rotation.seeds(number)]
    assert len(set(seeds) - set(FIXED_SEEDS)) == len(seeds) == 50 * 40


def test_consecutive_rotations_run_each_sampled_case_once() -> None:
    for count in (1, 4, 9):
        chosen = [rotation.sample("test_a", range(count), 7 + number) for number in range(rotation.SAMPLE_SHARES)]
        assert sorted(case for cases in chosen for case in cases) == list(range(count))


def test_seeds_that_failed_outside_a_soak_are_kept() -> None:
    assert {248, 278} <= {one["seed"] for one in json.loads(KEPT.read_text())}


def test_consecutive_commits_run_every_scenario_file() -> None:
    names = [rotation.scenario(number) for number in range(900, 900 + len(rotation.SCENARIOS))]
    files = {rotation.ROOT / one for name in names for one in rotation.SCENARIOS[name] if one.endswith(".py")}
    assert len(set(names)) == len(names)
    only_long = rotation.ROOT / long.E2E["cert-manager"][0]  # It needs a build for which CI has no time.
    assert only_long not in files
    assert files | {only_long} == set((rotation.ROOT / "tests/e2e/scenarios").glob("[!_]*.py"))


@pytest.mark.parametrize("number", range(len(rotation.SCENARIOS)))
def test_the_tier_runs_a_scenario_as_the_long_tests_do(number: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OARLOCK_ROTATION", str(number))
    tier, arguments = TIERS["e2e-long"], long.E2E[rotation.scenario(number)]
    assert tier.command is not None
    command = tier.command(Path("report.xml"))
    assert tuple(command[-len(arguments) :]) == arguments
    assert "OARLOCK_DNS_SECONDS=30" in command
    assert tier.preparations == (*TIERS["e2e"].preparations, tiers.next_images)


def test_consecutive_commits_run_every_test_of_the_etcd_suites_once() -> None:
    shares = [rotation.etcd_share(range(500), number) for number in range(900, 900 + rotation.ETCD_SHARES)]
    assert sorted(test for share in shares for test in share) == list(range(500))


def test_ci_requires_every_tier() -> None:
    required = (rotation.ROOT / ".ci/run").read_text().partition('MUST="')[2].partition('"')[0]
    assert set(required.split()) == set(TIERS)


def test_the_integration_tier_installs_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    installed: list[str] = []
    monkeypatch.setattr(tiers, "install", installed.extend)
    monkeypatch.setattr(tiers, "prepare", lambda *_: "")
    tiers.prepare_tier(TIERS["integration"])
    assert {"nginx", "haproxy"} <= set(installed) & set(host_capabilities.STARTED), "their services are stopped again"
