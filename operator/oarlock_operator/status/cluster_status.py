"""Computes `RaftCluster.status` from the observed state, and derives events from changes of the status.

This module is pure.

The status is written only when it changes. One server-side apply request, with a dedicated field manager, writes all
fields except those in `INTENT_FIELDS`, such as `status.operation`. Most fields in `INTENT_FIELDS` record what the
operator is about to do, so they are called recorded intents. The operator writes the fields in `INTENT_FIELDS` in
separate requests, with different field managers.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime

from oarlock.cluster import problems
from oarlock.cluster.releases import parse_release
from oarlock.wire.admin_models import ConfigurationModel, StatusResponse
from oarlock.wire.leader_losses import explain_election
from oarlock.wire.machine_summary import summarize_machine

from .. import names
from ..api.archive import ARCHIVING
from ..api.security import Security
from ..api.status import (
    AUTH_LEFT_ENABLED,
    AUTH_LEFT_ENABLED_MESSAGE,
    CatchUp,
    Condition,
    MemberStatus,
    Status,
    TlsStatus,
    read_machine,
    serves_reads,
)
from ..diagnosis import auth_left_enabled, kept_image, snapshots
from ..diagnosis.diagnose import ClusterHealth, Diagnosis, iter_statuses
from ..diagnosis.faults import name_fault
from ..diagnosis.known_revision import compute_known_revision
from ..diagnosis.old_release import is_downgraded
from ..diagnosis.outage import compute_outage_hash
from ..diagnosis.pod_diagnostics import describe_restart
from ..planner import certificates, pod_templates
from ..planner.actions import Decision
from ..planner.rules import upgrade_with_stop
from ..resources.admin_secret import request_of
from ..state.observed import Cluster, MemberObservation, ObservedState
from ..state.tls_stage import TlsStage
from . import conditions, convergence, kstatus, stall_detection
from .progress import build_progress
from .secure import report_secure
from .verdicts import describe_stuck_pods, join

INTENT_FIELDS = (
    "bootstrap",
    "operation",
    "rollout",
    "restore",
    "recovery",
    "final_backup",
    "last_backup",
    "failing_schedules",
)
EVENT_REASONS = (*problems.DISK_FULL.reasons, *problems.VOTERS_MISSING.reasons)  # of the condition Degraded
BEHIND_ENTRIES = 10_000  # the same threshold as for the member state Lagging


def build_status(
    world: ObservedState,
    diagnosis: Diagnosis,
    decision: Decision,
    error: str,
    now: datetime,
    stall: stall_detection.Stall | None = None,
) -> Status:
    """Returns the status. `error` is a sentence that describes this reconcile's failure, or an empty string."""
    cluster = world.cluster
    configuration, leader = diagnosis.configuration, diagnosis.leader
    before_members = cluster.status.members
    members = (
        tuple(_build_members(world, diagnosis))
        if configuration is not None
        else tuple(_mark_unreachable(world, member, diagnosis) for member in before_members)
    )
    available = conditions.report_available(world, diagnosis, decision)
    activity, stall = conditions.report_progressing(world, diagnosis, decision, error), stall or stall_detection.Stall()
    progressing = stall_detection.mark_if_stalled(activity, world, diagnosis, stall)
    degraded, advice = conditions.report_degraded(world, diagnosis), describe_stuck_pods(world, diagnosis)
    if progressing.reason != "Idle":
        progressing = replace(progressing, message=join(progressing.message, advice))
    if degraded.status:
        degraded = replace(degraded, message=join(degraded.message, advice))
    condition_values = [available, progressing, degraded, report_secure(world, diagnosis)]
    archive = world.archiver.report if world.archiver is not None else None
    if archive is not None:
        condition_values.append(
            conditions.ConditionValue(ARCHIVING, archive.is_archiving, archive.reason, archive.message)
        )
    outcome = convergence.assess(world, diagnosis, decision, available, progressing)
    before = {condition.type: condition for condition in cluster.status.conditions}
    leading = leader.status if leader is not None else None
    # Without a leader, the only responding members may be outdated, so the last summary is kept.
    machine = summarize_machine(status for _, status in iter_statuses(world)) if leading else None
    machine = machine or read_machine(cluster.status)
    return Status(
        observed_generation=cluster.generation,
        selector=",".join(f"{key}={value}" for key, value in names.selector(cluster.name).items()),
        # If no member responds, the membership is unknown. Keep the last value, because `kubectl scale` reads it.
        replicas=len(configuration.voters) if configuration is not None else cluster.status.replicas,
        ready_replicas=sum(pod.ready and not pod.terminating for pod in world.pods),
        version="" if decision == upgrade_with_stop.STARTING else _find_lowest_version(world, diagnosis, members),
        cluster_version=(leading or cluster.status).cluster_version or None,
        held_cluster_version=(leading or cluster.status).held_cluster_version or None,
        machine_version=machine.active_version if machine else None,
        held_class_version=machine.held_version if machine else None,
        restricted_tables=(tuple(machine.restricted_tables) or None) if machine else None,
        failed_timers=(machine.failed_timers or None) if machine else None,
        cluster_id=diagnosis.cluster_id,
        leader=leader.pod.name if leader is not None else "",
        term=leading.term if leading is not None else cluster.status.term,
        outage_hash=None if diagnosis.has_quorum else compute_outage_hash(world),
        known_revision=compute_known_revision(world),
        snapshot_now=snapshots.find_completed_request(world, diagnosis),
        rotate_token=request_of(world.children.get(f"Secret/{names.admin_secret(cluster.name)}")),
        security=Security.of(cluster.spec),
        auth_left_enabled=auth_left_enabled.is_left_enabled(world, diagnosis) or None,
        tls=_build_tls(world),
        archive=archive.status if archive is not None else None,
        progress=build_progress(world, activity, progressing, stall),
        members=members,
        conditions=tuple(
            kstatus.build_condition(condition_value, before.get(condition_value.type), cluster.generation, now)
            for condition_value in condition_values
        )
        + kstatus.build_conditions(outcome, cluster.status.conditions, cluster.generation, now),
    )


