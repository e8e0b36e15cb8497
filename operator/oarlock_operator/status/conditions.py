"""Computes the conditions Available, Progressing and Degraded of a RaftCluster, with one pure function for each."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial

from oarlock.cluster.quorum_size import quorum, spare_voters
from oarlock.wire.admin_models import State
from oarlock.wire.machine_summary import describe_failed_timers, describe_restriction

from .. import names
from ..api.status import AUTH_LEFT_ENABLED, AUTH_LEFT_ENABLED_MESSAGE
from ..diagnosis import auth_left_enabled, client_ca, kept_image, snapshots
from ..diagnosis.diagnose import ClusterHealth, Diagnosis, holds_data, iter_statuses, list_blocked_claims, list_diverged
from ..diagnosis.pod_diagnostics import explain_unreachable
from ..diagnosis.storage_class import describe_progress, has_different_class
from ..planner import action_descriptions, certificates, pod_templates
from ..planner.actions import Decision, ReconcileAuth, TakeSnapshot, Wait
from ..planner.children import list_name_conflicts
from ..planner.rules import divergence, wait_for_detach
from ..planner.rules.volume_replacement import find_obstacle
from ..resources.pvc import describe_expansion, explain_too_small, is_shrink_requested, read_requested_class
from ..state.disk_evidence import ONLY_CORRUPT_DATA, has_only_corrupt_data
from ..state.observed import ObservedState, Pod, Volume, voters_of

RECENT_SECONDS = 600.0
MIGRATION_FAILED = "MigrationFailed"
DUPLICATES = (
    "The members recently rejected a second process that uses the node ID {}. That process probably runs on a copy of "
    "a volume. The members' logs show its address. Stop that process, or detach the copied cluster that it belongs to."
)
HIBERNATED = (
    "The cluster is hibernated because spec.hibernated is true. No member is running, and all volumes are kept."
)


@dataclass(frozen=True, slots=True)
class ConditionValue:
    """A condition without its timestamp. A `status` of None means Unknown."""

    type: str
    status: bool | None
    reason: str
    message: str


def report_available(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> ConditionValue:
    """Returns the condition Available.

    The condition is True if the leader has proven its quorum with a barrier (a linearizable read), the cluster accepts
    writes, and a Pod is Ready.
    """
    make_condition = partial(ConditionValue, "Available")
    if others := list_name_conflicts(world):
        return make_condition(
            False,
            "NameTaken",
            f"{', '.join(others)} already exists and belongs to something else. Delete it, or rename the cluster.",
        )
    if diagnosis.verdict is ClusterHealth.HIBERNATED:
        return make_condition(False, "Hibernated", HIBERNATED)
    if diagnosis.copied_from:
        return make_condition(False, wait_for_detach.COPIED, wait_for_detach.copied_message(world, diagnosis))
    recovery = world.cluster.status.recovery
    if diagnosis.restored and recovery is not None and not recovery.outcome:
        return make_condition(
            False,
            wait_for_detach.RESTORED,
            "The members are being frozen, so that the volume with the newest data can be chosen.",
        )
    configuration = diagnosis.configuration
    if diagnosis.leader is not None and configuration is not None:
        if configuration.min_voters:
            return make_condition(
                False,
                "WaitingForVoters",
                f"Writes are rejected until the cluster first reaches {configuration.min_voters} voters. "
                f"It currently has {len(configuration.voters)}.",
            )
        if not any(pod.ready for pod in world.pods):
            return make_condition(
                False, "NoReadyPods", f"{diagnosis.leader.pod.name} is the leader, but no Pod is Ready for clients yet."
            )
        return make_condition(True, "QuorumHealthy", f"{diagnosis.leader.pod.name} is the leader and has a quorum.")
    if isinstance(decision, Wait) and decision.reason in ("ForeignVolumes", "SplitIdentity", "WaitingForPods"):
        new = decision.reason == "WaitingForPods" and not holds_data(world)
        reason = "AwaitingBootstrap" if new else decision.reason
        return make_condition(False, "QuorumUncertain" if reason == "WaitingForPods" else reason, decision.message)
    if isinstance(decision, Wait) and decision.reason == "AdminTokenMissing":
        return make_condition(
            None,
            decision.reason,
            f"The cluster may be serving clients, but the operator cannot query the members. {decision.message}",
        )
    statuses = [status for _, status in iter_statuses(world)]
    if has_only_corrupt_data(statuses, max(len(world.observations), diagnosis.replicas)):
        causes = " ".join(f"{status.node_id}: {status.reason}." for status in statuses if status.state is State.CORRUPT)
        return make_condition(False, "QuorumLost", f"{ONLY_CORRUPT_DATA} {causes}")
    match diagnosis.verdict:
        case ClusterHealth.UNINITIALISED:
            return make_condition(False, "AwaitingBootstrap", "The cluster is being bootstrapped.")
        case ClusterHealth.DATA_LOST:
            return make_condition(
                False,
                "DataLost",
                "The cluster had data, but every member's disk is empty. To restore it from a backup, run: "
                f"kubectl raft restore {world.cluster.name} -n {world.cluster.namespace} --from BACKUP",
            )
        case ClusterHealth.QUORUM_LOST:
            return make_condition(
                False, "QuorumLost", f"{_describe_voters(world, diagnosis)} {_suggest_recovery(world)}"
            )
        case _:
            return make_condition(
                False,
                "QuorumUncertain",
                f"The cluster has no leader with a quorum. {_describe_unreachable(world)}".strip(),
            )


def report_progressing(world: ObservedState, diagnosis: Diagnosis, decision: Decision, error: str) -> ConditionValue:
    """Returns the condition Progressing, which is True while the operator makes a change or waits for its effect."""
    make_condition = partial(ConditionValue, "Progressing")
    if error:
        return make_condition(False, "ReconcileError", error)
    if world.cluster.awaits_final_backup:
        last = world.cluster.status.final_backup
        if last is None:
            return make_condition(True, "FinalBackup", "The final backup is about to start.")
        if last.reason == "JobStalled":
            return make_condition(False, "JobStalled", last.message)
        return make_condition(last.reason not in ("Failed", "Hibernated"), "FinalBackup", last.message)
    if isinstance(decision, TakeSnapshot | ReconcileAuth):
        decision = decision.wait  # These are background actions, and must not make the condition flap.
    if not isinstance(decision, Wait):
        operation = world.cluster.status.operation
        return make_condition(
            True,
            operation.type if operation is not None else action_descriptions.choose_reason(decision),
            action_descriptions.describe_action(decision),
        )
    if decision.reason != "Idle":
        refused = "" if decision.reason == "TemplateRefused" else pod_templates.explain_refusal(world)
        return make_condition(not decision.blocked, decision.reason, f"{decision.message} {refused}".strip())
    live = world.live_replicas
    if live != diagnosis.replicas or len(world.pods) != diagnosis.replicas:
        pod_ordinals = {pod.ordinal for pod in world.pods}
        missing = [ordinal for ordinal in range(diagnosis.replicas) if ordinal not in pod_ordinals]
        why = (
            f" {names.pod(world.cluster.name, missing[0])}: {explain_unreachable(world, missing[0])}."
            if missing
            else ""
        )
        return make_condition(
            True, "ScalingPods", f"The cluster has {len(world.pods)} Pods and needs {diagnosis.replicas}.{why}"
        )
    # A member that is about to be replaced must not report the failure of an earlier spec.
    if (why := _explain_failed_migration(diagnosis)) and pod_templates.read_revision(world):
        return make_condition(False, MIGRATION_FAILED, why)
    leading = diagnosis.leader.status if diagnosis.leader is not None else None
    if leading is not None and (version := leading.pending_class_version):
        return make_condition(True, "Migrating", f"The leader is activating version {version} of the state machine.")
    if leading is not None and (version := leading.held_class_version):
        held = f"Version {version} of the state machine is held. To activate it, remove spec.holdClassVersion."
        return make_condition(False, "Idle", f"{decision.message} {held}")
    return make_condition(False, "Idle", decision.message)


def report_degraded(world: ObservedState, diagnosis: Diagnosis) -> ConditionValue:
    """Returns the condition Degraded. It is True if fault tolerance is reduced, or if a part of the spec is not met."""
    make_condition = partial(ConditionValue, "Degraded")
    if diagnosis.verdict is ClusterHealth.HIBERNATED:
        return make_condition(False, "Hibernated", HIBERNATED)
    if blocked := list_blocked_claims(world, diagnosis):
        return make_condition(
            True,
            "PodCreationBlocked",
            " ".join(_explain_terminating_claims(world, diagnosis, name) for name in blocked)
            + " Until the deletion finishes, Kubernetes creates no Pod with the same or a higher ordinal. In the "
            "meantime, the operator restarts no other Pod.",
        )
    configuration = diagnosis.configuration
    if diagnosis.copied_from:
        return make_condition(True, wait_for_detach.COPIED, wait_for_detach.copied_message(world, diagnosis))
    if diagnosis.restored:
        return make_condition(True, wait_for_detach.RESTORED, wait_for_detach.restored_message(world, diagnosis))
    if duplicates := sorted({id_ for _, status in iter_statuses(world) for id_ in status.duplicates}):
        return make_condition(True, "DuplicateMember", DUPLICATES.format(", ".join(duplicates)))
    if configuration is None and (problem := certificates.find_problem(world) or client_ca.find_problem(world)):
        return make_condition(True, *problem)
    if configuration is None and holds_data(world):
        return make_condition(
            True,
            "NoLeader",
            f"No member that has the cluster's data is responding. {_describe_unreachable(world)}".strip(),
        )
    if small := explain_too_small(world.cluster):
        return make_condition(True, "VolumesTooSmall", small)
    if configuration is None and (storage := _explain_class_ignored(world)):
        return make_condition(True, "StorageClassIgnored", storage)
    if configuration is None:
        return make_condition(None, "NotFounded", "The cluster is not bootstrapped yet.")
    voters = voters_of(configuration)
    if damage := _describe_damage(world):
        return make_condition(True, "StateDamaged", f"{damage} {_describe_unreachable(world)}".strip())
    if absent := sorted(voters - diagnosis.participating):
        spare = spare_voters(len(voters), available=len(diagnosis.participating))
        rest = f"{spare} more failure{'s' if spare > 1 else ''}" if spare > 0 else "no further failure"
        if diagnosis.leader is None:
            return make_condition(
                True, "NoLeader", f"The cluster has no leader with a quorum. {_describe_unreachable(world)}".strip()
            )
        verb = "is" if len(absent) == 1 else "are"
        hidden = world.surroundings.hidden if world.surroundings is not None else ""
        text = f"{', '.join(absent)} {verb} not participating. The cluster can tolerate {rest}."
        return make_condition(
            True,
            "MembersUnhealthy",
            " ".join(filter(None, (text, _describe_restarts(world), describe_expansions(world, diagnosis), hidden))),
        )
    if problem := certificates.find_problem(world) or client_ca.find_problem(world):
        return make_condition(True, *problem)
    if list_diverged(diagnosis):
        return make_condition(True, "StatesDiffer", divergence.describe_divergence(diagnosis))
    if alarms := _describe_repair_alarms(world):
        return make_condition(True, "RepairChangedResults", alarms)
    if why := _explain_failed_migration(diagnosis):
        return make_condition(True, MIGRATION_FAILED, why)
    if restarted := _describe_restarts(world):
        return make_condition(True, "MembersRestarted", restarted)
    if unready := " ".join(f"{pod.name}: {pod.unready_sidecar}." for pod in world.pods if pod.unready_sidecar):
        return make_condition(True, "SidecarNotReady", f"{unready} The Service sends no clients to an unready Pod.")
    if grows := describe_expansions(world, diagnosis):
        return make_condition(True, "VolumesGrowing", grows)
    if shared := _explain_shared_node(world, voters):
        return make_condition(True, "SharedNode", shared)
    smaller = [
        volume.name
        for volume in _list_used_volumes(world, diagnosis)
        if volume.cluster_uid == world.cluster.uid and is_shrink_requested(world.cluster, volume)
    ]
    if smaller:
        return make_condition(
            True,
            "CannotShrinkVolumes",
            f"Volumes cannot shrink, so these PVCs remain larger than spec.storage.size: {', '.join(smaller)}.",
        )
    if any(
        has_different_class(world, volume) for volume in world.volumes if volume.ordinal < world.cluster.spec.replicas
    ):
        return make_condition(
            True, "StorageClassDiffers", f"{describe_progress(world)}. The other volumes are replaced one at a time."
        )
    if failed := " ".join(snapshots.describe_failures(world)):
        return make_condition(
            True, "SnapshotFailed", f"{failed} The operator retries every minute while a snapshot is due."
        )
    if auth_left_enabled.is_left_enabled(world, diagnosis):
        return make_condition(True, AUTH_LEFT_ENABLED, AUTH_LEFT_ENABLED_MESSAGE)
    if pod_templates.has_failed(world):
        return make_condition(
            True,
            "RolledBack",
            f"All {len(voters)} voters participate, but the rolling update to the Pod template in the spec has failed.",
        )
    if kept := _explain_class_kept(world, diagnosis):
        return make_condition(True, "StorageClassKept", kept)
    if problem := _find_machine_problem(diagnosis):
        return make_condition(True, *problem)
    if kept := kept_image.explain(world):
        return make_condition(False, kept_image.REASON, f"All {len(voters)} voters participate. {kept}")
    if len(voters) % 2 == 0:
        return make_condition(
            False, "EvenSize", f"All {len(voters)} voters participate. {_explain_even_voters(len(voters))}"
        )
    return make_condition(False, "AllHealthy", f"All {len(voters)} voters participate.")


def _find_machine_problem(diagnosis: Diagnosis) -> tuple[str, str] | None:
    """Returns a reason and a message if the leader may reject writes to some tables, or if timers have failed."""
    leading = diagnosis.leader.status if diagnosis.leader is not None else None
    if leading is not None and leading.restricted_tables:
        return "TablesRestricted", describe_restriction(leading.restricted_tables)
    if leading is not None and leading.failed_timers:
        failed = describe_failed_timers(leading.failed_timers)
        return "TimersFailed", f"{failed}. A failed timer is kept until an administrator retries or discards it."
    return None


def _explain_failed_migration(diagnosis: Diagnosis) -> str:
    """Returns a message if the leader tried to activate a state machine version and failed, or an empty string."""
    leader = diagnosis.leader
    if leader is None or leader.status is None or not leader.status.class_version_failure:
        return ""
    return (
        f"The migration failed on {leader.pod.name}: {leader.status.class_version_failure.rstrip('.')}. "
        "The data is unchanged. Set spec.image to a corrected image or to the previous image."
    )


def _describe_voters(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Describes the state of each voter, to explain why the quorum is lost."""
    statuses = {status.node_id: status for _, status in iter_statuses(world)}
    voters = voters_of(diagnosis.configuration) if diagnosis.configuration is not None else frozenset()
    sentences = []
    for id_ in sorted(voters):
        ordinal = world.ordinal(id_)
        if id_ in diagnosis.losses and not diagnosis.losses[id_].given_up:
            sentences.append(f"The disk of {id_} is lost: {diagnosis.losses[id_].why}.")
        elif id_ in statuses:
            frozen = statuses[id_].state is State.FROZEN
            sentences.append(f"{id_} still has its data{' and is frozen' if frozen else ''}.")
        else:
            sentences.append(
                f"{id_} is unreachable: "
                f"{explain_unreachable(world, ordinal) if ordinal is not None else 'it has no Pod'}."
            )
    return " ".join((*sentences, "The remaining members cannot form a quorum."))


