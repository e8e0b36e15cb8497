"""Suggests commands for a RaftCluster condition that reports a problem. This module is pure."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator

from oarlock_kubectl.doctor.finding import on, raft
from oarlock_kubectl.observed_state import ObservedCluster
from oarlock_operator import names
from oarlock_operator.api.status import NO_LASTING_EFFECT, Condition


def remedies(seen: ObservedCluster, condition: Condition) -> tuple[str, ...]:
    """Returns commands that show the cause, followed by commands that fix it. The result is never empty."""
    return (*_looks(seen, condition), on(seen, f"describe raft/{seen.name}"), *_ways_out(seen, condition))


def _about(condition: Condition, *reasons: str) -> bool:
    """Returns True if the condition has one of the given `reasons`.

    The message is searched too, because a condition with the reason `Stuck` names the underlying reason in its message.
    """
    return any(condition.reason == one or f" {one}: " in condition.message for one in reasons)


def _looks(seen: ObservedCluster, condition: Condition) -> Iterator[str]:
    if condition.reason == "ReconcileError" or NO_LASTING_EFFECT in condition.message:
        found = [one["metadata"] for one in seen.around.operators if one["kind"] == "Deployment"]
        meta = found[0] if found else {"namespace": "oarlock-system", "name": "oarlock-operator"}
        yield f"kubectl -n {meta['namespace']} logs deployment/{meta['name']} --since=10m"
    if NO_LASTING_EFFECT in condition.message:
        yield "kubectl get mutatingwebhookconfigurations"
    if _about(condition, "PodsRefused", "JobStalled"):
        yield on(seen, "describe resourcequota,limitrange")
    if _about(condition, "EvictionRefused"):
        yield on(seen, "get poddisruptionbudgets")
    if _about(condition, "WaitingForOtherClusters"):
        yield "kubectl get raft -A"
    if condition.type == "Progressing":
        for pod in seen.places():
            if seen.pod(pod) is not None and re.search(rf"\b{re.escape(pod)}\b", condition.message):
                yield on(seen, f"describe pod {pod}")


def _ways_out(seen: ObservedCluster, condition: Condition) -> Iterator[str]:
    status = seen.status
    if _about(condition, "PodsRefused"):
        yield on(seen, f'annotate statefulset {seen.name} retried="$(date +%s)" --overwrite')
    if _about(condition, "RestoreFailed", "JobStalled", "Restoring", "FinalBackup"):
        yield on(seen, f"edit raft/{seen.name}")
    if _about(condition, "RecoveryBlocked") or (condition.reason == "Stuck" and _recovering(seen)):
        yield f"{raft(seen, 'recover')} --cancel"
    if _about(condition, "RecoveryBlocked", "WaitingForMembers", "CatchingUp"):
        given_up = on(seen, f"annotate raft/{seen.name} {names.REPLACE_ANNOTATION}=NODE-ID --overwrite")
        yield f"{given_up}  # only for a member whose disk is permanently lost"
    if condition.reason != "Stuck" or status.operation is None:
        return
    if status.operation.type in ("ScaleOut", "ScaleIn") and status.replicas not in (0, seen.replicas):
        yield on(seen, f"scale raft/{seen.name} --replicas={status.replicas}  # cancels the change")
    if status.operation.type == "ChangeStorageClass":
        yield "kubectl get storageclasses"
    good = status.rollout.good_image if status.rollout is not None else ""
    if status.operation.type == "RollingUpdate" and good and seen.cluster["spec"].get("image", good) != good:
        patch = shlex.quote(json.dumps({"spec": {"image": good}}))
        yield on(seen, f"patch raft/{seen.name} --type=merge -p {patch}  # returns to the previous image")


def _recovering(seen: ObservedCluster) -> bool:
    return seen.status.recovery is not None and not seen.status.recovery.outcome