def is_serving(desired: Status, cluster: Cluster) -> bool | None:
    """Returns whether the cluster serves clients, according to the condition Available.

    Returns None if the availability is unknown. Also returns None if the cluster is not expected to be available,
    because it has not yet reached its initial number of voters, or is hibernated, paused or being deleted.
    """
    available = next(condition for condition in desired.conditions if condition.type == "Available")
    silent = available.reason in ("AwaitingBootstrap", "WaitingForVoters", "AwaitingCredentials", "Hibernated")
    # A RaftCluster that was created again has no record yet, but its volumes hold a cluster that should be serving.
    is_new = cluster.status.bootstrap is None and available.reason != "QuorumUncertain"
    if is_new or silent or cluster.paused or cluster.deleting:
        return None
    return None if available.status == "Unknown" else serves_reads(available)


def _build_tls(world: ObservedState) -> TlsStatus | None:
    certificate_info = certificates.read_current(world)
    if certificate_info is None:
        before = world.cluster.status.tls
        if before is None or not certificates.is_deleted(world):
            return None
        # The status is the only record of the certificate that the members still present.
        return before.model_copy(update={"next_authority": certificates.find_next_ca(world)})
    modes = {pod.tls_stage for pod in world.pods}
    mode = modes.pop() if len(modes) == 1 else TlsStage.BOTH
    return TlsStatus(
        mode={TlsStage.PLAIN: "Off", TlsStage.BOTH: "Changing"}.get(mode, mode.value),
        expires_time=certificate_info.until.strftime("%Y-%m-%dT%H:%M:%SZ"),
        authority=certificates.read_signer_id(world),
        next_authority=certificates.find_next_ca(world),
    )


def build_manifest(world: ObservedState, desired: Status) -> dict[str, object]:
    """Returns the manifest to apply to the status subresource."""
    body = desired.model_dump(mode="json", by_alias=True, exclude=set(INTENT_FIELDS), exclude_none=True)
    meta = {"name": world.cluster.name, "namespace": world.cluster.namespace, "uid": world.cluster.uid}
    return {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "status": body}


def without_recorded_intents(status: Status) -> Status:
    """Returns the status without the fields that are written separately, such as `operation` (see `INTENT_FIELDS`)."""
    return status.model_copy(update=dict.fromkeys(INTENT_FIELDS))


def with_recorded_intents(desired: Status, live: Status) -> Status:
    """Returns the status that the RaftCluster will have once `desired` has been written.

    That write does not touch the fields in `INTENT_FIELDS`, such as `operation`, so they are copied from `live`.
    """
    return desired.model_copy(update={field: getattr(live, field) for field in INTENT_FIELDS})


