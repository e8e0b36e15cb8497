"""The diagnosis and the planner, rule by rule, on worlds made by hand; and their invariants on random ones."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.operator.builders import CLUSTER_ID, configuration, member, member_status, node_id, volume, world
from tests.operator.planner.support import decide, reason, voters

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.admin_models import State
from oarlock_operator.controller import events
from oarlock_operator.diagnosis.diagnose import ClusterHealth, diagnose
from oarlock_operator.planner.actions import (
    Bootstrap,
    Configure,
    DeleteVolume,
    RecordVolumeUid,
    Reset,
    Transfer,
    Wait,
    WriteBootstrap,
)
from oarlock_operator.planner.children import DeleteChild, plan_children
from oarlock_operator.planner.operation_record import with_operation_record
from oarlock_operator.planner.plan import IDLE, plan
from oarlock_operator.state.observed import ObservedState


def test_a_healthy_cluster_is_left_alone() -> None:
    assert decide(world()) is IDLE
    assert diagnose(world()).verdict is ClusterHealth.HEALTHY


@pytest.mark.parametrize(
    ("old", "new", "lost", "is_lost"),
    [(1, 3, [0], True), (1, 3, [1], False), (3, 1, [1, 2], True), (3, 1, [2], False), (3, 5, [2, 3, 4], True)],
)
def test_joint_configuration_loses_its_quorum_with_either_majority(
    old: int, new: int, lost: list[int], is_lost: bool
) -> None:
    joint = configuration(range(new), committed=False, outgoing=[member(n) for n in range(old)])
    statuses = {n: member_status(n, joint, None, state=State.ISOLATED) for n in range(max(old, new))}
    statuses |= {n: member_status(n, None, None, node_id=node_id(n, 2)) for n in lost}
    verdict = diagnose(world(spec=new, config=joint, leader=None, statuses=statuses)).verdict
    assert verdict is (ClusterHealth.QUORUM_LOST if is_lost else ClusterHealth.QUORUM_UNCERTAIN)


# ---- replicas


def test_replicas_are_not_lowered_without_a_barrier() -> None:
    """Invariant 9: the newest configuration that somebody told may be an old one."""
    outdated = world(spec=3, live=5, config=configuration(range(3)), barrier=False)
    assert diagnose(outdated).replicas == 5


def test_replicas_are_not_lowered_while_a_change_is_joint() -> None:
    joint = configuration(range(3), committed=False, outgoing=[member(o) for o in range(5)])
    assert diagnose(world(spec=3, live=5, config=joint)).replicas == 5


def test_replicas_are_lowered_by_a_confirmed_configuration() -> None:
    assert diagnose(world(spec=3, live=5, config=configuration(range(3)))).replicas == 3


def test_replicas_cover_every_member_whatever_the_spec() -> None:
    assert diagnose(world(spec=1, live=1, config=configuration(range(5)))).replicas == 5


def test_a_removed_member_does_not_bring_its_pod_back() -> None:
    """It still has the configuration in which it stood; the tombstones of the others outvote it."""
    now = configuration(range(3), id="1.20", tombstones=[node_id(3), node_id(4)])
    before = configuration(range(5))
    late = {4: member_status(4, before, 0, state=State.REMOVED)}
    assert diagnose(world(spec=3, live=3, config=now, statuses=late, barrier=False)).replicas == 3


def test_old_volumes_get_pods_until_a_leader_is_known() -> None:
    """Before a cluster is adopted, only a member can say what is on its disk."""
    disks = [volume(o, cluster_uid="another") for o in range(5)]
    assert diagnose(world(spec=3, live=3, is_bootstrapped=False, leader=None, volumes=disks)).replicas == 5


# ---- gates


def test_planner_waits_for_a_leader_that_passed_the_barrier() -> None:
    assert (
        reason(decide(world(spec=5, idle=[3, 4], config=configuration(range(3)), barrier=False))) == "WaitingForLeader"
    )


def test_planner_waits_while_a_membership_change_is_uncommitted() -> None:
    """Invariant 1."""
    pending = configuration(range(3), committed=False)
    assert reason(decide(world(spec=5, idle=[3, 4], config=pending))) == "ChangeInProgress"


def test_two_cluster_ids_block_all_actions() -> None:
    other = {1: member_status(1, configuration(range(3)), None, cluster_id="other+nonce")}
    undecided = world(is_bootstrapped=False, statuses=other, leader=None)
    assert diagnose(undecided).verdict is ClusterHealth.SPLIT_IDENTITY
    assert reason(decide(undecided)) == "SplitIdentity"


# ---- founding


def idle_world(**changes: Any) -> ObservedState:
    """Three empty members of a cluster that is not founded."""
    statuses = {o: member_status(o, None, None) for o in range(3)}
    return world(is_bootstrapped=False, leader=None, statuses={**statuses, **changes.pop("statuses", {})}, **changes)


def test_bootstrap_intent_is_recorded_before_the_request_is_sent() -> None:
    """Invariant 19: the intent is written, on the version it was decided on, before the act."""
    bootstrap_action = decide(idle_world())
    assert isinstance(bootstrap_action, WriteBootstrap)
    assert bootstrap_action.resource_version == "7"
    assert bootstrap_action.intent.node_id == node_id(0)
    assert bootstrap_action.intent.min_voters == 3


def test_bootstrap_intent_is_rewritten_when_the_seed_has_a_new_disk() -> None:
    """The seed's disk vanished before it answered: its identity is part of the request."""
    before = decide(idle_world())
    assert isinstance(before, WriteBootstrap)
    status = idle_world().cluster.status.model_copy(update={"bootstrap": before.intent})
    recorded = replace(idle_world(), cluster=replace(idle_world().cluster, status=status))
    assert isinstance(decide(recorded), Bootstrap)
    fresh = member_status(0, None, None, node_id=node_id(0, 2))
    moved = idle_world(statuses={0: fresh})
    moved = replace(moved, cluster=replace(moved.cluster, status=status))
    again = decide(moved)
    assert isinstance(again, WriteBootstrap)
    assert again.intent.request_id != before.intent.request_id


