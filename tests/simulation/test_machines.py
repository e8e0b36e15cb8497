"""Runs a custom state machine under the same faults as the store."""

from collections import Counter

import pytest
from tests.simulation.infrastructure.scheduler import Violated
from tests.simulation.scenario import opened, run_scenario
from tests.simulation.scenarios.machines import Movers, SavingsLedger, SavingsScenario

from oarlock.cluster.versions import LATEST_VERSION

EVENTS = 8_000


@pytest.mark.ci_cases("0", "1", "2", "3")
@pytest.mark.parametrize("seed", range(16))
def test_no_money_is_made_or_lost(seed: int) -> None:
    scenario = run_scenario(seed, EVENTS, kind=SavingsScenario)
    assert scenario.clients.acknowledged


def test_runs_reach_the_expected_coverage() -> None:
    reached: Counter[str] = Counter()
    for seed in range(4):
        scenario = run_scenario(seed, EVENTS, kind=SavingsScenario)
        reached += scenario.world.reached
        reached["acknowledged"] += scenario.clients.acknowledged
    assert reached["acknowledged"] > 300
    assert reached["log: command_failed"] > 5
    assert reached["log: class_version_raised"] > 4


def test_the_cluster_version_rises_in_the_middle_of_a_run() -> None:
    """Safety rule 34 (mixed versions): the ledger accounts for the commands before and after the switch."""
    for seed in range(1, 16, 2):
        with opened(seed, kind=SavingsScenario) as scenario:
            ledger: SavingsLedger = scenario.oracles.ledger  # type: ignore[assignment]
            scenario.world.run(EVENTS, until=lambda ledger=ledger: ledger.cluster_version == LATEST_VERSION)
            calls = len(ledger.occurrences)
            scenario.run(1_000)
            if 20 < calls < len(ledger.occurrences) - 5 and ledger.execution > (0, 0):
                return
    pytest.fail("no run had commands both before and after the latest cluster version")


@pytest.mark.parametrize("outcome", [77, "not_applied"])
def test_oracle_detects_a_wrong_result_reported_to_a_client(outcome: int | str) -> None:
    with opened(1, kind=SavingsScenario) as scenario:
        scenario.run(2_000)
        movers: Movers = scenario.clients  # type: ignore[assignment]
        ledger: SavingsLedger = scenario.oracles.ledger  # type: ignore[assignment]
        mark = next(mark for mark, occurrences in ledger.occurrences.items() if occurrences[0][1] >= 0)
        movers.outcomes[mark] = outcome
        with pytest.raises(Violated):
            movers.check_at_end()
