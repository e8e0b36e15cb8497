"""Checks whether Kubernetes would reject the Pods of a new template, before any member is restarted for it.

* The API server validates a StatefulSet's template, but many checks apply only to Pods: Pod Security, quotas, admission
  webhooks, and the existence of a PriorityClass or ServiceAccount. The operator therefore submits both the StatefulSet
  and a Pod as dry runs. A dry run performs every check but creates nothing.
* If a dry run gets no response, the template counts as rejected until the next check. The cause may be an admission
  webhook that is down, which would block the real Pods too.
* A dry run can also fail because a webhook does not support dry runs, or because the operator lacks a permission. Such
  an error says nothing about the template. The rolling update then starts, and any problem shows up in the first
  updated Pod.
"""

import re
from decimal import Decimal

from ..api.base import Manifest
from ..k8s.client import Kube, KubeError
from ..planner import pod_templates
from ..planner.children import pin_uid
from ..quantities import evaluate_quantity
from ..resources.statefulset import Template, build_sample_pod, build_statefulset
from ..state.observed import ObservedState


async def find_template_rejection(kube: Kube, world: ObservedState) -> str:
    """Returns why Pods with the new template would be unable to run, or an empty string.

    The cause is an error from the API server, a problem with the client CA, or a conflict of timing settings. The
    result is empty if the Pods are accepted, or if no update is about to start.
    """
    live, desired = world.statefulset, pod_templates.choose_desired(world)
    if (
        live is None
        or world.cluster.deleting
        or pod_templates.is_recorded(world)
        or not pod_templates.list_outdated(world)
    ):
        return ""
    if pod_templates.has_failed(world) or pod_templates.is_suspended(world):
        return ""  # A rollback to the last good template can only help.
    if why := pod_templates.find_obstacle(world):
        return why
    try:
        await kube.apply(
            pin_uid(build_statefulset(world.cluster, world.live_replicas or 0, desired, live), live), dry_run=True
        )
        await kube.create(_build_pod(live, desired), dry_run=True)
    except KubeError as error:
        return "" if _is_dry_run_unavailable(error.why) or _fits_quota(error.why, world, desired) else error.why
    return ""


def _build_pod(live: Manifest, desired: Template) -> Manifest:
    """Returns a Pod as the StatefulSet would create it, but with a name that is not in use."""
    meta = live["metadata"]
    pod = build_sample_pod(meta["name"], meta["namespace"], desired)
    owner = {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": meta["name"], "uid": meta["uid"]}
    pod["metadata"]["ownerReferences"] = [{**owner, "controller": True}]
    return pod


def _is_dry_run_unavailable(why: str) -> bool:
    """Returns True if the error means that a dry run is unsupported or forbidden, not that the template is bad."""
    return "does not support dry run" in why or re.search(r"User .* cannot (create|patch) resource", why) is not None


def _fits_quota(why: str, world: ObservedState, desired: Template) -> bool:
    """Returns True if `why` is a quota error, but the new Pods will fit the quota once they replace the old Pods."""
    match = re.search(r"exceeded quota: .*, requested: (\S+), used: (\S+), limited: (\S+)", why)
    if match is None or world.statefulset is None:
        return False
    requested, used, limits = (dict(entry.split("=") for entry in part.split(",")) for part in match.groups())
    old, new = world.statefulset["spec"]["template"], desired.body
    grown = {
        name: len(world.pods) * _compute_growth(old, new, name, evaluate_quantity(requested[name])) for name in limits
    }
    return all(
        evaluate_quantity(used[name]) + grown[name] <= evaluate_quantity(limit) for name, limit in limits.items()
    )


def _compute_growth(old: Manifest, new: Manifest, name: str, requested: Decimal) -> Decimal:
    """Returns how much more a new Pod counts toward the quota entry `name`, such as `requests.cpu`, than an old Pod.

    `requested` is the total of a new Pod. It reveals the default that a LimitRange gives to an added container.
    """
    before, after = _list_quota_usage(old, name), _list_quota_usage(new, name)
    growth = Decimal(sum(after) - sum(before))
    defaulted = after.count(Decimal(0))
    if (added := defaulted - before.count(Decimal(0))) > 0 and name.endswith(("cpu", "memory", "ephemeral-storage")):
        growth += (requested - sum(after)) * added / defaulted
    return growth


def _list_quota_usage(template: Manifest, name: str) -> list[Decimal]:
    """Returns the request or limit that each container declares for the quota entry `name`, or 0 if it has none."""
    kind, _, resource = name.rpartition(".")
    amounts = []
    for container in template["spec"]["containers"]:
        resources = container.get("resources") or {}
        limit = (resources.get("limits") or {}).get(resource, 0)
        amount = limit if kind == "limits" else (resources.get("requests") or {}).get(resource, limit)
        amounts.append(evaluate_quantity(str(amount or 0)))
    return amounts