@pytest.mark.parametrize(
    "broken", ["silent", "no pod", "still reading", "no volume", "foreign volume", "not told its volume"]
)
def test_bootstrap_waits_until_all_members_are_up_and_empty(broken: str) -> None:
    disks = [volume(0), volume(1), volume(2)]
    if broken == "silent":
        found = idle_world(statuses={2: None})
    elif broken == "still reading":
        found = idle_world(statuses={2: member_status(2, None, None, state=State.REPLAYING)})
    elif broken == "no pod":
        found = idle_world(spec=4, config=configuration(range(3)), live=4)
    elif broken == "no volume":
        found = idle_world(volumes=disks[:2])
    elif broken == "foreign volume":
        found = idle_world(volumes=[*disks[:2], volume(2, cluster_uid="another")])
    else:
        found = idle_world(statuses={1: member_status(1, None, None, volume_uid=None)})
    decision = decide(found)
    assert isinstance(decision, RecordVolumeUid if broken == "not told its volume" else Wait)


def test_an_old_cluster_is_adopted_only_with_a_quorum() -> None:
    disks = [volume(o, cluster_uid="another") for o in range(3)]
    without = world(is_bootstrapped=False, volumes=disks, barrier=False)
    assert reason(decide(without)) == "ForeignVolumes"
    adopted = decide(world(is_bootstrapped=False, volumes=disks))
    assert isinstance(adopted, WriteBootstrap)
    assert adopted.intent.adopted
    assert adopted.intent.cluster_id == CLUSTER_ID


# ---- growing


def test_missing_members_are_added_together_as_learners_to_promote() -> None:
    action = decide(world(spec=5, idle=[3, 4], config=configuration(range(3))))
    assert voters(action) == [0, 1, 2]
    assert isinstance(action, Configure)
    assert [(m.id, m.promote) for m in action.learners] == [(node_id(3), True), (node_id(4), True)]
    assert action.if_config == "1.10"


