"""Explains why a Node drain waits. Each check is pure and yields its findings."""

from collections.abc import Iterator

from oarlock.wire.voters import Standing
from oarlock_kubectl.doctor.finding import Finding, format_kubectl, format_kubectl_raft
from oarlock_kubectl.observed_state import ObservedCluster, explain_pod_absence, is_ready
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.label_selectors import selects

SECTION = "docs/run/kubernetes-tasks.md#drain-a-node"


def check_drains(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports PodDisruptionBudgets that block evictions, and therefore `kubectl drain`."""
    covering = [budget for budget in observed.budgets if any(_covers(budget, pod) for pod in observed.pods)]
    if len(covering) > 1:
        others = " ".join(
            budget["metadata"]["name"] for budget in covering if budget["metadata"]["name"] != observed.name
        )
        yield Finding(
            "EvictionBlocked",
            "The cluster's Pods cannot be evicted, so Node drains and rolling updates are blocked.",
            "Kubernetes does not evict a Pod that matches more than one PodDisruptionBudget. In addition to "
            f"{observed.name}, the Pods match these budgets: {others}. Narrow their selectors.",
            (format_kubectl(observed, f"edit pdb {others}"),),
            "docs/reference/conditions.md#progressing",
        )
        return
    cordoned = {node["metadata"]["name"] for node in observed.surroundings.nodes if node["spec"].get("unschedulable")}
    for pod in observed.pods:
        name, node = pod["metadata"]["name"], pod["spec"].get("nodeName")
        if node in cordoned and covering and _covers(covering[0], pod) and _protects(covering[0], pod):
            what = f"{name} cannot be evicted from Node {node}, which is being drained."
            yield Finding("EvictionBlocked", what, *_explain_protection(observed, name), SECTION)


def _covers(budget: ReadOnlyManifest, pod: ReadOnlyManifest) -> bool:
    return selects(budget["spec"].get("selector"), pod["metadata"].get("labels") or {})


def _protects(budget: ReadOnlyManifest, pod: ReadOnlyManifest) -> bool:
    """Returns True if the Eviction API rejects the eviction of this Pod."""
    status = budget.get("status", {})
    if "deletionTimestamp" in pod["metadata"] or pod.get("status", {}).get("phase") != "Running":
        return False
    is_met = status.get("currentHealthy", 0) >= status.get("desiredHealthy", 1)
    return not status.get("disruptionsAllowed") and (is_ready(pod) or not is_met)


def _explain_protection(observed: ObservedCluster, name: str) -> tuple[str, tuple[str, ...]]:
    """Returns why the budget protects this Pod, and the commands for the next step."""
    if claims := [claim["metadata"]["name"] for claim in observed.claims if "deletionTimestamp" in claim["metadata"]]:
        return (
            f"Kubernetes might not recreate an evicted Pod while these PVCs are being deleted: {', '.join(claims)}.",
            (format_kubectl(observed, f"describe pvc {' '.join(claims)}"),),
        )
    causes = {pod: why for pod in observed.list_pod_names() if (why := _explain_not_counted(observed, pod))}
    if others := {pod: why for pod, why in causes.items() if pod != name}:
        voters, requested = len(observed.voters()), observed.replicas
        size = f" The cluster has {voters} of the {requested} requested voters." if 0 < voters < requested else ""
        listed = "; ".join(f"{pod} ({why.rstrip('.')})" for pod, why in others.items())
        return (
            f"The cluster cannot spare another working voter.{size} The drain is waiting for: {listed}.",
            tuple(
                format_kubectl(
                    observed, f"describe pod {pod}" if observed.pod(pod) else f"describe sts {observed.name}"
                )
                for pod in others
            ),
        )
    membership = observed.leader.configuration if observed.leader is not None else None
    if (
        name in causes
        and membership
        and membership.committed
        and not membership.outgoing
        and len(membership.voters) >= 3
    ):
        return (
            f"{name} is not a working voter ({causes[name]}), so the PodDisruptionBudget allows no eviction. "
            "All other members are working, so deleting this Pod keeps the quorum.",
            (format_kubectl(observed, f"delete pod {name}"),),
        )
    inspect = format_kubectl_raft(observed, "status"), format_kubectl(observed, f"describe pdb {observed.name}")
    if observed.paused or not observed.managed:
        return "The PodDisruptionBudget is not updated while the operator is paused or is not running.", inspect
    return "The operator has not confirmed yet that the quorum can spare a voter.", inspect


def _explain_not_counted(observed: ObservedCluster, name: str) -> str:
    pod = observed.pod(name)
    if absence := explain_pod_absence(pod):
        return absence
    # Without a leader, a missing response may mean that only this command is cut off.
    unknown = (Standing.SILENT, Standing.UNCONFIRMED) if observed.leader is None else ()
    for node_id, member in observed.standings.members.items():
        if names.member_name(node_id) == name and member.reason and member.standing not in unknown:
            return f"its Pod is Ready, but {member.reason}" if is_ready(pod) else member.reason
    return "" if is_ready(pod) else "it is not Ready"
