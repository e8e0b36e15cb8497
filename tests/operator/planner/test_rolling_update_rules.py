"""The rolling update, rule by rule on worlds made by hand: what may be restarted, when, and what is given up."""

import copy
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.operator.builders import NOW, REVISION, configuration, member_status, node_id, volume, world

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.admin_models import State
from oarlock_operator import names
from oarlock_operator.api.status import OperationStatus, RolloutStatus
from oarlock_operator.controller.rollout_limiter import Claim, RolloutLimiter
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner import pod_templates
from oarlock_operator.planner.actions import Decision, RemovePod, Transfer, Wait, WriteOperation, WriteRollout
from oarlock_operator.planner.children import Apply, plan_children
from oarlock_operator.planner.earlier_faults import ERROR_DEADLINE_SECONDS
from oarlock_operator.planner.operation_record import with_operation_record
from oarlock_operator.planner.plan import plan
from oarlock_operator.planner.rules.rolling_update import START_DEADLINE_SECONDS
from oarlock_operator.resources import statefulset
from oarlock_operator.state.observed import Crash, KubeNode, ObservedState, Surroundings
from oarlock_operator.state.pod_status import find_last_crash
from oarlock_operator.status import conditions

OLD = "demo-older-revision"
PULL = {"ready": False, "why": "its container waits: ImagePullBackOff", "waiting": "ImagePullBackOff"}
ENDING = {"terminating": True, "deletion_due": NOW}


def decide(found: ObservedState) -> Decision:
    diagnosis = diagnose(found)
    return with_operation_record(found, diagnosis, plan(found, diagnosis))


def hash_of(image: str | None) -> str:
    return statefulset.build_template(world().cluster.with_spec(image=image), "").hash


def good(image: str = "a:1", **changes: Any) -> RolloutStatus:
    return RolloutStatus(revision=OLD, good_image=image, good_hash=hash_of(image), **changes)


def operation(image: str = "a:2") -> OperationStatus:
    return OperationStatus(type="RollingUpdate", target=hash_of(image), step="", started_time="2026-01-01T00:00:00Z")


def rolling(*new: int, size: int = 3, **changes: Any) -> ObservedState:
    """A rolling update to a:2 under way, its template written; `new` ordinals run it already."""
    pods = {o: {"revision": REVISION if o in new else OLD} for o in range(size)}
    for ordinal, change in changes.pop("pods", {}).items():
        pods[ordinal] |= change
    status = {"operation": operation(), "rollout": good(), **changes.pop("status", {})}
    return world(spec=size, image="a:2", pods=pods, status=status, **changes)


def waits(decision: Decision, reason: str = "RollingUpdate") -> str:
    assert isinstance(decision, Wait), decision
    assert decision.reason == reason
    return decision.message


def removed(decision: Decision) -> int:
    assert isinstance(decision, RemovePod), decision
    return decision.pod.ordinal


# ---- beginning


def test_good_template_and_operation_are_recorded_before_the_template_changes() -> None:
    """Invariant 19: each step is read back before the next."""
    found = world(image="a:2", live_image="a:1")
    first = decide(found)
    assert isinstance(first, WriteRollout)
    assert (first.rollout.revision, first.rollout.good_hash) == (REVISION, hash_of("a:1"))
    assert (first.rollout.good_image, first.resource_version) == ("a:1", "7")
    found = world(image="a:2", live_image="a:1", status={"rollout": first.rollout})
    second = decide(found)
    assert isinstance(second, WriteOperation)
    assert second.operation is not None
    assert (second.operation.type, second.operation.target) == ("RollingUpdate", hash_of("a:2"))
    assert pod_templates.choose_to_write(found).hash == hash_of("a:1")
    found = world(image="a:2", live_image="a:1", status={"rollout": first.rollout, "operation": second.operation})
    assert pod_templates.choose_to_write(found).hash == hash_of("a:2")
    assert "written" in waits(decide(found))


def test_statefulset_keeps_the_old_template_until_the_rollout_is_recorded() -> None:
    found = world(image="a:2", live_image="a:1", live=2, spec=3, gone=[2])
    made = [s.manifest for s in plan_children(found, diagnose(found)) if isinstance(s, Apply)]
    (sts,) = [m for m in made if m["kind"] == "StatefulSet"]
    assert sts["spec"]["template"]["spec"]["containers"][0]["image"] == "a:1"
    assert sts["metadata"]["annotations"][names.TEMPLATE_ANNOTATION] == hash_of("a:1")


