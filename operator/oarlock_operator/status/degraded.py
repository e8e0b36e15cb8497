"""Lists the rules of the condition Degraded. The first rule that applies decides. This module is pure.

The condition is True if fault tolerance is below what the spec requests, or if a part of the spec is not met. The rules
are ordered by urgency. A message names the cause that Kubernetes or a member has reported, and then the remedy.
"""

from collections.abc import Callable

from oarlock.cluster import problems
from oarlock.cluster.problems import Problem
from oarlock.cluster.quorum_size import quorum, spare_voters
from oarlock.wire.admin_models import State
from oarlock.wire.health_rules import examine_duplicates, examine_machine
from oarlock.wire.voters import Standing

from .. import names
from ..api.archive import HARMLESS_REASONS
from ..api.status import AUTH_LEFT_ENABLED, AUTH_LEFT_ENABLED_MESSAGE, PLANNED_RESTART
from ..diagnosis import auth_left_enabled, client_ca, kept_image, snapshots
from ..diagnosis.diagnose import ClusterHealth, Diagnosis, holds_data, iter_statuses, list_blocked_claims, list_diverged
from ..diagnosis.pod_diagnostics import (
    describe_crashes,
    describe_operator_cut_off,
    describe_unreachable,
    describe_unreachable_leader,
    describe_unready,
    explain_absence,
    find_unready_node,
)
from ..diagnosis.storage_class import describe_progress, has_different_class
from ..planner import certificates, pod_templates
from ..planner.rules import divergence, wait_for_detach
from ..planner.rules.scale_up import is_waiting_learner
from ..planner.rules.volume_replacement import find_obstacle
from ..resources.pvc import explain_too_small, is_shrink_requested, read_requested_class
from ..state.observed import ObservedState, voters_of
from ..state.pod_status import RESTART_SECONDS
from .verdicts import (
    HIBERNATED,
    Verdict,
    describe_commit_stall,
    describe_expansions,
    describe_full_disks,
    describe_partial_failures,
    join,
    list_partial_failures,
    list_storage_symptoms,
    list_used_volumes,
    report,
)

Rule = Callable[[ObservedState, Diagnosis], Verdict | None]

# ---- the cluster as a whole


