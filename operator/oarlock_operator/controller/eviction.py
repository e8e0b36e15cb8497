"""Removes a Pod. A Ready Pod is evicted, subject to its PodDisruptionBudgets.

A Pod that is not Ready is deleted, provided that it has not changed since it was read. A rejected eviction never falls
back to a deletion. The operator waits, and reports the budgets in the status.
"""

from .. import names
from ..api.base import Manifest
from ..k8s.client import Kube, KubeError
from ..label_selectors import selects
from ..planner.actions import RemovePod, Wait
from ..state.observed import ObservedState, Pod


class ActionDeferred(Exception):
    """The action cannot be performed yet. `wait` explains what it is waiting for."""

    def __init__(self, wait: Wait):
        super().__init__(wait.message)
        self.wait = wait


async def remove_pod(action: RemovePod, world: ObservedState, kube: Kube) -> None:
    """Evicts or deletes the Pod.

    Raises ActionDeferred if a PodDisruptionBudget forbids the eviction, and KubeError for other API errors.
    """
    pod, namespace = action.pod, world.cluster.namespace
    meta = {"name": pod.name, "namespace": namespace, "uid": pod.uid, "resourceVersion": pod.resource_version}
    manifest = {"apiVersion": "v1", "kind": "Pod", "metadata": meta}
    if action.force or not pod.ready:
        await kube.delete(manifest, unchanged=not action.force, force=action.force)
        return
    try:
        await kube.evict(manifest)
    except KubeError as error:
        if error.status not in (429, 500):
            raise
        budgets = await _list_budgets(pod, namespace, kube)
        if len(budgets) == 1:
            await _refresh_budget(budgets[0], world, kube)
        awaited = frozenset(range(world.live_replicas or 0) if len(budgets) == 1 else ()) - {pod.ordinal}
        why = _explain_refusal(pod, world, error.why, budgets)
        raise ActionDeferred(Wait("EvictionRefused", why, ordinals=awaited)) from error


async def _list_budgets(pod: Pod, namespace: str, kube: Kube) -> list[Manifest]:
    """Returns the PodDisruptionBudgets that select this Pod, or an empty list if they cannot be listed."""
    try:
        budgets = await kube.list("policy/v1", "PodDisruptionBudget", namespace)
    except KubeError:
        return []
    return [budget for budget in budgets if selects(budget["spec"].get("selector"), pod.labels)]


async def _refresh_budget(budget: Manifest, world: ObservedState, kube: Kube) -> None:
    """Annotates the cluster's PodDisruptionBudget if its count of healthy Pods is stale, so that Kubernetes recounts.

    Kubernetes updates a budget's count when one of the selected Pods changes. If two budgets select the same Pods,
    Kubernetes updates only one of the two. The count of the other budget goes stale, and stays stale even after the
    overlap has been removed.
    """
    ready = sum(pod.ready and not pod.terminating for pod in world.pods)
    counted = budget.get("status", {}).get("currentHealthy", ready)
    if budget["metadata"]["name"] != world.cluster.name or counted >= ready:
        return
    meta = {key: budget["metadata"][key] for key in ("name", "uid")} | {"namespace": world.cluster.namespace}
    annotations = {names.REFRESHED_ANNOTATION: budget["metadata"]["resourceVersion"]}
    kind = {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget"}
    await kube.apply({**kind, "metadata": {**meta, "annotations": annotations}}, manager=names.REFRESH_MANAGER)


def _explain_refusal(pod: Pod, world: ObservedState, why: str, budgets: list[Manifest]) -> str:
    budget_names = sorted(budget["metadata"]["name"] for budget in budgets)
    named = f" It is selected by these PodDisruptionBudgets: {', '.join(budget_names)}." if budget_names else ""
    if len(budget_names) > 1:  # Kubernetes rejects the eviction in this case, whatever the budgets allow.
        others = " ".join(name for name in budget_names if name != world.cluster.name)
        remedy = (
            "Kubernetes cannot evict a Pod that has more than one budget. Narrow the selector of the extra budget, "
            f"which may protect other Pods too: kubectl edit pdb -n {world.cluster.namespace} {others}."
        )
    elif world.barrier is None and budget_names == [world.cluster.name]:
        remedy = (
            "Without a leader, the operator restarts this Pod once a majority of the voters has had time for an "
            "election, and no other member is starting or crashing."
        )
    else:
        remedy = "The operator retries until enough other members are Ready and participating."
    return f"{pod.name} cannot be evicted: {why.rstrip('. ')}.{named} {remedy}"