def test_pending_template_causes_no_statefulset_write() -> None:
    """Kept as it stands, defaults and all: a cluster that waits for its turn causes no writes."""
    found = world(image="a:1")
    made = statefulset.build_statefulset(found.cluster, 3, pod_templates.choose_to_write(found), found.statefulset)
    made = copy.deepcopy(made)  # The template is cached, and other tests share it.
    made["spec"]["template"]["spec"] |= {"dnsPolicy": "ClusterFirst", "restartPolicy": "Always"}
    waiting = replace(world(image="a:2", barrier=False), statefulset=made, children={"StatefulSet/demo": made}, now=NOW)
    steps = plan_children(waiting, diagnose(waiting))
    assert "StatefulSet" not in [s.manifest["kind"] for s in steps if isinstance(s, Apply)]


@pytest.mark.parametrize("away", [1, 2])
def test_update_does_not_start_while_the_quorum_needs_every_remaining_member(away: int) -> None:
    found = world(image="a:2", live_image="a:1", statuses={away: None})
    assert "a quorum needs 2" in waits(decide(found))
    assert pod_templates.choose_to_write(found).hash == hash_of("a:1")


def test_five_members_are_updated_around_one_that_is_away() -> None:
    away = rolling(3, size=5, statuses={4: None})
    assert removed(decide(away)) == 2


def test_update_waits_when_the_limit_of_concurrent_updates_is_reached() -> None:
    full = replace(world(image="a:2", live_image="a:1"), rollout_blockers=("shop/db",))
    waits(decide(full), "WaitingForOtherClusters")
    started = replace(rolling(), rollout_blockers=("shop/db",))
    assert removed(decide(started)) == 2


def test_rollout_slots_are_acquired_and_released() -> None:
    limiter = RolloutLimiter(2)
    limiter.hold("a", Claim("shop/a"))
    assert not limiter.list_blockers("c")
    limiter.hold("b", Claim("shop/b"))
    assert not limiter.list_blockers("a")
    assert limiter.list_blockers("c") == ("shop/a", "shop/b")
    limiter.release("a")
    assert not limiter.list_blockers("c")


def test_template_change_by_a_newer_operator_starts_a_rollout() -> None:
    found = world()
    assert found.statefulset is not None
    found.statefulset["metadata"]["annotations"][names.TEMPLATE_ANNOTATION] = "of-an-older-operator"
    assert isinstance(decide(found), WriteRollout)


# ---- the next pod


def test_followers_are_restarted_one_by_one_and_the_leader_last() -> None:
    """Invariant 16."""
    assert removed(decide(rolling())) == 2
    assert removed(decide(rolling(2))) == 1
    assert removed(decide(rolling(leader=2))) == 1
    assert removed(decide(rolling(1, leader=2))) == 0
    last = decide(rolling(1, 2))
    assert isinstance(last, Transfer)
    assert last.target in (node_id(1), node_id(2))
    assert removed(decide(rolling(1, 2, leader=1))) == 0
    saved = decide(rolling(0, 1, 2)).rollout
    assert (saved.good_image, saved.revision) == ("a:2", REVISION)
    assert decide(rolling(0, 1, 2, status={"rollout": saved})).operation is None


def test_leadership_is_transferred_to_the_member_with_the_longest_log() -> None:
    three = configuration(range(3))
    peers = member_status(0, three, 0).peers
    behind = {**peers, node_id(1): peers[node_id(1)].model_copy(update={"match_index": 7})}
    last = decide(rolling(1, 2, statuses={0: member_status(0, three, 0, peers=behind)}))
    assert isinstance(last, Transfer)
    assert last.target == node_id(2)


@pytest.mark.parametrize("state", [State.REPLAYING, State.LAGGING, State.ISOLATED, State.DRAINING])
def test_next_restart_waits_until_the_restarted_member_participates(state: State) -> None:
    back = {2: member_status(2, configuration(range(3)), 0, state=state)}
    assert "must participate first" in waits(decide(rolling(2, statuses=back)))
    assert "must participate first" in waits(decide(rolling(2, statuses={2: None})))
    five = {4: member_status(4, configuration(range(5)), 0, state=state)}
    waits(decide(rolling(4, size=5, statuses=five)))


