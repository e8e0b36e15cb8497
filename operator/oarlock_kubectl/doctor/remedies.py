"""Suggests the commands that fix a problem. This module is pure.

A command that cannot be undone, or that is not always right, ends with a shell comment that gives its precondition.
tests/operator/kubectl/test_advice.py applies the commands, and requires a healthy cluster afterward.
"""

import json
import shlex
from collections.abc import Iterator
from datetime import datetime

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.voters import choose_successor
from oarlock_kubectl.doctor.finding import format_kubectl, format_kubectl_raft
from oarlock_kubectl.observed_state import ObservedCluster, is_ready
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.status import Condition, ProgressStatus, RolloutStatus
from oarlock_operator.remedies import PodDeletion, advise_on_stuck_pod, double_size
from oarlock_operator.state.pod_status import RESTART_SECONDS, find_member_container, parse_timestamp


def suggest_remedies(observed: ObservedCluster, condition: Condition) -> tuple[str, ...]:
    """Returns commands that show the cause, followed by commands that fix it. The result is never empty."""
    return (
        *_suggest_inspections(observed, condition),
        format_kubectl(observed, f"describe raft/{observed.name}"),
        *_suggest_fixes(observed, condition),
    )


def suggest_replacement(observed: ObservedCluster, pod: str, *, is_node_faulty: bool = False) -> tuple[str, ...]:
    """Returns the commands that replace the member in this Pod, or nothing unless the others are a quorum.

    The annotation resets a member in place if it responds and has a healthy disk. To leave a faulty Node, the member
    therefore has to lose its PVC.
    """
    node_id = next((id_ for id_ in observed.standings.members if names.member_name(id_) == pod), None)
    staying, claim = observed.standings.ids - {node_id}, observed.claim(pod)
    if node_id is None or len(staying & observed.standings.working) < quorum(len(staying)):
        return ()
    listed = names.parse_declared_lost(observed.annotations) & observed.standings.members.keys()
    if node_id in listed or "deletionTimestamp" in (claim or {}).get("metadata", {}):
        return ()
    if is_node_faulty and (node := (observed.pod(pod) or {}).get("spec", {}).get("nodeName")):
        move = f"kubectl cordon {node} && {format_kubectl(observed, f'delete pvc data-{pod} --wait=false')}"
        return (f"{move}  # only if the Node cannot be repaired; replaces {pod} on another Node",)
    annotate = f"annotate raft/{observed.name} {names.REPLACE_ANNOTATION}={','.join(sorted({*listed, node_id}))}"
    return (format_kubectl(observed, f"{annotate} --overwrite  # only if {pod} cannot be repaired; discards its data"),)


def suggest_transfer(observed: ObservedCluster) -> tuple[str, ...]:
    """Returns the command that moves the leadership to a working voter with a Ready Pod, if there is one."""
    ready = {id_ for id_ in observed.standings.working if is_ready(observed.pod(names.member_name(id_)))}
    target = choose_successor(observed.leader, observed.timing.election_seconds, ready) if observed.leader else None
    return (f"kubectl raft transfer {names.member_name(target)} -n {observed.namespace}",) if target else ()


def suggest_more_memory(observed: ObservedCluster, pod: ReadOnlyManifest) -> str:
    """Doubles the member's memory limit, or its request if it has no limit."""
    resources = find_member_container(pod).get("resources", {})
    for kind in ("limits", "requests"):
        if memory := resources.get(kind, {}).get("memory"):
            # The other values are repeated, because the defaults apply only while spec.resources is unset.
            doubled = {**resources, kind: {**resources[kind], "memory": double_size(memory)}}
            return format_patch(observed, {"resources": doubled}, "doubles the memory")
    return format_patch(observed, {"resources": {"requests": {"memory": "512Mi"}}}, "reserves memory")


def suggest_revert(observed: ObservedCluster) -> str:
    """The status records only the image and the resources of the last good template."""
    rollout, spec = observed.status.rollout or RolloutStatus(), observed.cluster["spec"]
    if rollout.good_image and spec.get("image", rollout.good_image) != rollout.good_image:
        return format_patch(observed, {"image": rollout.good_image}, "reverts to the previous image")
    return format_kubectl(observed, f"edit raft/{observed.name}  # revert the last change, or run helm rollback")