def test_scale_out_waits_for_all_pods_rather_than_create_an_even_size() -> None:
    assert reason(decide(world(spec=5, idle=[3], config=configuration(range(3))))) == "WaitingForPods"


def test_event_for_a_wait_ends_with_exactly_one_period() -> None:
    """What a decision says is a sentence where it waits, and a phrase where it acts."""
    found = world(spec=5, idle=[3], config=configuration(range(3)))
    (event,) = events.describe_action(with_operation_record(found, diagnose(found), decide(found)))
    assert event.message.endswith(" before adding members.")


def test_missing_member_is_added_without_waiting_for_the_scale_out_pods() -> None:
    """Two of three are left and five are wanted: the third comes back now, the others when their pods are there."""
    action = decide(world(spec=5, idle=[2], config=configuration(range(2))))
    assert isinstance(action, Configure)
    assert [m.id for m in action.learners] == [node_id(2)]


def test_removed_member_is_reset_before_it_is_added_again() -> None:
    """Its id has a tombstone and may not return (rule 15)."""
    now = configuration([0], tombstones=[node_id(1), node_id(2)])
    left = {o: member_status(o, configuration(range(3)), 0, state=State.REMOVED) for o in (1, 2)}
    action = decide(world(spec=3, config=now, statuses=left))
    assert action == Reset(action.pod, node_id(1), action.why)  # type: ignore[union-attr]  # equal only to a Reset


def test_removed_member_above_the_target_size_is_not_reset() -> None:
    now = configuration([0], tombstones=[node_id(1)])
    left = {1: member_status(1, configuration(range(2)), 0, state=State.REMOVED)}
    assert decide(world(spec=1, config=now, statuses=left)) is IDLE


def test_members_record_their_volume_uid_before_they_are_added() -> None:
    new = {o: member_status(o, None, None, volume_uid=None) for o in (3, 4)}
    action = decide(world(spec=5, config=configuration(range(3)), statuses=new))
    assert isinstance(action, RecordVolumeUid)
    assert action.volume_uid == "volume-3"


# ---- shrinking


def test_scale_in_removes_all_surplus_members_in_one_change() -> None:
    assert voters(decide(world(spec=1, config=configuration(range(3))))) == [0]


def test_scale_in_transfers_leadership_to_a_remaining_member() -> None:
    action = decide(world(spec=3, config=configuration(range(5)), leader=4))
    assert isinstance(action, Transfer)
    assert action.target in {node_id(o) for o in range(3)}


@pytest.mark.parametrize("state", [State.LAGGING, State.ISOLATED, State.REPLAYING, State.DRAINING])
def test_scale_in_waits_until_all_remaining_members_participate(state: State) -> None:
    five = configuration(range(5))
    away = {1: member_status(1, five, 0, state=state)}
    assert reason(decide(world(spec=3, config=five, statuses=away))) == "WaitingForMembers"
    assert reason(decide(world(spec=3, config=five, statuses={1: None}))) == "WaitingForMembers"


def test_scale_in_removes_an_unresponsive_surplus_member() -> None:
    assert voters(decide(world(spec=3, config=configuration(range(5)), statuses={4: None}))) == [0, 1, 2]


def test_reverted_scale_out_removes_its_learners() -> None:
    growing = configuration(range(3), learners=[member(3, promote=True), member(4, promote=True)])
    action = decide(world(spec=3, config=growing))
    assert voters(action) == [0, 1, 2]
    assert isinstance(action, Configure)
    assert action.learners == ()


def test_a_smaller_spec_waits_for_min_voters() -> None:
    growing = configuration([0], min_voters=5)
    found = diagnose(world(spec=3, config=growing, idle=[1, 2]))
    assert found.target == 5


def delete_world(**changes: Any) -> ObservedState:
    retention = {"retention": {"whenScaled": "Delete"}}
    return world(spec=1, config=configuration([0]), storage=retention, live=changes.pop("live", 1), **changes)