def test_next_restart_waits_until_the_restarted_pod_is_ready() -> None:
    assert "must be Ready first" in waits(decide(rolling(2, pods={2: {"ready": False}})))


@pytest.mark.parametrize(("seconds", "next_one"), [(29, False), (30, True)])
def test_a_restarted_member_must_stay_ready_for_half_a_minute_by_default(seconds: float, next_one: bool) -> None:
    found = rolling(2, pods={2: {"ready_since": NOW - seconds}})
    assert found.cluster.spec.min_ready_seconds == 30
    assert isinstance(decide(found), RemovePod) is next_one


def test_corrected_template_and_repair_do_not_wait_for_min_ready_seconds() -> None:
    """The pod that has just become Ready is outdated itself by now, or is no part of what is broken."""
    fresh = {2: {"ready_since": NOW - 1, "revision": "demo-half-way"}}
    assert removed(decide(rolling(pods=fresh))) == 2
    three = configuration(range(3))
    corrupt = {1: member_status(1, three, 0, state=State.CORRUPT)}
    assert isinstance(decide(rolling(2, pods={2: {"ready_since": NOW - 1}}, statuses=corrupt)), WriteOperation)


CRASH = Crash(1, NOW - 5, "exit code 1")


def test_crash_of_the_first_updated_member_causes_a_rollback_even_once_ready() -> None:
    action = decide(rolling(2, pods={2: {"ready_since": NOW - 5, "crash": CRASH}}))
    assert isinstance(action, WriteRollout)
    assert action.rollout.failed_hash == hash_of("a:2")
    assert "demo-2 crashed: exit code 1" in action.rollout.failed_reason


def exited(code: int, log: str = "", **changes: Any) -> Crash:
    status = {"containerStatuses": [{"state": {"terminated": {"exitCode": code, "message": log}}}]}
    return replace(find_last_crash(status), at=NOW - 5, **changes)


HUNG = '{"event": "member_impaired", "cause": "disk_hung"}'
EXITS = {
    "SIGTERM": (exited(0), False),
    "early SIGTERM": (exited(143), False),
    "I/O error": (exited(1, "OSError: [Errno 5] Input/output error"), False),
    "hung disk": (exited(137, HUNG), False),
    "recovered disk": (exited(137, HUNG + '{"event": "member_impairment_ended"}'), True),
    "exception beside a hung disk": (exited(1, HUNG), True),
    "unexplained kill": (exited(137), True),
    "failed probe": (exited(0, has_failed_probe=True), True),
    "endless clean exits": (exited(0, restarts=3), True),
}


@pytest.mark.parametrize(("crash", "is_rolled_back"), EXITS.values(), ids=EXITS)
def test_exit_causes_a_rollback_unless_its_cause_is_external(crash: Crash, is_rolled_back: bool) -> None:
    pod = {"ready": False, "created": NOW - 3600, "waiting": "CrashLoopBackOff", "crash": crash}
    assert isinstance(decide(rolling(2, statuses={2: None}, pods={2: pod})), WriteRollout if is_rolled_back else Wait)


def test_killed_member_that_reports_a_hung_disk_causes_no_rollback() -> None:
    hung = member_status(2, configuration(range(3)), 0, state=State.LAGGING, impairment="disk_hung")
    pod = {"ready": False, "running_since": NOW - 4, "crash": exited(137)}
    assert "must participate first" in waits(decide(rolling(2, statuses={2: hung}, pods={2: pod})))


@pytest.mark.parametrize(
    ("node", "warning", "is_rolled_back"),
    [
        (KubeNode("a", is_ready=False), "", False),
        (KubeNode("a", ready_since=NOW - 5), "", False),
        (KubeNode("a"), 'AttachVolume.Attach failed for volume "pv-2"', False),
        (KubeNode("a"), 'MountVolume.SetUp failed for volume "extra"', True),
        (KubeNode("b", is_ready=False), "", True),
    ],
)
def test_failed_node_or_data_volume_causes_no_rollback(node: KubeNode, warning: str, is_rolled_back: bool) -> None:
    found = rolling(2, statuses={2: None}, pods={2: {"ready": False, "created": NOW - 3600, "node": "a"}})
    found.volume(2).manifest["spec"] = {"volumeName": "pv-2"}
    found = replace(found, surroundings=Surroundings(nodes=(node,), warnings={"demo-2": warning}))
    assert isinstance(decide(found), WriteRollout if is_rolled_back else Wait)