def _suggest_recovery(world: ObservedState) -> str:
    name, recovery = world.cluster.name, world.cluster.status.recovery
    if recovery is not None and not recovery.outcome:
        return "The cluster is being recovered."
    return (
        f"To continue with the remaining members' data, run: kubectl raft recover {name} -n {world.cluster.namespace}"
    )


def _list_used_volumes(world: ObservedState, diagnosis: Diagnosis) -> list[Volume]:
    """Returns the volumes in use. A volume is omitted if it was retained after a scale-in and no Pod mounts it."""
    mounted = {pod.ordinal for pod in world.pods}
    return [volume for volume in world.volumes if volume.ordinal < diagnosis.target or volume.ordinal in mounted]


def describe_expansions(world: ObservedState, diagnosis: Diagnosis) -> str:
    return " ".join(filter(None, map(describe_expansion, _list_used_volumes(world, diagnosis))))


def _explain_even_voters(voters: int) -> str:
    """Explains that an even number of voters is allowed, but raises the quorum without adding fault tolerance."""
    tolerated = spare_voters(voters, available=voters)
    more = {0: "no failures", 1: "one failure"}.get(tolerated, f"{tolerated} failures")
    return (
        f"A cluster of {voters} voters tolerates {more}, the same as a cluster of {voters - 1}. A cluster of "
        f"{voters + 1} would tolerate one more."
    )