def _build_members(world: ObservedState, diagnosis: Diagnosis) -> Iterator[MemberStatus]:
    configuration = diagnosis.configuration
    assert configuration is not None
    last_snapshots = snapshots.collect_records(world)
    before = {member.node_id: member.updated for member in world.cluster.status.members}
    for node_id, suffrage in _list_suffrages(configuration):
        ordinal = world.ordinal(node_id)
        observation = world.member_at(ordinal) if ordinal is not None else None
        status = (
            observation.status
            if observation is not None and observation.status is not None and observation.status.node_id == node_id
            else None
        )
        pod = observation.pod if observation is not None else None
        yield MemberStatus(
            node_id=node_id,
            pod=names.member_name(node_id),
            suffrage=suffrage,
            role=str(status.role) if status is not None else "",
            state=_describe_state(node_id, observation, diagnosis),
            fault=name_fault(world, diagnosis.faults, node_id),
            catch_up=_describe_catch_up(node_id, diagnosis),
            version=status.version if status is not None else "",
            class_version=(status.member_class_version or None) if status is not None else None,
            updated=_is_updated(world, observation, before.get(node_id, False)),
            last_snapshot=last_snapshots.get(node_id),
            restarts=pod.crash.restarts if pod is not None and pod.crash is not None else 0,
            last_restart=describe_restart(pod) if pod is not None else "",
        )


def _mark_unreachable(world: ObservedState, before: MemberStatus, diagnosis: Diagnosis) -> MemberStatus:
    state = "Hibernated" if diagnosis.verdict is ClusterHealth.HIBERNATED else "Unreachable"
    fault = name_fault(world, diagnosis.faults, before.node_id)
    return before.model_copy(update={"role": "", "state": state, "fault": fault, "catch_up": CatchUp.UNKNOWN})


def _is_updated(world: ObservedState, observation: MemberObservation | None, before: bool) -> bool:
    """Returns whether the Pod has the desired template.

    The operator cannot tell until the StatefulSet controller has processed the latest change to the StatefulSet. In the
    meantime, the function returns the previous value, `before`.
    """
    is_updated = pod_templates.is_updated(world, observation.pod) if observation is not None else False
    return before if is_updated is None else is_updated


def _list_suffrages(configuration: ConfigurationModel) -> list[tuple[str, str]]:
    """Returns each node ID with its voting status (Voter, Learner or Outgoing), sorted by node ID."""
    suffrages: dict[str, str] = {member.id: "Outgoing" for member in configuration.outgoing}
    suffrages |= {member.id: "Learner" for member in configuration.learners}
    suffrages |= {member.id: "Voter" for member in configuration.voters}
    return sorted(suffrages.items())


def _describe_state(node_id: str, observation: MemberObservation | None, diagnosis: Diagnosis) -> str:
    if diagnosis.verdict is ClusterHealth.HIBERNATED:
        return "Hibernated"
    responds = observation is not None and observation.status is not None and observation.status.node_id == node_id
    # A recovery can use its data.
    is_recoverable = responds and (bool(diagnosis.copied_from) or node_id in diagnosis.restored)
    if node_id in diagnosis.losses and not diagnosis.losses[node_id].given_up and not is_recoverable:
        return "Lost"
    if observation is None or observation.status is None or observation.status.node_id != node_id:
        return "Unreachable"
    return str(observation.status.state)


def _describe_catch_up(node_id: str, diagnosis: Diagnosis) -> CatchUp:
    """Returns the member's replication state as the leader sees it, because a member cannot know its own lag."""
    leading = diagnosis.leader.status if diagnosis.leader is not None else None
    if leading is None:
        return CatchUp.UNKNOWN
    if leading.node_id == node_id:
        return CatchUp.CAUGHT_UP
    peer = leading.peers.get(node_id)
    if peer is None or peer.contact_age_seconds is None:
        return CatchUp.UNKNOWN
    if peer.progress == "snapshot":
        return CatchUp.SNAPSHOTTING
    return CatchUp.BEHIND if leading.commit_index - peer.match_index > BEHIND_ENTRIES else CatchUp.CAUGHT_UP


def _find_lowest_version(world: ObservedState, diagnosis: Diagnosis, members: Iterable[MemberStatus]) -> str:
    """A voter that does not respond may still run the recorded version, so the result cannot rise without it.

    A downgraded member does not lower the result, because its update is rolled back.
    """
    before = world.cluster.status.version
    if diagnosis.configuration is None:  # `members` only repeats the previous status.
        return before
    downgraded = {seen.pod.name for seen in world.observations if is_downgraded(world, seen)}
    voters = (member for member in members if member.suffrage == "Voter" and member.pod not in downgraded)
    versions = [member.version or before for member in voters]
    return min(filter(None, versions), key=parse_release, default=before)


def _find_kept_image_message(status: Status) -> str:
    return next((condition.message for condition in status.conditions if condition.reason == kept_image.REASON), "")


