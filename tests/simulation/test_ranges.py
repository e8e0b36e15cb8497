"""Range transactions during and after an upgrade to cluster version 4, under faults. Each new oracle can fail."""

from collections import Counter
from collections.abc import Iterator

import pytest
from tests.simulation.checks.ledger import Ledger
from tests.simulation.infrastructure.scheduler import Violated
from tests.simulation.scenario import opened, run_scenario
from tests.simulation.scenarios.ranges import RangeScenario, check_read, check_result

from oarlock.machine import Result

# A member can be killed before the task of a proposal has started.
pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")

EVENTS = 10_000
POINTS = (
    *("ranges: revision 1 has no change", "ranges: RangeTxn, OK"),
    *("ranges: RangeTxn, NOT_FOUND", "ranges: RangeTxn, LEASE_NOT_FOUND"),
    *("ranges: GrantLease, LEASE_EXISTS", "ranges: read in the middle of a revision"),
    *("ranges: read a compacted revision", "log: snapshot_installed", "ranges: a snapshot ended a pin"),
)


@pytest.mark.timeout(600)
def test_an_upgrade_under_faults_violates_no_oracle() -> None:
    reached: Counter[str] = Counter()
    for seed in range(60):
        if seed >= 12 and all(reached[point] for point in POINTS):
            break  # The remaining seeds run only while a rare point has not been reached.
        reached += run_scenario(seed, EVENTS, kind=RangeScenario).world.reached
    print(*(f"{reached[point]:>6} {point}" for point in POINTS), sep="\n")
    assert not [point for point in POINTS if not reached[point]]


@pytest.fixture(scope="module")
def ledger() -> Iterator[Ledger]:
    with opened(1, kind=RangeScenario) as scenario:
        scenario.run(3_000)
        yield scenario.oracles.ledger


def test_oracle_detects_a_wrong_result_and_a_repeated_command(ledger: Ledger) -> None:
    mark, (occurrence,) = next(item for item in ledger.occurrences.items() if item[0].startswith(b"range-"))
    check_result(ledger, mark, Result(occurrence.status, occurrence.revision, occurrence.body))
    with pytest.raises(Violated, match=r"^\[range result\]"):
        check_result(ledger, mark, Result(occurrence.status, occurrence.revision + 1, occurrence.body))
    ledger.occurrences[mark].append(occurrence)
    with pytest.raises(Violated, match=r"^\[range result\]"):
        check_result(ledger, mark, Result(occurrence.status, occurrence.revision, occurrence.body))


def test_oracle_detects_a_read_that_sees_a_later_change(ledger: Ledger) -> None:
    revision, ((key, item), *_) = next(one for one in ledger.changes.items() if one[1][0][1] is not None)
    check_read(ledger, (key, b""), revision, 1, [item])
    with pytest.raises(Violated, match=r"^\[range read\]"):
        check_read(ledger, (key, b""), revision, 0, [item])