def test_crash_of_a_later_member_pauses_the_update_without_a_rollback() -> None:
    found = rolling(1, 2, pods={1: {"ready_since": NOW - 5, "crash": CRASH}})
    assert "must stay Ready for 30 s" in waits(decide(found))
    degraded = conditions.report_degraded(found, diagnose(found))
    assert (degraded.status, degraded.reason) == (True, "MembersRestarted")
    assert "demo-1 was restarted after exit code 1" in degraded.message
    assert conditions.report_degraded(replace(found, now=NOW + 3600), diagnose(found)).status is False


@pytest.mark.parametrize("broken", ["ending", "missing", "claim"])
def test_no_pod_is_removed_while_a_pod_or_volume_is_terminating_or_missing(broken: str) -> None:
    if broken == "ending":
        found = rolling(size=5, pods={4: ENDING})
    elif broken == "missing":
        found = rolling(size=5, gone=[4])
    else:
        disks = [volume(o, terminating=o == 1) for o in range(5)]
        found = rolling(size=5, volumes=disks)
    assert not isinstance(decide(found), RemovePod | Transfer)


def test_update_waits_until_the_statefulset_controller_observes_the_template() -> None:
    found = rolling()
    assert found.statefulset is not None
    found.statefulset["metadata"]["generation"] = 2
    assert "has not seen" in waits(decide(found))


def test_clusters_of_one_or_two_members_are_restarted_with_a_warning() -> None:
    only = decide(rolling(size=1))
    assert isinstance(only, RemovePod)
    assert "the cluster is unavailable" in only.warning
    two = decide(rolling(size=2))
    assert isinstance(two, RemovePod)
    assert "no write is accepted" in two.warning
    assert isinstance(decide(rolling(1, size=2)), Transfer)
    three = decide(rolling())
    assert isinstance(three, RemovePod)
    assert three.warning == ""
    waits(decide(rolling(size=2, statuses={1: None})))


# ---- what needs no quorum


def test_a_corrected_template_reaches_a_cluster_that_a_bad_one_broke() -> None:
    down = dict.fromkeys(range(3))
    broken = world(image="a:2", live_image="bad:1", leader=None, statuses=down, pods=dict.fromkeys(range(3), PULL))
    started = decide(broken)
    assert isinstance(started, WriteOperation)
    going = rolling(leader=None, statuses=down, pods=dict.fromkeys(range(3), PULL), status={"rollout": None})
    assert removed(decide(going)) == 2
    ending = rolling(leader=None, statuses=down, pods={0: PULL, 1: PULL, 2: {**PULL, **ENDING}})
    assert not isinstance(decide(ending), RemovePod)


def test_cluster_that_was_never_bootstrapped_accepts_a_corrected_template() -> None:
    down = dict.fromkeys(range(3))
    never = world(
        image="a:2",
        live_image="bad:1",
        leader=None,
        statuses=down,
        pods=dict.fromkeys(range(3), PULL),
        is_bootstrapped=False,
    )
    assert isinstance(decide(never), WriteOperation)


def test_corrected_template_for_a_broken_cluster_ignores_the_rollout_limit() -> None:
    down = dict.fromkeys(range(3))
    broken = world(image="a:2", live_image="bad:1", leader=None, statuses=down, pods=dict.fromkeys(range(3), PULL))
    assert isinstance(decide(replace(broken, rollout_blockers=("shop/db",))), WriteOperation)


@pytest.mark.parametrize("pod", [{"ready": True}, {"ready": False}])
def test_unresponsive_member_without_a_pod_error_is_not_restarted(pod: dict[str, Any]) -> None:
    """We may be the ones who are cut off: Kubernetes must name an error too."""
    silent = rolling(leader=None, statuses=dict.fromkeys(range(3)), pods=dict.fromkeys(range(3), pod))
    assert not isinstance(decide(silent), RemovePod)


