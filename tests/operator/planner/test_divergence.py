"""Members that hold different states: it is said, and nothing is done that could remove the right copy."""

from dataclasses import replace
from typing import Any

import pytest
from tests.operator.builders import configuration, member_status, node_id, volume, world
from tests.operator.planner.support import decide, reason

from oarlock.wire.admin_models import PeerModel, State
from oarlock_operator import names
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.actions import IDLE, Configure, DeleteVolume, Transfer
from oarlock_operator.state.observed import ObservedState
from oarlock_operator.status import conditions


def peers(*diverged: int, of: int) -> dict[str, PeerModel]:
    return {
        node_id(o): PeerModel(match_index=100, contact_age_seconds=0.1, progress="replicate", diverged=o in diverged)
        for o in range(of)
    }


def differing(*diverged: int, of: int = 2, statuses: dict[int, Any] | None = None, **changes: Any) -> ObservedState:
    """Member 0 leads, and these hold another state than it does."""
    config = changes.pop("config", configuration(range(of)))
    versions = {"class_version": changes.pop("class_version", 0)}
    leads = member_status(0, config, 0, peers=peers(*diverged, of=of), **versions)
    return world(spec=changes.pop("spec", of), config=config, statuses={0: leads, **(statuses or {})}, **changes)


@pytest.mark.parametrize(
    "changes",
    [
        {"spec": 1},  # the copy that would go may be the right one
        {
            "volumes": [volume(o) for o in range(3)],
            "storage": {"retention": {"whenScaled": "Delete"}},
        },  # of one that left
        {"spec": 3, "idle": [2]},  # the one that comes would copy the leader's state, right or wrong
        {"image": "a:2", "live_image": "a:1"},
        {},
    ],
)
def test_while_states_differ_nothing_is_added_removed_or_updated(changes: dict[str, Any]) -> None:
    found = differing(1, **changes)
    decision = decide(found)
    assert reason(decision) == "StatesDiffer"
    degraded = conditions.report_degraded(found, diagnose(found))
    assert (degraded.status, degraded.reason) == (True, "StatesDiffer")
    assert node_id(1) in degraded.message
    assert f"{names.REPLACE_ANNOTATION}=ID" in degraded.message
    progress = conditions.report_progressing(found, diagnose(found), decision, "")
    assert (progress.status, progress.reason) == (False, "StatesDiffer")


def test_image_update_for_a_custom_state_machine_waits_while_states_differ() -> None:
    found = differing(1, class_version=1, image="a:2", live_image="a:1")
    assert reason(decide(found)) == "StatesDiffer"
    message = conditions.report_degraded(found, diagnose(found)).message
    assert "/v1/queries/" in message
    assert f"{names.REPLACE_ANNOTATION}=ID" in message


def test_terminating_volume_is_not_replaced_while_states_differ() -> None:
    disks = [volume(0), volume(1), volume(2, terminating=True)]
    idle = {2: member_status(2, None, None)}
    found = differing(1, spec=3, statuses=idle, config=configuration([0, 1]), volumes=disks)
    assert reason(decide(found)) == "StatesDiffer"


def test_operations_proceed_while_states_match() -> None:
    assert isinstance(decide(differing(spec=1)), Configure)
    assert decide(differing()) is IDLE
    left = [volume(o) for o in range(3)]
    assert isinstance(decide(differing(volumes=left, storage={"retention": {"whenScaled": "Delete"}})), DeleteVolume)


def test_member_found_to_have_diverged_is_replaced_and_the_reason_is_reported() -> None:
    config = configuration(range(3))
    why = "the state at index 512 differs from that of a majority of the voters: replace this member"
    odd = member_status(2, config, None, state=State.CORRUPT, reason=why)
    decision = decide(differing(2, of=3, config=config, statuses={2: odd}))
    assert isinstance(decision, Configure)
    assert {m.id for m in decision.voters} == {node_id(0), node_id(1)}
    assert why in decision.why


def given_up(found: ObservedState, ordinal: int) -> ObservedState:
    return replace(found, cluster=replace(found.cluster, annotations={names.REPLACE_ANNOTATION: node_id(ordinal)}))


def test_incomplete_cluster_grows_once_the_diverged_member_is_marked_to_replace() -> None:
    """The right one leads: what joins copies its state. Only then does the wrong one go."""
    found = differing(1, spec=3, idle=[2])
    assert reason(decide(found)) == "StatesDiffer"
    decision = decide(given_up(found, 1))
    assert isinstance(decision, Configure)
    assert [m.id for m in decision.learners] == [node_id(2)]


@pytest.mark.parametrize(("right", "changes"), [(1, {"spec": 2}), (1, {"spec": 3, "idle": [2]}), (2, {"of": 3})])
def test_leader_marked_to_replace_transfers_to_a_member_with_a_different_state(
    right: int, changes: dict[str, Any]
) -> None:
    """Whatever else is to be done: what joins would copy its state, and so may others have."""
    decision = decide(given_up(differing(right, **changes), 0))
    assert isinstance(decision, Transfer)
    assert decision.target == node_id(right)


def test_differing_state_of_a_removed_member_blocks_nothing() -> None:
    """The leader still sees it for a moment."""
    config = configuration([0, 1], tombstones=[node_id(2)])
    found = differing(2, of=3, config=config, spec=2)
    assert decide(found) is IDLE
    assert conditions.report_degraded(found, diagnose(found)).status is False


def test_follower_marked_to_replace_is_removed() -> None:
    decision = decide(given_up(differing(1), 1))
    assert isinstance(decision, Configure)
    assert {m.id for m in decision.voters} == {node_id(0)}
