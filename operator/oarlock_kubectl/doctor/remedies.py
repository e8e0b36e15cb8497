"""Suggests commands for a RaftCluster condition that reports a problem. This module is pure."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator

from oarlock_kubectl.doctor.finding import format_kubectl, format_kubectl_raft
from oarlock_kubectl.observed_state import ObservedCluster
from oarlock_operator import names
from oarlock_operator.api.status import NO_LASTING_EFFECT, Condition


def suggest_remedies(observed: ObservedCluster, condition: Condition) -> tuple[str, ...]:
    """Returns commands that show the cause, followed by commands that fix it. The result is never empty."""
    return (
        *_suggest_inspections(observed, condition),
        format_kubectl(observed, f"describe raft/{observed.name}"),
        *_suggest_fixes(observed, condition),
    )


def _has_reason(condition: Condition, *reasons: str) -> bool:
    """Returns True if the condition has one of the given `reasons`.

    The message is searched too, because a condition with the reason `Stuck` names the underlying reason in its message.
    """
    return any(condition.reason == reason or f" {reason}: " in condition.message for reason in reasons)


def _suggest_inspections(observed: ObservedCluster, condition: Condition) -> Iterator[str]:
    if condition.reason == "ReconcileError" or NO_LASTING_EFFECT in condition.message:
        deployments = [
            workload["metadata"] for workload in observed.surroundings.operators if workload["kind"] == "Deployment"
        ]
        meta = deployments[0] if deployments else {"namespace": "oarlock-system", "name": "oarlock-operator"}
        yield f"kubectl -n {meta['namespace']} logs deployment/{meta['name']} --all-pods --since=10m"
    if NO_LASTING_EFFECT in condition.message:
        yield "kubectl get mutatingwebhookconfigurations"
    if _has_reason(condition, "PodsRefused", "JobStalled"):
        yield format_kubectl(observed, "describe resourcequota,limitrange")
    if _has_reason(condition, "EvictionRefused"):
        yield format_kubectl(observed, "get poddisruptionbudgets")
    if _has_reason(condition, "WaitingForOtherClusters"):
        yield "kubectl get raft -A"
    if condition.type == "Progressing":
        for pod in observed.list_pod_names():
            if observed.pod(pod) is not None and re.search(rf"\b{re.escape(pod)}\b", condition.message):
                yield format_kubectl(observed, f"describe pod {pod}")


def _suggest_fixes(observed: ObservedCluster, condition: Condition) -> Iterator[str]:
    status = observed.status
    if _has_reason(condition, "PodsRefused"):
        yield format_kubectl(observed, f'annotate statefulset {observed.name} retried="$(date +%s)" --overwrite')
    if _has_reason(condition, "RestoreFailed", "JobStalled", "Restoring", "FinalBackup"):
        yield format_kubectl(observed, f"edit raft/{observed.name}")
    if _has_reason(condition, "RecoveryBlocked") or (condition.reason == "Stuck" and _is_recovering(observed)):
        yield f"{format_kubectl_raft(observed, 'recover')} --cancel"
    if _has_reason(condition, "RecoveryBlocked", "WaitingForMembers", "CatchingUp"):
        given_up = format_kubectl(
            observed, f"annotate raft/{observed.name} {names.REPLACE_ANNOTATION}=NODE-ID --overwrite"
        )
        yield f"{given_up}  # only for a member whose disk is permanently lost"
    if condition.reason != "Stuck" or status.operation is None:
        return
    if status.operation.type in ("ScaleOut", "ScaleIn") and status.replicas not in (0, observed.replicas):
        yield format_kubectl(observed, f"scale raft/{observed.name} --replicas={status.replicas}  # cancels the change")
    if status.operation.type == "ChangeStorageClass":
        yield "kubectl get storageclasses"
    good = status.rollout.good_image if status.rollout is not None else ""
    if status.operation.type == "RollingUpdate" and good and observed.cluster["spec"].get("image", good) != good:
        patch = shlex.quote(json.dumps({"spec": {"image": good}}))
        yield format_kubectl(
            observed, f"patch raft/{observed.name} --type=merge -p {patch}  # returns to the previous image"
        )


def _is_recovering(observed: ObservedCluster) -> bool:
    return observed.status.recovery is not None and not observed.status.recovery.outcome