@pytest.mark.parametrize("state", [State.REPLAYING, State.LAGGING, State.DRAINING, State.CORRUPT])
def test_busy_member_is_not_restarted(state: State) -> None:
    busy = {2: member_status(2, configuration(range(3)), 0, state=state)}
    assert not isinstance(decide(rolling(leader=None, statuses=busy)), RemovePod)


def test_isolated_members_are_restarted_only_without_a_leader_or_after_a_lasting_isolation() -> None:
    """A flag that keeps them apart leaves them all Ready and Isolated."""
    apart = {o: member_status(o, configuration(range(3)), None, state=State.ISOLATED) for o in range(3)}
    assert removed(decide(rolling(leader=None, barrier=False, statuses=apart))) == 2
    down = {0: {"ready": False}}  # the budget may let no other go before this one is back
    assert removed(decide(rolling(leader=None, barrier=False, statuses=apart, pods=down))) == 0
    one = {2: apart[2]}
    assert not isinstance(decide(rolling(0, 1, statuses=one)), RemovePod)
    lasting = {2: apart[2].model_copy(update={"leader_contact_age_seconds": 60})}
    recorded = decide(rolling(statuses=lasting, leader=0)).rollout
    assert recorded.earlier_faults == {"demo-2": "CutOff"}
    assert removed(decide(rolling(statuses=lasting, status={"rollout": recorded}))) == 2


# ---- giving up


def test_template_is_marked_failed_if_the_first_member_does_not_start() -> None:
    late = {**PULL, "created": NOW - ERROR_DEADLINE_SECONDS - 1}
    action = decide(rolling(2, statuses={2: None}, pods={2: late}))
    assert isinstance(action, WriteRollout)
    assert action.rollout.failed_hash == hash_of("a:2")
    assert action.rollout.good_hash == hash_of("a:1")
    assert "ImagePullBackOff" in action.rollout.failed_reason


@pytest.mark.parametrize(
    ("pod", "given_up"),
    [
        ({**PULL, "created": NOW - ERROR_DEADLINE_SECONDS + 1}, False),
        ({"ready": False, "why": "its pod is Pending", "created": NOW - START_DEADLINE_SECONDS + 1}, False),
        ({"ready": False, "why": "its pod is Pending", "created": NOW - START_DEADLINE_SECONDS - 1}, True),
        ({"ready": False, "created": NOW - START_DEADLINE_SECONDS - 1}, True),
        ({**PULL, "terminating": True, "created": NOW - START_DEADLINE_SECONDS - 1}, False),
        ({"ready": True, "created": NOW - START_DEADLINE_SECONDS - 1}, False),
    ],
)
def test_template_is_marked_failed_only_after_the_first_members_deadline(pod: dict[str, Any], given_up: bool) -> None:
    found = rolling(2, statuses={2: None}, pods={2: pod})
    assert isinstance(decide(found), WriteRollout) is given_up


def test_responding_member_fails_the_template_only_if_it_cannot_read_its_log() -> None:
    late = {"ready": False, "created": NOW - 3600}
    three = configuration(range(3))
    replaying = {2: member_status(2, three, 0, state=State.REPLAYING)}
    assert not isinstance(decide(rolling(2, statuses=replaying, pods={2: late})), WriteRollout)
    why = "the log has an entry of kind 9: run a newer version"
    outdated = {2: member_status(2, three, 0, state=State.OUTDATED, reason=why)}
    now = {"ready": False, "created": NOW - 1}
    decision = decide(rolling(2, statuses=outdated, pods={2: now}))
    assert isinstance(decision, WriteRollout), "an older version: no time would help"
    assert why in decision.rollout.failed_reason


def test_template_that_one_member_runs_successfully_is_not_rolled_back() -> None:
    late = {**PULL, "created": NOW - 3600}
    assert "must participate first" in waits(decide(rolling(1, 2, statuses={1: None}, pods={1: late})))


def test_no_rollback_happens_without_a_last_good_template() -> None:
    late = {**PULL, "created": NOW - 3600}
    pods = {0: {"ready": False}, 1: {"ready": False}, 2: late}
    found = rolling(2, statuses={2: None}, pods=pods, status={"rollout": RolloutStatus()})
    assert not isinstance(decide(found), WriteRollout)


