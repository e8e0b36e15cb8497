"""Would Kubernetes refuse the pods that a new template makes? Asked before anybody is restarted for it.

* The API server checks a StatefulSet's template, but what else may refuse a pod (Pod Security, a quota, a PriorityClass
  or a ServiceAccount that is missing, an admission webhook) looks at pods alone. So both are sent to it as a dry run:
  everything is checked, nothing is made.
* No answer is a no, until it is asked again: an admission webhook that is down refuses pods, too.
* A webhook that knows no dry run, or a right that the operator lacks, refuses the question, not the template. Then the
  update begins, and what goes wrong is seen at its first pod.
"""

from __future__ import annotations

import re
from decimal import Decimal

from ..k8s.client import Kube, KubeError
from ..planner import pod_templates
from ..planner.children import this
from ..quantities import quantity
from ..resources.statefulset import Template, sample_pod, statefulset
from ..state.observed import Manifest, ObservedState


async def template_rejection(kube: Kube, world: ObservedState) -> str:
    """Why it would refuse them, in its words; empty where it would not, and where no update is about to begin."""
    live, want = world.statefulset, pod_templates.wanted(world)
    if live is None or world.cluster.deleting or pod_templates.is_recorded(world) or not pod_templates.outdated(world):
        return ""
    if pod_templates.failed(world):
        return ""  # to go back to the last good template can only help
    try:
        await kube.apply(this(statefulset(world.cluster, world.live_replicas or 0, want, live), live), dry_run=True)
        await kube.create(_pod(live, want), dry_run=True)
    except KubeError as error:
        return "" if _unable(error.why) or _fits(error.why, world, want) else error.why
    return ""


def _pod(live: Manifest, want: Template) -> Manifest:
    """As the StatefulSet would make it, but for its name, which another pod has."""
    meta = live["metadata"]
    pod = sample_pod(meta["name"], meta["namespace"], want)
    owner = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": meta["name"], "uid": meta["uid"]}
    pod["metadata"]["ownerReferences"] = [{**owner, "controller": True}]
    return pod


def _unable(why: str) -> bool:
    """Is it the question that was refused, and not the template?"""
    return "does not support dry run" in why or re.search(r"User .* cannot (create|patch) resource", why) is not None


def _fits(why: str, world: ObservedState, want: Template) -> bool:
    """A quota that has no room for one pod more may have room for new pods in the place of the old."""
    told = re.search(r"exceeded quota: .*, requested: .*, used: (\S+), limited: (\S+)", why)
    if told is None or world.statefulset is None:
        return False
    used, limits = (dict(one.split("=") for one in part.split(",")) for part in told.groups())
    old, new = world.statefulset["spec"]["template"], want.body
    grown = {name: len(world.pods) * (_asked(new, name) - _asked(old, name)) for name in limits}
    return all(quantity(used[name]) + grown[name] <= quantity(limit) for name, limit in limits.items())


def _asked(template: Manifest, name: str) -> Decimal:
    """What a pod counts in a quota of this name, apart from what is the same for every template."""
    (container,) = template["spec"]["containers"]
    kind, _, resource = name.rpartition(".")
    resources = container.get("resources") or {}
    limit = (resources.get("limits") or {}).get(resource, 0)
    asked = limit if kind == "limits" else (resources.get("requests") or {}).get(resource, limit)
    return quantity(asked)
