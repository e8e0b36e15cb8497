"""Tests the cause in the Event `LeaderChanged`."""

import pytest
from tests.support.overview_observations import activity, node_id, observe

from oarlock_operator.api.status import Status
from oarlock_operator.status.cluster_status import list_status_changes

LOST = " c lost contact with a, the leader of term 2, because a"


@pytest.mark.parametrize(
    ("losses", "explanation"),
    [
        ({}, ""),
        (
            {"a": (2, "disk_hung"), "b": (2, "leader_silent")},
            " a stepped down as the leader of term 2, because its disk hung,"
            " was full, or was much slower than the others.",
        ),
        ({"a": (2, "superseded"), "c": (2, "leader_silent")}, f"{LOST} was silent for an election timeout."),
        ({"b": (2, "paused"), "c": (2, "connection_closed")}, f"{LOST} closed its connections."),
        ({"a": (1, "disk_hung"), "c": (2, "superseded")}, ""),
        ({"c": (3, "connection_closed")}, ""),
    ],
)
def test_event_has_the_best_informed_report(losses: dict[str, tuple[int, str]], explanation: str) -> None:
    event = {"id": "1", "kind": "leader_lost", "age_seconds": 1, "leader": node_id("a")}
    members = {
        name: {"term": 3, "activity": activity(leader_loss=event | {"term": term, "cause": cause})}
        for name, (term, cause) in losses.items()
    }
    responses = observe(leader="b", **members).statuses.values()
    (change,) = list_status_changes(Status(leader="a", term=2), Status(leader="b", term=3), responses)
    assert change.message == f"b is the leader in term 3.{explanation}"
