"""Cuts the power at the file operations of each procedure that changes where a member's state is stored.

See safety rules 18 (snapshot installation), 46 (checkpoints), 47 (snapshot policy), 51 (damage never spreads) and
52 (defragmentation).
"""

import pytest
from tests.simulation.scenarios import power_cuts
from tests.simulation.scenarios.power_cuts import FAULTS, Case, Fault, cut_power

from oarlock.runtime.settings import RetainSnapshots

RECORD = {"sync state/checkpoint-a", "sync state/checkpoint-b"}
REPLACEMENT = {*RECORD, "sync state/state-2.mdb", "unlink state/state-1.mdb"}
EXPECTED = {
    power_cuts.checkpoint: {*RECORD, "sync state/state-1.mdb"},
    power_cuts.installation: {*REPLACEMENT, "sync_directory snapshots", "sync wal/N.wal"},
    power_cuts.defragmentation: REPLACEMENT,
    power_cuts.repair: REPLACEMENT,
    power_cuts.last_snapshot_deletion: {"rename wal/N.tmp", "sync_directory snapshots", "unlink wal/N.wal"},
    power_cuts.suspension: {*RECORD, "sync state/state-1.mdb"},
}
IMPOSSIBLE = {
    (power_cuts.last_snapshot_deletion, RetainSnapshots.ALWAYS),
    (power_cuts.suspension, RetainSnapshots.NEVER),
}
CASES = [
    Case(procedure, policy)
    for procedure in EXPECTED
    for policy in (RetainSnapshots.NEVER, RetainSnapshots.ALWAYS)
    if (procedure, policy) not in IMPOSSIBLE
]


def count_operations(case: Case, fault: Fault) -> int:
    operations = cut_power(case, fault, None)
    assert EXPECTED[case.procedure] <= set(operations)
    return len(operations)


@pytest.mark.slow
@pytest.mark.parametrize("case", CASES, ids=str)
def test_power_cut_at_any_file_operation_loses_nothing(case: Case) -> None:
    """Each operation gets one of the four faults."""
    for at in range(count_operations(case, "all members")):
        cut_power(case, FAULTS[(at + CASES.index(case)) % len(FAULTS)], at)


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("case", CASES, ids=str)
def test_every_fault_at_every_file_operation_loses_nothing(case: Case, fault: Fault) -> None:
    for at in range(count_operations(case, fault)):
        cut_power(case, fault, at)
