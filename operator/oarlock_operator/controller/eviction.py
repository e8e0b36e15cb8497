"""How a pod is removed: evicted while it is Ready, as its disruption budgets allow; else deleted, if unchanged.

A refused eviction never becomes a deletion: the pod waits, and the reason names the budgets.
"""

from __future__ import annotations

from .. import names
from ..k8s.client import Kube, KubeError, Manifest
from ..label_selectors import selects
from ..planner.actions import Wait
from ..state.observed import ObservedState, Pod


class ActionDeferred(Exception):
    """What was to be done must wait for somebody else, as the reason tells."""

    def __init__(self, wait: Wait):
        super().__init__(wait.message)
        self.wait = wait


async def remove(pod: Pod, world: ObservedState, kube: Kube) -> None:
    """Raises KubeError, and ActionDeferred where a budget forbids it."""
    namespace = world.cluster.namespace
    meta = {"name": pod.name, "namespace": namespace, "uid": pod.uid, "resourceVersion": pod.resource_version}
    manifest = {"apiVersion": "v1", "kind": "Pod", "metadata": meta}
    if not pod.ready:
        await kube.delete(manifest, unchanged=True)
        return
    try:
        await kube.evict(manifest)
    except KubeError as error:
        if error.status not in (429, 500):
            raise
        budgets = await _budgets(pod, namespace, kube)
        if len(budgets) == 1:
            await _refresh(budgets[0], world, kube)
        raise ActionDeferred(Wait("EvictionRefused", _words(pod, world, error.why, budgets))) from error


async def _budgets(pod: Pod, namespace: str, kube: Kube) -> list[Manifest]:
    """The disruption budgets that this pod is under; none where they may not be listed."""
    try:
        found = await kube.list("policy/v1", "PodDisruptionBudget", namespace)
    except KubeError:
        return []
    return [one for one in found if selects(one["spec"].get("selector"), pod.labels)]


async def _refresh(budget: Manifest, world: ObservedState, kube: Kube) -> None:
    """Kubernetes counts the pods of a budget anew when one of them changes. While they are under two budgets it does so
    for one of these only, and the other keeps its old count when it is left alone. A change of the budget helps."""
    ready = sum(pod.ready and not pod.terminating for pod in world.pods)
    counted = budget.get("status", {}).get("currentHealthy", ready)
    if budget["metadata"]["name"] != world.cluster.name or counted >= ready:
        return
    meta = {key: budget["metadata"][key] for key in ("name", "uid")} | {"namespace": world.cluster.namespace}
    annotations = {names.REFRESHED_ANNOTATION: budget["metadata"]["resourceVersion"]}
    kind = {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget"}
    await kube.apply({**kind, "metadata": {**meta, "annotations": annotations}}, manager=names.REFRESH_MANAGER)


def _words(pod: Pod, world: ObservedState, why: str, budgets: list[Manifest]) -> str:
    found = sorted(one["metadata"]["name"] for one in budgets)
    named = f" Its PodDisruptionBudgets: {', '.join(found)}." if found else ""
    if len(found) > 1:  # Kubernetes then never evicts it: the request is refused, whatever the budgets allow
        others = " ".join(name for name in found if name != world.cluster.name)
        remedy = (
            "Kubernetes evicts only pods with a single budget. Delete the other, or change its selector: "
            f"kubectl delete pdb -n {world.cluster.namespace} {others}."
        )
    else:
        remedy = "The operator tries again until enough other pods are Ready."
    return f"{pod.name} cannot be evicted: {why.rstrip('. ')}.{named} {remedy}"