def _explain_terminating_claims(world: ObservedState, diagnosis: Diagnosis, name: str) -> str:
    """Explains what a terminating PVC is waiting for."""
    volume = next(volume for volume in world.volumes if volume.name == name)
    member = names.pod(world.cluster.name, volume.ordinal)
    why = find_obstacle(
        world, diagnosis, volume, next((id_ for id_ in diagnosis.lost if id_.startswith(f"{member}-")), "")
    )
    return f"PVC {name} is being deleted. {why or f'{member} gets a new volume afterward.'}"


def _explain_shared_node(world: ObservedState, voters: frozenset[str]) -> str:
    """Returns a message if the failure of a single Node would take away the quorum, or else an empty string.

    A Node that runs only one voter is never reported.
    """
    at: dict[str, list[str]] = {}
    member_ordinals = {world.ordinal(id_) for id_ in voters}
    for pod in world.pods:
        if pod.node and pod.ordinal in member_ordinals:
            at.setdefault(pod.node, []).append(pod.name)
    for node, pods in sorted(at.items()):
        if len(pods) > 1 and len(voters) - len(pods) < quorum(len(voters)):
            return (
                f"{', '.join(pods)} run on Node {node}, so the cluster loses its quorum if that Node fails. If another "
                "Node is available, evict one of these Pods to move it there. If the Pod's volume is tied to the "
                "current Node, delete the Pod's PVC instead."
            )
    return ""


