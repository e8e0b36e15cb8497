"""The operator reports a damaged state, and leaves its repair to the member (rule 51, damage never spreads)."""

import pytest
from tests.operator.builders import configuration, member_status, world
from tests.operator.planner.support import decide

from oarlock.wire.admin_models import State, StorageModel
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.actions import Wait
from oarlock_operator.status import conditions


@pytest.mark.parametrize(
    ("state", "integrity", "text"),
    [
        (State.LAGGING, "repairing", "is repairing"),
        (State.LAGGING, "damaged", "no intact copy"),
        (State.PARTICIPATING, "damaged", "no intact copy"),
    ],
)
def test_damaged_member_is_reported_and_left_alone(state: State, integrity: str, text: str) -> None:
    config = configuration(range(3))
    storage = StorageModel(
        healthy=True, free_bytes=1 << 30, wal_bytes=1, cut_bytes=0, low_on_space=False, integrity=integrity
    )
    found = world(spec=3, config=config, statuses={1: member_status(1, config, 0, state=state, storage=storage)})
    assert isinstance(decide(found), Wait)
    degraded = conditions.report_degraded(found, diagnose(found))
    assert (degraded.status, degraded.reason, text in degraded.message) == (True, "StateDamaged", True)


def test_repair_alarm_degrades_the_cluster() -> None:
    config = configuration(range(3))
    storage = StorageModel(
        healthy=True, free_bytes=1 << 30, wal_bytes=1, cut_bytes=0, low_on_space=False, repair_alarm="it differs"
    )
    found = world(spec=3, config=config, statuses={1: member_status(1, config, 0, storage=storage)})
    degraded = conditions.report_degraded(found, diagnose(found))
    assert (degraded.status, degraded.reason, "It differs" in degraded.message) == (True, "RepairChangedResults", True)