def suggest_pod_deletion(pod: ReadOnlyManifest, now: datetime) -> PodDeletion | None:
    """Returns None unless the Pod has long exceeded its grace period."""
    meta = pod["metadata"]
    if (
        "deletionTimestamp" not in meta
        or now.timestamp() - parse_timestamp(meta["deletionTimestamp"]) <= RESTART_SECONDS
    ):
        return None
    return advise_on_stuck_pod(
        meta["name"], meta["namespace"], pod["spec"].get("nodeName", ""), meta.get("finalizers") or ()
    )


def format_patch(observed: ObservedCluster, spec: ReadOnlyManifest, effect: str) -> str:
    patch = shlex.quote(json.dumps({"spec": spec}))
    return format_kubectl(observed, f"patch raft/{observed.name} --type=merge -p {patch}  # {effect}")


def read_progress(observed: ObservedCluster, condition: Condition) -> ProgressStatus:
    """Returns the details of the condition. Only Progressing has any."""
    return (observed.status.progress if condition.type == "Progressing" else None) or ProgressStatus()


def _has_reason(observed: ObservedCluster, condition: Condition, *reasons: str) -> bool:
    """Returns True if the condition has one of the given `reasons`, or is `Stuck` with one of them."""
    stuck_reason = read_progress(observed, condition).stuck_reason if condition.reason == "Stuck" else None
    return condition.reason in reasons or stuck_reason in reasons


def _suggest_inspections(observed: ObservedCluster, condition: Condition) -> Iterator[str]:
    progress = read_progress(observed, condition)
    if condition.reason == "ReconcileError" or progress.repeats_step:
        deployments = [
            workload["metadata"] for workload in observed.surroundings.operators if workload["kind"] == "Deployment"
        ]
        meta = deployments[0] if deployments else {"namespace": "oarlock-system", "name": "oarlock-operator"}
        yield f"kubectl -n {meta['namespace']} logs deployment/{meta['name']} --all-pods --since=10m"
    if progress.repeats_step:
        yield "kubectl get mutatingwebhookconfigurations"
    if _has_reason(observed, condition, "PodsRefused", "JobStalled"):
        yield format_kubectl(observed, "describe resourcequota,limitrange")
    if _has_reason(observed, condition, "EvictionRefused"):
        yield format_kubectl(observed, "get poddisruptionbudgets")
    if _has_reason(observed, condition, "WaitingForOtherClusters"):
        yield "kubectl get raft -A"
    if condition.type == "Progressing":
        unready = [pod["metadata"]["name"] for pod in observed.pods if not is_ready(pod)]
        for pod in progress.waiting_for or unready:
            if observed.pod(pod) is not None:
                yield format_kubectl(observed, f"describe pod {pod}")


def _suggest_fixes(observed: ObservedCluster, condition: Condition) -> Iterator[str]:
    status = observed.status
    if condition.reason == "LeaderUnreachable":
        yield from suggest_transfer(observed)
    if _has_reason(observed, condition, "PodsRefused"):
        yield format_kubectl(observed, f'annotate statefulset {observed.name} retried="$(date +%s)" --overwrite')
    if _has_reason(observed, condition, "RestoreFailed", "JobStalled", "Restoring", "FinalBackup"):
        yield format_kubectl(observed, f"edit raft/{observed.name}")
    if _has_reason(observed, condition, "RecoveryBlocked") or (
        condition.reason == "Stuck" and _is_recovering(observed)
    ):
        yield f"{format_kubectl_raft(observed, 'recover')} --cancel"
    if _has_reason(observed, condition, "RecoveryBlocked"):
        given_up = format_kubectl(
            observed, f"annotate raft/{observed.name} {names.REPLACE_ANNOTATION}=NODE-ID --overwrite"
        )
        yield f"{given_up}  # only for a member whose disk is permanently lost"
    has_stopped = condition.reason in ("Stuck", "PodsRefused")
    operation = status.operation.type if has_stopped and status.operation is not None else ""
    if operation in ("ScaleOut", "ScaleIn") and status.replicas not in (0, observed.replicas):
        yield format_kubectl(observed, f"scale raft/{observed.name} --replicas={status.replicas}  # cancels the change")
    if operation == "ChangeStorageClass":
        yield "kubectl get storageclasses"
        bound = {claim["spec"].get("storageClassName") for claim in observed.claims if "volumeName" in claim["spec"]}
        if len(bound) == 1 and (old := bound.pop()):
            yield format_patch(observed, {"storage": {"storageClassName": old}}, "cancels the change")
    if operation == "RollingUpdate" or read_progress(observed, condition).suspects_template:
        yield suggest_revert(observed)


def _is_recovering(observed: ObservedCluster) -> bool:
    return observed.status.recovery is not None and not observed.status.recovery.outcome