def _hibernated(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    return Verdict(False, "Hibernated", HIBERNATED) if diagnosis.verdict is ClusterHealth.HIBERNATED else None


def _pod_creation_blocked(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    if not (blocked := list_blocked_claims(world, diagnosis)):
        return None
    effect = (
        "Until the deletion finishes, Kubernetes creates no Pod with the same or a higher ordinal. In the meantime, "
        "the operator restarts no other Pod."
    )
    causes = (_explain_terminating_claims(world, diagnosis, name) for name in blocked)
    return Verdict(True, "PodCreationBlocked", join(*causes, effect))


def _copied_or_restored(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    if diagnosis.copied_from:
        return Verdict(True, wait_for_detach.COPIED, wait_for_detach.copied_message(world, diagnosis))
    if diagnosis.restored:
        return Verdict(True, wait_for_detach.RESTORED, wait_for_detach.restored_message(world, diagnosis))
    return None


def _duplicate_member(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    symptoms = [symptom.text for symptom in examine_duplicates(status for _, status in iter_statuses(world))]
    return report(problems.DUPLICATE_MEMBER, *symptoms) if symptoms else None


def _no_member_responds(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    if diagnosis.configuration is not None:
        return None
    if certificate := _certificate_unusable(world, diagnosis):
        return certificate
    if not holds_data(world):
        return None
    if why := describe_operator_cut_off(world):
        return Verdict(True, "MembersUnreachable", why)
    summary = "No member that has the cluster's data is responding."
    return Verdict(True, "NoLeader", join(summary, describe_unreachable(world)))


def _volumes_too_small(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    return Verdict(True, "VolumesTooSmall", why) if (why := explain_too_small(world.cluster)) else None


def _not_bootstrapped(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    if diagnosis.configuration is not None:
        return None
    if why := _explain_class_ignored(world):
        return Verdict(True, "StorageClassIgnored", why)
    return Verdict(None, "NotFounded", "The cluster is not bootstrapped yet.")


# ---- the members


def _storage_rule(problem: Problem) -> Rule:
    def rule(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
        symptoms = [symptom.text for symptom in list_storage_symptoms(world, problem)]
        return report(problem, *symptoms, describe_unreachable(world)) if symptoms else None

    return rule


def _leader_unreachable(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    if diagnosis.unreachable_leader is None:
        return None
    why = describe_unreachable_leader(world, diagnosis.unreachable_leader)
    causes = describe_full_disks(world, diagnosis), describe_partial_failures(world)
    return Verdict(True, "LeaderUnreachable", join(why, *causes))


def _no_leader(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    if diagnosis.leader is not None:
        return None
    causes = describe_unreachable(world), describe_full_disks(world, diagnosis), describe_partial_failures(world)
    return Verdict(True, "NoLeader", join("The cluster has no leader with a quorum.", *causes))


def _commit_stalled(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    """A stall beside a full disk is left to the rule for that cause."""
    why = "" if describe_full_disks(world, diagnosis) else describe_commit_stall(world, diagnosis)
    return Verdict(True, problems.COMMIT_STALLED.reasons[0], why) if why else None


def _members_unhealthy(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    """A voter that is absent only because of a full disk or a planned restart is left to the rule for that cause.

    A new leader gets two election timeouts to hear from the voters.
    """
    if _find_planned_restart(world, diagnosis):
        return None
    voters = _voters(diagnosis)
    absent = sorted(voters - diagnosis.participating)
    full = {symptom.member for symptom in list_storage_symptoms(world, problems.DISK_FULL)}
    if not set(absent) - full - diagnosis.voters.having(Standing.UNCONFIRMED):
        return None
    following = {status.node_id for _, status in iter_statuses(world) if status.state is State.PARTICIPATING}
    unheard = sorted(following & diagnosis.voters.having(Standing.CUT_OFF))
    verb = "is" if len(absent) == 1 else "are"
    sentences = (
        f"{', '.join(absent)} {verb} not participating.",
        _describe_tolerance(diagnosis),
        *(f"The leader receives nothing from {names.member_name(id_)}." for id_ in unheard),
        explain_absence(world, [n for n in map(world.ordinal, sorted(set(absent) - {*unheard})) if n is not None]),
        describe_partial_failures(world),
        describe_full_disks(world, diagnosis) or describe_expansions(world, diagnosis),
        world.surroundings.hidden if world.surroundings is not None else "",
        certificates.explain_postponement(world),
    )
    return Verdict(True, "MembersUnhealthy", join(*sentences))


def _disk_full(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    why = describe_full_disks(world, diagnosis)
    return Verdict(True, problems.DISK_FULL.reasons[0], why) if why else None


def _voters_missing(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    """A cluster that is merely growing does not count, unless its growth has stalled."""
    voters, cluster = _voters(diagnosis), world.cluster
    if len(voters) >= cluster.spec.replicas:
        return None
    is_replacing = cluster.status.operation is not None and cluster.status.operation.type == "Replace"
    is_known = any(
        condition.status == "True"
        and (
            condition.reason in problems.VOTERS_MISSING.reasons
            or (condition.type == "Stalled" and condition.observed_generation == cluster.generation)
        )
        for condition in cluster.status.conditions
    )
    if certificates.is_postponed(world):  # No new Pod can start, and the next rule has the remedy.
        return None
    if not is_replacing and not is_known and not _is_regrowing(world, voters):
        return None
    vacant = sorted(set(range(cluster.spec.replicas)) - set(map(world.ordinal, voters)))
    summary = f"The cluster has {len(voters)} of the {cluster.spec.replicas} voters that spec.replicas requests."
    learners = [ordinal for ordinal in vacant if is_waiting_learner(diagnosis, world.member_at(ordinal))]
    absent = [ordinal for ordinal in vacant if ordinal not in learners]
    is_running = all((seen := world.member_at(ordinal)) and seen.status for ordinal in absent)
    sentences = (
        summary,
        _describe_tolerance(diagnosis),
        *(f"{names.pod(cluster.name, ordinal)} is a learner until a further Pod can join." for ordinal in learners),
        explain_absence(world, absent),
        describe_partial_failures(world),
        "" if is_running else problems.VOTERS_MISSING.on_kubernetes,
    )
    return Verdict(True, problems.VOTERS_MISSING.reasons[0], join(*sentences))


def _is_regrowing(world: ObservedState, voters: frozenset[str]) -> bool:
    """Returns True after a quorum recovery. Its record disappears with the request, so the sole survivor counts too."""
    bootstrap, recovery = world.cluster.status.bootstrap, world.cluster.status.recovery
    if recovery is not None:
        return not recovery.outcome
    return bootstrap is not None and bool(bootstrap.recovered_from) and voters == {bootstrap.node_id}


def _certificate_unusable(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    problem = certificates.find_problem(world) or client_ca.find_problem(world)
    return Verdict(True, *problem) if problem else None


def _states_differ(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    return (
        Verdict(True, "StatesDiffer", divergence.describe_divergence(diagnosis)) if list_diverged(diagnosis) else None
    )


def migration_failed(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    leader = diagnosis.leader
    if leader is None or leader.status is None or not leader.status.class_version_failure:
        return None
    why = f"The migration failed on {leader.pod.name}: {leader.status.class_version_failure.rstrip('.')}."
    return report(problems.MIGRATION_FAILED, why, "The data is unchanged.")


def _members_restarted(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    why = describe_crashes(world)
    return Verdict(True, "MembersRestarted", join(why, describe_partial_failures(world))) if why else None


def _partial_failure(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    symptoms = list_partial_failures(world)
    return Verdict(True, symptoms[0].problem.reasons[0], describe_partial_failures(world)) if symptoms else None


def _sidecar_not_ready(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    unready = [f"{pod.name}: {pod.unready_sidecar}." for pod in world.pods if pod.unready_sidecar]
    effect = "The Service sends no clients to an unready Pod."
    return Verdict(True, "SidecarNotReady", join(*unready, effect)) if unready else None


def _pods_not_ready(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    ordinals = set(map(world.ordinal, _voters(diagnosis)))
    pods = [
        pod
        for pod in world.pods
        if pod.ordinal in ordinals and (pod.is_overdue(world.now) or find_unready_node(world, pod.ordinal))
    ]
    effect = "The Service sends no clients to an unready Pod."
    return Verdict(True, "PodsNotReady", join(describe_unready(world, pods), effect)) if pods else None


def _ca_replaced(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    return Verdict(True, "CAReplaced", why) if (why := certificates.explain_replaced_ca(world)) else None


def _shared_node(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    return Verdict(True, "SharedNode", why) if (why := _explain_shared_node(world, _voters(diagnosis))) else None


def _snapshot_failed(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    failures = list(snapshots.describe_failures(world))
    retry = "The operator retries every minute while a snapshot is due."
    return report(problems.SNAPSHOT_FAILING, *failures, retry) if failures else None


def _machine_problem(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    leading = diagnosis.leader.status if diagnosis.leader is not None else None
    symptom = next(examine_machine(leading), None) if leading is not None else None
    return report(symptom.problem, symptom.text) if symptom is not None else None


# ---- the parts of the spec that are not in effect


def _volumes_growing(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    return Verdict(True, "VolumesGrowing", why) if (why := describe_expansions(world, diagnosis)) else None


def _cannot_shrink_volumes(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    larger = ", ".join(
        volume.name
        for volume in list_used_volumes(world, diagnosis)
        if volume.cluster_uid == world.cluster.uid and is_shrink_requested(world.cluster, volume)
    )
    why = f"Volumes cannot shrink, so these PVCs remain larger than spec.storage.size: {larger}."
    return Verdict(True, "CannotShrinkVolumes", why) if larger else None


def _storage_class_differs(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    replicas = world.cluster.spec.replicas
    if not any(has_different_class(world, volume) for volume in world.volumes if volume.ordinal < replicas):
        return None
    why = f"{describe_progress(world)}. The other volumes are replaced one at a time."
    return Verdict(True, "StorageClassDiffers", why)


def _auth_left_enabled(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    is_left_enabled = auth_left_enabled.is_left_enabled(world, diagnosis)
    return Verdict(True, AUTH_LEFT_ENABLED, AUTH_LEFT_ENABLED_MESSAGE) if is_left_enabled else None


def _rolled_back(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    rollout = world.cluster.status.rollout
    if rollout is None or not pod_templates.has_failed(world):
        return None
    summary = (
        f"All {len(_voters(diagnosis))} voters participate, but the rolling update to the Pod template in the spec"
    )
    return Verdict(True, "RolledBack", f"{summary} has failed: {rollout.failed_reason}.")


def _storage_class_kept(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    return Verdict(True, "StorageClassKept", why) if (why := _explain_class_kept(world, diagnosis)) else None


def _planned_restart(world: ObservedState, diagnosis: Diagnosis) -> Verdict | None:
    if not (name := _find_planned_restart(world, diagnosis)):
        return None
    summary = f"{name} is restarting for a rolling update."
    return Verdict(False, PLANNED_RESTART, join(summary, _describe_tolerance(diagnosis)))


def _find_planned_restart(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Returns the Pod of the only absent voter, if a rolling update is replacing it without an error or a delay."""
    operation, absent = world.cluster.status.operation, sorted(_voters(diagnosis) - diagnosis.participating)
    if operation is None or operation.type != "RollingUpdate" or len(absent) != 1 or diagnosis.leader is None:
        return ""
    if (
        diagnosis.voters.members[absent[0]].silent_seconds > RESTART_SECONDS
        or world.ordinal(absent[0]) in diagnosis.faults
    ):
        return ""
    name = names.member_name(absent[0])
    pod = next((pod for pod in world.pods if pod.name == name), None)
    if pod is None or pod.terminating:
        return name if pod is None or not pod.is_overdue(world.now) else ""
    return name if world.now - pod.created <= RESTART_SECONDS and not pod.waiting and pod.crash is None else ""


def _healthy(world: ObservedState, diagnosis: Diagnosis) -> Verdict:
    """The members are healthy. The reason is `AllHealthy` only if nothing else deserves attention either."""
    voters, archive = len(_voters(diagnosis)), world.archiver.report if world.archiver is not None else None
    summary = f"All {voters} voters participate."
    if archive is not None and not archive.is_archiving and archive.reason not in HARMLESS_REASONS:
        return Verdict(False, "ArchiveFailing", f"{summary} However, the condition Archiving reports {archive.reason}.")
    if failing := " ".join(world.cluster.status.failing_schedules or ()):
        command = f"kubectl -n {world.cluster.namespace} describe raftbackupschedule {failing}"
        why = f"However, scheduled backups are failing. To see the cause, run: {command}"
        return Verdict(False, "BackupFailing", f"{summary} {why}")
    if kept := kept_image.explain(world):
        return Verdict(False, kept_image.REASON, f"{summary} {kept}")
    if voters % 2 == 0:
        return Verdict(False, "EvenSize", f"{summary} {_explain_even_voters(voters)}")
    return Verdict(False, "AllHealthy", summary)


RULES: tuple[Rule, ...] = (
    _hibernated,
    _pod_creation_blocked,
    _copied_or_restored,
    _duplicate_member,
    _no_member_responds,
    _volumes_too_small,
    _not_bootstrapped,
    _storage_rule(problems.STATE_DAMAGED),
    _storage_rule(problems.STORAGE_FAILED),
    _leader_unreachable,
    _no_leader,
    _commit_stalled,
    _members_unhealthy,
    _disk_full,
    _voters_missing,
    _certificate_unusable,
    _states_differ,
    _storage_rule(problems.REPAIR_CHANGED_RESULTS),
    migration_failed,
    _members_restarted,
    _partial_failure,
    _sidecar_not_ready,
    _pods_not_ready,
    _ca_replaced,
    _volumes_growing,
    _shared_node,
    _cannot_shrink_volumes,
    _storage_class_differs,
    _snapshot_failed,
    _auth_left_enabled,
    _rolled_back,
    _storage_class_kept,
    _machine_problem,
    _planned_restart,
    _healthy,
)


# ---- messages


def _voters(diagnosis: Diagnosis) -> frozenset[str]:
    return voters_of(diagnosis.configuration) if diagnosis.configuration is not None else frozenset()


def _describe_tolerance(diagnosis: Diagnosis) -> str:
    spare = diagnosis.voters.spare
    rest = f"{spare} more failure{'s' if spare > 1 else ''}" if spare > 0 else "no further failure"
    return f"The cluster can tolerate {rest}."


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
    why = find_obstacle(world, diagnosis, volume, next((i for i in diagnosis.lost if i.startswith(f"{member}-")), ""))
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


def _explain_class_kept(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Returns a message if volumes still have a storage class that was removed from the spec."""
    classes = {volume.name: read_requested_class(volume) for volume in list_used_volumes(world, diagnosis)}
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