def _is_hibernated(status: Status) -> bool:
    return any(condition.type == "Available" and condition.reason == "Hibernated" for condition in status.conditions)


def _find_stuck_condition(status: Status) -> Condition | None:
    return next(
        (
            condition
            for condition in status.conditions
            if condition.reason in (stall_detection.STUCK, stall_detection.PODS_REFUSED)
        ),
        None,
    )


@dataclass(frozen=True, slots=True)
class StatusChange:
    """A Kubernetes Event to post.

    For a membership change, `kind` is the label value for the metric that counts these changes, such as "added". For
    other events, `kind` is None.
    """

    reason: str
    message: str
    kind: str | None = None
    type: str = "Normal"


def list_status_changes(before: Status, after: Status, responses: Iterable[StatusResponse] = ()) -> list[StatusChange]:
    """Returns the events for the differences between two statuses, whether or not the operator caused them.

    The members' `responses` supply the cause of a change of leader.
    """
    old = {member.node_id: member for member in before.members}
    new = {member.node_id: member for member in after.members}
    changes = []
    if new:  # An empty list means that the membership is unknown.
        for node_id in sorted(new.keys() - old.keys()):
            suffrage = new[node_id].suffrage.lower()
            changes.append(StatusChange("MemberAdded", f"{node_id} was added as a {suffrage}.", "added"))
        for node_id in sorted(old.keys() & new.keys()):
            if (old[node_id].suffrage, new[node_id].suffrage) == ("Learner", "Voter"):
                changes.append(StatusChange("MemberPromoted", f"{node_id} became a voter.", "promoted"))
            if (old[node_id].suffrage, new[node_id].suffrage) == ("Voter", "Learner"):
                changes.append(StatusChange("MemberDemoted", f"{node_id} became a learner.", "demoted"))
        for node_id in sorted(old.keys() - new.keys()):
            changes.append(StatusChange("MemberRemoved", f"{node_id} was removed.", "removed"))
    for node_id in sorted(new):
        if new[node_id].restarts > (old[node_id].restarts if node_id in old else 0):
            message = f"{new[node_id].pod} was restarted after {new[node_id].last_restart}."
            changes.append(StatusChange("MemberRestarted", message, type="Warning"))
        then = old[node_id].last_snapshot if node_id in old else None
        if (last := new[node_id].last_snapshot) is not None and last.failure and (then is None or not then.failure):
            changes.append(
                StatusChange("SnapshotFailed", f"{node_id} could not take a snapshot: {last.failure}.", type="Warning")
            )
    if after.snapshot_now != before.snapshot_now:
        message = f"Every participating member has taken the requested snapshot ({after.snapshot_now})."
        changes.append(StatusChange("SnapshotsTaken", message))
    if after.rotate_token and after.rotate_token != before.rotate_token:
        changes.append(
            StatusChange("TokenReplaced", f"The cluster token was rotated as requested ({after.rotate_token}).")
        )
    if (blocked := _find_stuck_condition(after)) is not None and _find_stuck_condition(before) is None:
        changes.append(StatusChange(blocked.reason, blocked.message, type="Warning"))
    for condition in after.conditions:
        is_new = not any((old.type, old.reason) == (condition.type, condition.reason) for old in before.conditions)
        if is_new and condition.type == "Degraded" and condition.reason in EVENT_REASONS:
            changes.append(StatusChange(condition.reason, condition.message, type="Warning"))
    if before.tls and after.tls and before.tls.authority not in ("", after.tls.authority):
        message = f"CA {after.tls.authority} now signs the members' certificate. Clients must trust it to connect."
        changes.append(StatusChange("CAChanged", message))
    if after.auth_left_enabled and not before.auth_left_enabled:
        changes.append(StatusChange(AUTH_LEFT_ENABLED, AUTH_LEFT_ENABLED_MESSAGE, type="Warning"))
    if (kept := _find_kept_image_message(after)) and not _find_kept_image_message(before):
        changes.append(StatusChange(kept_image.REASON, kept, type="Warning"))
    if _is_hibernated(after) and not _is_hibernated(before):
        changes.append(StatusChange("Hibernated", "All members are stopping. Their volumes are kept."))
    if after.leader and after.leader != before.leader:
        message = f"{after.leader} is the leader in term {after.term}."
        cause = explain_election(responses, after.term or 0)
        changes.append(StatusChange("LeaderChanged", f"{message} {cause}." if cause else message))
    if after.cluster_id and before.cluster_id and after.cluster_id != before.cluster_id:
        changes.append(StatusChange("ClusterChanged", f"The cluster ID changed to {after.cluster_id}.", type="Warning"))
    return changes