def _describe_damage(world: ObservedState) -> str:
    return " ".join(
        f"{observation.pod.name} is repairing its damaged state."
        if status.storage.integrity == "repairing"
        else f"{observation.pod.name} has a damaged state, and no intact copy is available. Keep its volume."
        for observation, status in iter_statuses(world)
        if status.storage.integrity != "intact"
    )


def _describe_repair_alarms(world: ObservedState) -> str:
    return " ".join(
        f"A repair of {observation.pod.name} may have undone acknowledged writes: {status.storage.repair_alarm}."
        for observation, status in iter_statuses(world)
        if status.storage.repair_alarm
    )


def _describe_restarts(world: ObservedState) -> str:
    """Returns a sentence for each member that crashed recently."""
    recent = [pod for pod in world.pods if pod.crash is not None and world.now - pod.crash.at < RECENT_SECONDS]
    return " ".join(f"{pod.name} was restarted after {describe_restart(pod)}." for pod in recent)


def describe_restart(pod: Pod) -> str:
    """Returns how and when the member last crashed, or an empty string if it never did."""
    if pod.crash is None:
        return ""
    at = datetime.fromtimestamp(pod.crash.at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return f"{pod.crash.why}, at {at}"


def _describe_unreachable(world: ObservedState) -> str:
    silent = [observation.pod.ordinal for observation in world.observations if observation.status is None]
    return " ".join(
        f"{names.pod(world.cluster.name, ordinal)} is unreachable: {explain_unreachable(world, ordinal)}."
        for ordinal in silent
    )


def _explain_class_kept(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Returns a message if volumes still have a storage class that was removed from the spec."""
    classes = {volume.name: read_requested_class(volume) for volume in _list_used_volumes(world, diagnosis)}
    kept = ", ".join(f"{claim} ({name or 'no class'})" for claim, name in classes.items() if name is not None)
    if not kept or world.cluster.spec.storage.storage_class_name is not None:
        return ""
    return (
        f"spec.storage.storageClassName was removed, but these PVCs keep their storage class: {kept}. New volumes get "
        "the default class. Set the field to the class that all volumes should have."
    )


def _explain_class_ignored(world: ObservedState) -> str:
    """Returns a message if the spec has a new storage class that the existing PVCs do not have.

    This function is only for a cluster that has not been bootstrapped yet. Such a cluster ignores the new class.
    """
    desired = world.cluster.spec.storage.storage_class_name
    templates = (world.statefulset or {}).get("spec", {}).get("volumeClaimTemplates", [])
    current_class = templates[0]["spec"].get("storageClassName") if templates else None
    if desired is None or not templates or current_class == desired:
        return ""
    message = f"The volumes have storage class {current_class or '(default)'}; storageClassName {desired} is ignored."
    name, where = world.cluster.name, f"-n {world.cluster.namespace}"
    if world.volumes and all(volume.pending for volume in world.volumes):
        message += (
            " No PVC is bound yet, so you can delete the RaftCluster and its PVCs and then apply it again "
            f"(kubectl delete {where} raft/{name}; kubectl delete {where} pvc -l {names.CLUSTER_LABEL}={name})."
        )
    return message
