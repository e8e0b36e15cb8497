"""Checks which members the planner drains, and when."""

from typing import Any

import pytest
from tests.operator.builders import configuration, member_status, node_id, world

from oarlock.wire.admin_models import Drain, State
from oarlock_operator.api.status import OperationStatus
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.actions import Configure, Decision, EndDrain, StartDrain, Transfer, Wait
from oarlock_operator.planner.plan import plan

FOUR = configuration(range(4))
SCALE_IN = {"operation": OperationStatus(type="ScaleIn", target="3", step="", started_time="2026-01-01T00:00:00Z")}


def decide(last: dict[str, Any], leader: int = 0, spec: int = 3, **changes: Any) -> Decision:
    """Plans for four voters. `last` overrides fields in the status of the last voter."""
    status = member_status(3, FOUR, leader).model_copy(update=last)
    observed = world(spec=spec, config=FOUR, leader=leader, statuses={3: status}, **changes)
    return plan(observed, diagnose(observed))


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({"drain": None}, Configure),
        ({"drain": Drain.NONE}, StartDrain),
        ({"drain": Drain.ANNOUNCED}, Wait),
        ({"drain": Drain.DRAINING}, Wait),
        ({"drain": Drain.DRAINED}, Configure),
        ({"drain": Drain.NONE, "leader": node_id(1)}, StartDrain),
        ({"drain": Drain.NONE, "state": State.LAGGING}, StartDrain),
        ({"drain": Drain.NONE, "state": State.CORRUPT}, Configure),
        ({"drain": Drain.NONE, "volume_uid": "a different volume"}, Configure),
    ],
)
def test_the_next_step_follows_from_the_status_of_the_surplus_member(status: dict[str, Any], expected: type) -> None:
    assert isinstance(decide(status, status=SCALE_IN), expected)


@pytest.mark.parametrize("drain", [Drain.NONE, Drain.DRAINED])
def test_leadership_is_transferred_first(drain: Drain) -> None:
    assert isinstance(decide({"drain": drain}, leader=3, status=SCALE_IN), Transfer)


def test_the_operator_ends_only_its_own_drains() -> None:
    drained = {"drain": Drain.DRAINED}
    assert isinstance(decide(drained, spec=4, status=SCALE_IN), EndDrain)
    assert isinstance(decide(drained, spec=4), Wait)
    assert isinstance(decide(drained, spec=4, status=SCALE_IN, pods={3: {"terminating": True}}), Wait)