def test_volume_is_deleted_after_its_member_and_its_pod_are_gone() -> None:
    action = decide(delete_world(volumes=[volume(0), volume(1)]))
    assert isinstance(action, DeleteVolume)
    assert action.volume.name == "data-demo-1"


@pytest.mark.parametrize("kept", ["pod exists", "foreign", "terminating", "replicas not lowered", "retain"])
def test_volume_is_kept_unless_every_condition_for_deletion_holds(kept: str) -> None:
    """Invariant 5, and what else a volume may be worth."""
    if kept == "pod exists":
        left = {1: member_status(1, configuration(range(2)), 0, state=State.REMOVED)}
        found = delete_world(statuses=left, live=1)
    elif kept == "foreign":
        found = delete_world(volumes=[volume(0), volume(1, cluster_uid="another")])
    elif kept == "terminating":
        found = delete_world(volumes=[volume(0), volume(1, terminating=True)])
    elif kept == "replicas not lowered":
        found = delete_world(volumes=[volume(0), volume(1)], live=2)
    else:
        found = world(spec=1, config=configuration([0]), live=1, volumes=[volume(0), volume(1)])
    assert decide(found) is IDLE


# ---- healing


def lost_world(lost: int, **changes: Any) -> ObservedState:
    """Three voters, of which some answer with a new, empty identity."""
    statuses = {o: member_status(o, None, None, node_id=node_id(o, 2)) for o in range(3 - lost, 3)}
    return world(statuses=statuses, **changes)


def test_lost_member_is_removed() -> None:
    assert voters(decide(lost_world(1))) == [0, 1]


def test_lost_member_is_kept_if_the_remaining_members_would_lack_a_quorum() -> None:
    found = lost_world(1, config=configuration(range(3)))
    one_away = world(statuses={1: None, 2: member_status(2, None, None, node_id=node_id(2, 2))})
    assert voters(decide(found)) == [0, 1]
    assert reason(decide(one_away)) == "CannotReplace"


def test_foreign_disk_with_data_does_not_prove_that_a_member_is_lost() -> None:
    """Somebody else's disk in the place: the voter's own may come back."""
    three = configuration(range(3))
    stranger = member_status(2, three, None, node_id=node_id(2, 2), cluster_id="other+nonce", state=State.ISOLATED)
    assert diagnose(world(statuses={2: stranger})).lost == frozenset()


def test_quorum_lost_is_distinguished_from_quorum_uncertain() -> None:
    silent = world(leader=None, statuses={1: None, 2: None})
    assert diagnose(silent).verdict is ClusterHealth.QUORUM_UNCERTAIN
    proven = lost_world(2, leader=None)
    assert diagnose(proven).verdict is ClusterHealth.QUORUM_LOST


# ---- random worlds


@st.composite
def worlds(draw: st.DrawFn) -> ObservedState:
    """Any configuration, any answers, any volumes: most make no sense, and none may make the planner do harm."""
    present = draw(st.sets(st.integers(0, 5), min_size=1, max_size=6))
    learners = draw(st.sets(st.integers(0, 5), max_size=2)) - present
    outgoing = draw(st.sampled_from([set(), set(), draw(st.sets(st.integers(0, 5), max_size=5))]))
    config = configuration(
        sorted(present),
        committed=draw(st.booleans()) and not outgoing,
        learners=[member(o, promote=draw(st.booleans())) for o in sorted(learners)],
        outgoing=[member(o) for o in sorted(outgoing)],
        min_voters=draw(st.sampled_from([0, 0, 0, 3])),
    )
    leader = draw(st.sampled_from([None, *sorted(present)]))
    statuses: dict[int, Any] = {}
    for ordinal in draw(st.sets(st.integers(0, 6))):
        if ordinal == leader:
            continue
        kind = draw(st.sampled_from(["silent", "idle", "old", "state", "volume"]))
        if kind == "silent":
            statuses[ordinal] = None
        elif kind == "idle":
            statuses[ordinal] = member_status(ordinal, None, None, node_id=node_id(ordinal, 2))
        elif kind == "old":
            statuses[ordinal] = member_status(ordinal, config, leader, node_id=node_id(ordinal, 3), state=State.REMOVED)
        elif kind == "state":
            statuses[ordinal] = member_status(ordinal, config, leader, state=draw(st.sampled_from(list(State))))
        else:
            statuses[ordinal] = member_status(ordinal, config, leader, volume_uid="another")
    return world(
        spec=draw(st.integers(1, 6)),
        live=draw(st.integers(1, 7)),
        config=config,
        leader=leader,
        barrier=draw(st.booleans()),
        statuses=statuses,
        is_bootstrapped=draw(st.booleans()),
        volumes=[
            volume(o, cluster_uid=draw(st.sampled_from(["uid-of-the-cluster", "another"])))
            for o in sorted(draw(st.sets(st.integers(0, 6))))
        ],
        storage={"retention": {"whenScaled": draw(st.sampled_from(["Retain", "Delete"]))}},
    )