def taken_back(**changes: Any) -> ObservedState:
    """a:2 failed on demo-2; the StatefulSet still holds it."""
    failed = good(failed_hash=hash_of("a:2"), failed_reason="demo-2 did not start")
    status = {"rollout": failed, **changes.pop("status", {})}
    return rolling(2, statuses={2: None}, pods={2: PULL}, status=status, **changes)


def test_the_last_good_template_is_written_as_kubernetes_kept_it() -> None:
    kept = {"metadata": {"labels": {"a": "b"}}, "spec": {"containers": [{"image": "a:1", "args": ["old"]}]}}
    found = replace(taken_back(), good_template=kept)
    assert isinstance(decide(found), WriteOperation)
    back = replace(taken_back(status={"operation": operation("a:1")}), good_template=kept)
    assert pod_templates.choose_to_write(back) == statefulset.Template(hash_of("a:1"), kept)


def test_last_good_template_is_rebuilt_from_image_and_resources_if_not_stored() -> None:
    back = taken_back(status={"operation": operation("a:1")})
    assert (
        pod_templates.choose_to_write(back).body
        == statefulset.build_template(back.cluster.with_spec(image="a:1"), "").body
    )


def test_a_rebuilt_template_keeps_a_hold_that_the_failed_spec_removed() -> None:
    back = taken_back(status={"operation": operation("a:1"), "held_class_version": 2})
    held = back.cluster.with_spec(image="a:1", hold_class_version=True)
    assert pod_templates.choose_to_write(back).body == statefulset.build_template(held, "").body


def test_rollback_recreates_only_the_failed_pod_and_is_then_reported() -> None:
    status = {"rollout": good(failed_hash=hash_of("a:2"), failed_reason="demo-2 did not start")}
    pods: dict[int, dict[str, Any]] = {2: {**PULL, "revision": "demo-failed"}}
    back = world(
        image="a:2", live_image="a:1", statuses={2: None}, pods=pods, status={**status, "operation": operation("a:1")}
    )
    assert removed(decide(back)) == 2
    healed = world(image="a:2", live_image="a:1", status=status)
    planned = plan(healed, diagnose(healed))
    assert isinstance(planned, Wait)
    assert planned.blocked
    assert "demo-2 did not start" in waits(planned, "RolledBack")
    assert [s.manifest["kind"] for s in plan_children(healed, diagnose(healed)) if isinstance(s, Apply)].count(
        "StatefulSet"
    ) <= 1
    assert pod_templates.choose_to_write(healed).hash == hash_of("a:1")


def test_unresponsive_pod_of_a_failed_template_is_recreated() -> None:
    """Kubernetes names no error; it was given up all the same, and nothing else may happen before it is gone."""
    status = {"rollout": good(failed_hash=hash_of("a:2"), failed_reason="x"), "operation": operation("a:1")}
    pods: dict[int, dict[str, Any]] = {0: {"revision": OLD}, 1: {"revision": OLD}, 2: {"ready": False}}
    still = world(image="a:2", statuses={2: None}, pods=pods, status={**status, "operation": operation("a:2")})
    assert isinstance(decide(still), WriteOperation)
    pods = {2: {"ready": False, "revision": "demo-failed"}}
    written = world(image="a:2", live_image="a:1", statuses={2: None}, pods=pods, status=status)
    assert removed(decide(written)) == 2


def test_changing_or_reverting_the_template_clears_the_failed_hash() -> None:
    failed = good(failed_hash=hash_of("a:2"), failed_reason="x")
    corrected = world(image="a:3", live_image="a:1", status={"rollout": failed})
    action = decide(corrected)
    assert isinstance(action, WriteRollout)
    assert (action.rollout.failed_hash, action.rollout.good_hash) == ("", hash_of("a:1"))
    reverted = world(image="a:1", status={"rollout": failed})
    action = decide(reverted)
    assert isinstance(action, WriteRollout)
    assert action.rollout.failed_hash == ""


def test_unfinished_template_never_becomes_the_rollback_target() -> None:
    """From a:1 over a half-done a:2 to a:3: back is a:1."""
    status = {"operation": operation("a:2"), "rollout": good("a:1")}
    assert isinstance(
        decide(world(image="a:3", live_image="a:2", status=status, pods={0: {"revision": OLD}})), WriteOperation
    )
    assert decide(world(image="a:3", live_image="a:2", status=status)).rollout.good_image == "a:2", "all Pods have it"
    down = dict.fromkeys(range(3))
    never = world(image="a:2", live_image="bad:1", leader=None, statuses=down, pods=dict.fromkeys(range(3), PULL))
    assert isinstance(decide(never), WriteOperation)  # and no rollout with bad:1 in it


