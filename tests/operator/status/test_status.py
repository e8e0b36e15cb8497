"""What a user reads: status, its conditions as sentences, and Events for what changed."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from tests.operator.builders import configuration, member, member_status, node_id, volume, world

from oarlock.wire.admin_models import PeerModel, State
from oarlock_operator import names
from oarlock_operator.api.status import CatchUp, MemberStatus, Status
from oarlock_operator.controller import observe
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.plan import plan
from oarlock_operator.resources.services import build_client_service
from oarlock_operator.state.observed import ObservedState
from oarlock_operator.status import cluster_status

NOW = datetime(2026, 1, 1, 12, tzinfo=UTC)


def status_of(found: ObservedState, error: str = "", now: datetime = NOW) -> Status:
    diagnosis = diagnose(found)
    with_service = replace(found, children={"Service/demo": build_client_service(found.cluster), **found.children})
    return cluster_status.build_status(with_service, diagnosis, plan(found, diagnosis), error, now)


def condition(found: Status, kind: str) -> tuple[str, str, str]:
    (one,) = [c for c in found.conditions if c.type == kind]
    return one.status, one.reason, one.message


def test_status_of_a_healthy_cluster_lists_its_leader_members_and_conditions() -> None:
    found = status_of(world())
    assert (found.replicas, found.ready_replicas, found.leader, found.term, found.version) == (
        3,
        3,
        "demo-0",
        1,
        "0.7.0",
    )
    assert [(m.pod, m.suffrage, m.role, m.state) for m in found.members] == [
        ("demo-0", "Voter", "leader", "Participating"),
        ("demo-1", "Voter", "follower", "Participating"),
        ("demo-2", "Voter", "follower", "Participating"),
    ]
    assert {c.type for c in found.conditions} == {
        "Available",
        "Progressing",
        "Degraded",
        "Secure",
        "Reconciling",
        "Stalled",
    }
    assert all(c.message.endswith(".") for c in found.conditions)
    assert found.selector == "app.kubernetes.io/name=oarlock,oarlock.dev/cluster=demo"


def test_available_means_that_a_barrier_was_passed() -> None:
    """Invariant 15: a leader that says so is not enough."""
    assert condition(status_of(world()), "Available")[0] == "True"
    assert condition(status_of(world(barrier=False)), "Available")[:2] == ("False", "QuorumUncertain")


def test_cluster_is_not_available_while_writes_are_rejected() -> None:
    growing = status_of(world(config=configuration([0], min_voters=3), idle=[1, 2]))
    kind, reason, message = condition(growing, "Available")
    assert (kind, reason) == ("False", "WaitingForVoters")
    assert "3 voters" in message


def test_served_is_reported_only_for_clusters_that_are_expected_to_serve() -> None:
    """An alert hangs on it: what is being founded, paused or deleted must not wake anybody."""

    def served(found: ObservedState, **changes: Any) -> bool | None:
        return cluster_status.is_serving(status_of(found), replace(found.cluster, **changes))

    dark = world(statuses=dict.fromkeys(range(3)))
    assert served(dark) is None, "only the operator may be cut off"
    dark = replace(dark, observations=tuple(replace(o, pod=replace(o.pod, ready=False)) for o in dark.observations))
    assert served(world()) is True
    assert served(dark) is False
    assert served(dark, annotations={names.PAUSED_ANNOTATION: "true"}) is None
    assert served(dark, deleting=True) is None
    assert served(world(config=configuration([0], min_voters=3), idle=[1, 2])) is None
    assert served(world(), status=Status()) is None, "nobody has bootstrapped it"
    assert served(dark, status=Status()) is False, "its volumes hold the data of an earlier RaftCluster"


def test_a_member_that_is_away_is_named() -> None:
    kind, reason, message = condition(status_of(world(statuses={1: None})), "Degraded")
    assert (kind, reason) == ("True", "MembersUnhealthy")
    assert message == (
        f"{node_id(1)} is not participating. The cluster can tolerate no further failure. "
        "demo-1 is unreachable: connection refused."
    )
    five = status_of(world(spec=5, config=configuration(range(5)), statuses={1: None}))
    assert (
        condition(five, "Degraded")[2]
        == f"{node_id(1)} is not participating. The cluster can tolerate 1 more failure. "
        "demo-1 is unreachable: connection refused."
    )


def test_reconcile_error_is_reported_in_the_progressing_condition() -> None:
    assert condition(status_of(world(), error="It failed."), "Progressing") == ("False", "ReconcileError", "It failed.")


def test_terminating_pvc_is_reported_as_pod_creation_blocked() -> None:
    disks = [volume(0), volume(1, terminating=True), volume(2)]
    assert condition(status_of(world(volumes=disks)), "Degraded")[1] == "PodCreationBlocked"


def test_transition_time_changes_only_when_the_condition_status_changes() -> None:
    from dataclasses import replace

    first = status_of(world())
    found = world(statuses={1: None})
    found = replace(found, cluster=replace(found.cluster, status=first))
    later = status_of(found, now=NOW + timedelta(hours=1))
    times = {c.type: c.last_transition_time for c in later.conditions}
    assert times["Available"] == "2026-01-01T12:00:00Z"
    assert times["Degraded"] == "2026-01-01T13:00:00Z"


@pytest.mark.parametrize(
    ("peer", "expected"),
    [
        (PeerModel(match_index=50_000, contact_age_seconds=0.1, progress="replicate"), CatchUp.CAUGHT_UP),
        (PeerModel(match_index=10, contact_age_seconds=0.1, progress="replicate"), CatchUp.BEHIND),
        (PeerModel(match_index=10, contact_age_seconds=0.1, progress="snapshot"), CatchUp.SNAPSHOTTING),
        (PeerModel(match_index=10, contact_age_seconds=None, progress="probe"), CatchUp.UNKNOWN),
    ],
)
def test_catch_up_state_is_derived_from_the_leaders_view_of_the_member(peer: PeerModel, expected: CatchUp) -> None:
    three = configuration(range(3))
    leading = member_status(0, three, 0, commit_index=50_000, peers={node_id(1): peer})
    found = status_of(world(statuses={0: leading}))
    assert found.members[1].catch_up is expected


def test_client_writes_do_not_change_the_status() -> None:
    """Else every write to the store would be a write to the API server."""
    three = configuration(range(3))
    busy = {
        o: member_status(o, three, 0, commit_index=999, applied_index=990, last_index=1001, revision=7)
        for o in range(3)
    }
    assert status_of(world(statuses=busy)) == status_of(world())


def test_applied_status_omits_the_bootstrap_record() -> None:
    """It has a field manager of its own: no status write can take it away."""
    found = world()
    assert "bootstrap" not in cluster_status.build_manifest(found, status_of(found))["status"]  # type: ignore[operator]  # a dict, as JSON


def seen(*members: tuple[int, str], leader: str = "demo-0", cluster_id: str = "c") -> Status:
    return Status(
        leader=leader,
        term=2,
        cluster_id=cluster_id,
        members=tuple(
            MemberStatus(node_id=node_id(o), pod=f"demo-{o}", suffrage=s, role="", state="") for o, s in members
        ),
    )


def test_each_membership_change_and_each_change_of_leader_is_an_event() -> None:
    before = seen((0, "Voter"), (1, "Learner"), (2, "Voter"), (3, "Voter"))
    after = seen((0, "Voter"), (1, "Voter"), (2, "Learner"), (4, "Learner"), leader="demo-1")
    happened = [(h.reason, h.kind) for h in cluster_status.list_status_changes(before, after)]
    assert happened == [
        ("MemberAdded", "added"),
        ("MemberPromoted", "promoted"),
        ("MemberDemoted", "demoted"),
        ("MemberRemoved", "removed"),
        ("LeaderChanged", None),
    ]


def test_unchanged_status_emits_no_event() -> None:
    same = seen((0, "Voter"))
    assert cluster_status.list_status_changes(same, same) == []
    assert cluster_status.list_status_changes(same, seen(leader="")) == []


def test_status_reports_the_lowest_version_among_the_voters() -> None:
    three = configuration(range(3))
    mixed = {1: member_status(1, three, 0, version="0.10.0"), 2: member_status(2, three, 0, version="0.9.1")}
    assert status_of(world(statuses=mixed)).version == "0.7.0"
    newer = {o: member_status(o, three, 0, version=v) for o, v in enumerate(["0.10.0", "0.9.1", "0.11.0"])}
    assert status_of(world(statuses=newer)).version == "0.9.1"


def test_release_candidate_is_a_lower_version_than_its_release() -> None:
    versions = enumerate(["0.7.1", "0.7.1-rc.2", "0.7.1"])
    statuses = {o: member_status(o, configuration(range(3)), 0, version=v) for o, v in versions}
    assert status_of(world(statuses=statuses)).version == "0.7.1-rc.2"


@pytest.mark.parametrize(("before", "responding", "expected"), [("4", "5", "4"), ("5", "4", "4"), ("", "5", "5")])
def test_version_does_not_rise_while_a_voter_is_down(before: str, responding: str, expected: str) -> None:
    others = {ordinal: member_status(ordinal, configuration(range(3)), 0, version=responding) for ordinal in (0, 2)}
    found = world(statuses={**others, 1: None})
    found = replace(
        found, cluster=replace(found.cluster, status=found.cluster.status.model_copy(update={"version": before}))
    )
    assert status_of(found).version == expected


def test_status_reports_lost_lagging_and_learner_members() -> None:
    gone = {2: member_status(2, None, None, node_id=node_id(2, 2))}
    assert status_of(world(statuses=gone)).members[2].state == "Lost"
    growing = configuration(range(3), learners=[member(3, promote=True)])
    assert status_of(world(config=growing)).members[3].suffrage == "Learner"
    stale = {2: member_status(2, configuration(range(3)), 0, state=State.LAGGING)}
    assert status_of(world(statuses=stale)).members[2].state == "Lagging"


@pytest.mark.parametrize(
    ("container", "crash"),
    [
        ({"restartCount": 0, "state": {"running": {}}}, None),
        ({"restartCount": 2, "lastState": {"terminated": {"exitCode": 1, "reason": "Error"}}}, (2, "exit code 1")),
        (
            {"restartCount": 1, "lastState": {"terminated": {"exitCode": 137, "reason": "OOMKilled"}}},
            (1, "exit code 137 (OOMKilled)"),
        ),
        ({"restartCount": 0, "state": {"terminated": {"exitCode": 0, "reason": "Completed"}}}, (1, "exit code 0")),
        ({"restartCount": 1, "lastState": {"terminated": {"exitCode": 255, "reason": "Unknown"}}}, None),  # its Node
    ],
)
def test_container_exit_counts_as_a_crash_but_a_node_restart_does_not(
    container: dict[str, Any], crash: tuple[int, str] | None
) -> None:
    meta = {"name": "demo-0", "uid": "u"}
    found = observe.parse_pod("demo", {"metadata": meta, "status": {"containerStatuses": [container]}})
    assert found is not None
    assert (found.crash and (found.crash.restarts, found.crash.why)) == crash