@pytest.mark.slow
@given(worlds())
def test_planner_invariants_hold_for_random_observed_states(found: ObservedState) -> None:
    """Invariants 1, 3, 5, 6 and 9 of one decision, whatever it was made from."""
    diagnosis = diagnose(found)
    decision = plan(found, diagnosis)
    config = diagnosis.configuration
    members = {m.id for m in (*config.voters, *config.learners, *config.outgoing)} if config else set()
    if not isinstance(decision, Wait | WriteBootstrap | Bootstrap | RecordVolumeUid):
        assert diagnosis.confirmed
        assert diagnosis.leader is not None
    match decision:
        case Configure():
            assert config is not None
            assert decision.if_config == config.id
            staying = {m.id for m in decision.voters}
            assert staying <= {m.id for m in config.voters}, "a voter is only ever made by promotion"
            assert len(diagnosis.participating & staying) >= quorum(len(staying)) or staying == {
                m.id for m in config.voters
            }
            removed = members - staying - {m.id for m in decision.learners}
            for id_ in removed:
                ordinal = found.ordinal(id_)
                assert ordinal is not None
                assert id_ in diagnosis.lost or ordinal >= diagnosis.target
            added = {m.id for m in decision.learners} - members
            assert not (added and removed), "one change at a time"
        case Reset():
            assert decision.node_id not in members
        case DeleteVolume():
            assert found.volume(decision.volume.ordinal) is not None
            assert decision.volume.ordinal not in {found.ordinal(id_) for id_ in members}
            assert decision.volume.ordinal not in {p.ordinal for p in found.pods}
            assert decision.volume.cluster_uid == found.cluster.uid
        case Bootstrap():
            assert not [v for v in found.volumes if v.cluster_uid != found.cluster.uid]
            assert all(s.status is not None and s.status.state is State.IDLE for s in found.observations)
        case _:
            pass
    live = found.live_replicas or 0
    if diagnosis.replicas < live and not diagnosis.confirmed:  # only pods that never had a disk, of no cluster yet
        assert found.cluster.status.bootstrap is None
        assert not any(s.status is not None and s.status.configuration for s in found.observations)
        assert all(v.ordinal < diagnosis.replicas for v in found.volumes)
    highest = max((o for id_ in members if (o := found.ordinal(id_)) is not None), default=-1)
    if diagnosis.leader is not None:
        assert diagnosis.replicas > highest
    assert not any(isinstance(step, DeleteChild) for step in plan_children(found, diagnosis)) or live


def test_a_scheduled_pod_is_kept_before_adoption_even_if_its_pvc_appears_pending() -> None:
    volumes = [volume(0), volume(1), volume(2, manifest={"metadata": {}, "status": {"phase": "Pending"}})]
    for node, replicas in (("node-2", 3), ("", 2)):
        silent = dict.fromkeys(range(3))
        observed = world(
            spec=2, is_bootstrapped=False, leader=None, statuses=silent, volumes=volumes, pods={2: {"node": node}}
        )
        assert diagnose(observed).replicas == replicas