# ---- pause


def test_a_paused_cluster_is_left_alone() -> None:
    """Invariant 14."""
    found = rolling()
    paused = replace(found, cluster=replace(found.cluster, annotations={names.PAUSED_ANNOTATION: "true"}))
    assert names.PAUSED_ANNOTATION in waits(decide(paused), "Paused")
    assert plan_children(paused, diagnose(paused)) == []
    other = replace(found, cluster=replace(found.cluster, annotations={names.PAUSED_ANNOTATION: "false"}))
    assert removed(decide(other)) == 2


# ---- random worlds


@st.composite
def worlds(draw: st.DrawFn) -> ObservedState:
    """A rolling update at any point, with members and pods in any state."""
    size = draw(st.integers(1, 5))
    leader = draw(st.sampled_from([None, *range(size)]))
    config = configuration(range(size))
    pods, statuses = {}, {}
    for ordinal in range(size):
        error = draw(st.sampled_from(["", "", "ImagePullBackOff", "CrashLoopBackOff"]))
        pods[ordinal] = {
            "ready": draw(st.booleans()),
            "terminating": draw(st.sampled_from([False, False, False, True])),
            "deletion_due": NOW,
            "revision": draw(st.sampled_from([REVISION, OLD])),
            "created": NOW - draw(st.sampled_from([10.0, 200.0, 1000.0])),
            "waiting": error,
            "why": error and f"its container waits: {error}",
        }
        if ordinal != leader and draw(st.booleans()):
            state = draw(st.sampled_from([None, *State]))
            statuses[ordinal] = None if state is None else member_status(ordinal, config, leader, state=state)
    image = draw(st.sampled_from(["a:1", "a:2", "a:3"]))
    failed = draw(st.sampled_from(["", hash_of("a:2"), hash_of("a:3")]))
    return world(
        spec=size,
        image=image,
        live_image=draw(st.sampled_from(["a:1", "a:2", "a:3"])),
        leader=leader,
        barrier=draw(st.booleans()),
        statuses=statuses,
        pods=pods,
        gone=draw(st.sampled_from([[], [], [size - 1]])) if leader != size - 1 else [],
        status={
            "operation": draw(st.sampled_from([None, operation("a:1"), operation("a:2"), operation("a:3")])),
            "rollout": draw(st.sampled_from([None, RolloutStatus(), good(failed_hash=failed)])),
        },
    )


@pytest.mark.slow
@given(worlds())
def test_pod_that_the_quorum_depends_on_is_never_removed(found: ObservedState) -> None:
    """Invariants 4, 16, 17 and 19 of one decision, whatever it was made from."""
    diagnosis = diagnose(found)
    decision = decide(found)
    voters = len(diagnosis.configuration.voters) if diagnosis.configuration else 0
    if isinstance(decision, Transfer):
        assert decision.target in diagnosis.participating
        old = {node_id(pod.ordinal) for pod in pod_templates.list_outdated(found)} & diagnosis.participating
        assert old == {node_id(decision.leader.ordinal)}, "to one that is updated, and the leader last"
        assert pod_templates.is_recorded(found)
    if not isinstance(decision, RemovePod):
        return
    assert pod_templates.is_recorded(found), "the operation was written down first"
    assert pod_templates.read_live_hash(found) == pod_templates.choose_desired(found).hash
    assert pod_templates.is_updated(found, decision.pod) is False
    assert not any(pod.terminating for pod in found.pods)
    assert len(found.pods) >= diagnosis.replicas
    left = diagnosis.participating - {node_id(decision.pod.ordinal)}
    if left == diagnosis.participating:
        return  # it does not participate
    assert len(left) >= quorum(voters) or (voters == 2 and len(left) == 1) or voters == 1
    for pod in found.pods:
        if pod_templates.is_updated(found, pod):
            assert node_id(pod.ordinal) in diagnosis.participating
    if diagnosis.leader is not None and diagnosis.leader.pod == decision.pod:
        assert voters == 1
