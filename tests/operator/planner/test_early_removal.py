"""The operator removes a working voter only when the others can serve (rule 13, unique peer URLs and promotion)."""

from collections.abc import Callable
from dataclasses import replace

import pytest
from tests.operator.builders import configuration, member, member_status, node_id, volume, world
from tests.operator.planner.support import decide, voters

from oarlock.wire.admin_models import State, StatusResponse, StorageModel
from oarlock_operator import names
from oarlock_operator.planner.actions import Wait
from oarlock_operator.state.observed import ObservedState, Surroundings

CONFIGURATION = configuration(range(3), id="1.90")
DAMAGED = StorageModel(healthy=True, free_bytes=1, wal_bytes=1, cut_bytes=0, low_on_space=False, integrity="damaged")
Statuses = dict[int, StatusResponse]


def scale_in(statuses: Statuses) -> ObservedState:
    return world(spec=2, config=CONFIGURATION, statuses=statuses)


def replacement(statuses: Statuses) -> ObservedState:
    found = world(spec=3, config=CONFIGURATION, statuses=statuses)
    return replace(found, cluster=replace(found.cluster, annotations={names.REPLACE_ANNOTATION: node_id(2)}))


def class_change(statuses: Statuses) -> ObservedState:
    """Only member 2 has the old class, and member 3 is the extra member."""
    volumes = [volume(ordinal) for ordinal in range(4)]
    for claim in volumes:
        claim.manifest["spec"] = {"storageClassName": "slow" if claim.ordinal == 2 else "fast"}
    four = configuration(range(4), id=CONFIGURATION.id)
    found = world(spec=3, config=four, statuses=statuses, volumes=volumes, storage={"storageClassName": "fast"})
    found.statefulset["spec"]["volumeClaimTemplates"] = [{"spec": {"storageClassName": "fast"}}]
    return replace(found, surroundings=Surroundings({}, {}))


each_removal = pytest.mark.parametrize("removal", [scale_in, replacement, class_change])


@each_removal
@pytest.mark.parametrize(
    ("changes", "cause"), [({"applied_index": 89}, "only up to index 89 of 90"), ({"storage": DAMAGED}, "is damaged")]
)
def test_working_voter_stays_while_another_voter_cannot_serve(
    removal: Callable[[Statuses], ObservedState], changes: dict[str, object], cause: str
) -> None:
    decision = decide(removal({1: member_status(1, CONFIGURATION, 0, **changes)}))
    assert isinstance(decision, Wait), decision
    assert (node_id(1) in decision.message, cause in decision.message) == (True, True), decision.message


@each_removal
def test_later_writes_do_not_delay_the_removal(removal: Callable[[Statuses], ObservedState]) -> None:
    assert 2 not in voters(decide(removal({1: member_status(1, CONFIGURATION, 0, applied_index=90)})))


@each_removal
def test_damaged_voter_can_leave_although_another_is_damaged(removal: Callable[[Statuses], ObservedState]) -> None:
    statuses = {ordinal: member_status(ordinal, CONFIGURATION, 0, storage=DAMAGED) for ordinal in (1, 2)}
    assert 2 not in voters(decide(removal(statuses)))


def test_wait_for_a_learner_names_the_cause() -> None:
    joining = configuration([0], learners=[member(1, promote=True), member(2, promote=True)])
    blocked = member_status(1, joining, 0, state=State.LAGGING, reason="the volume is too small")
    decision = decide(world(spec=3, config=joining, statuses={1: blocked}))
    assert isinstance(decision, Wait), decision
    assert f"{node_id(1)} reports: the volume is too small." in decision.message
