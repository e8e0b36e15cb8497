"""Chooses the defaults of a new cluster so that the namespace's admission rules accept the cluster's Pods.

The operator uses dry runs, which need no permission to read LimitRanges, quotas or OpenShift's security constraints.

* If a LimitRange supplies a resource request, the operator does not set that request. The operator's own default
  request might be above the LimitRange's default limit or below the LimitRange's minimum.
* By default, Pods specify their user and group IDs. The IDs are omitted if the namespace rejects them, as on OpenShift.
* The preference for different zones is omitted if the namespace rejects Pods only because of its anti-affinity.
"""

import re

from ..api.base import Manifest
from ..diagnosis.tls_migration import choose_stage
from ..k8s.client import Kube, KubeError
from ..resources import recorded_defaults
from ..resources.pod_settings import IDS, without_ids
from ..resources.recorded_defaults import NO_DEFAULTS, REQUESTS, Defaults
from ..resources.statefulset import build_sample_pod, build_template
from ..state.observed import ObservedState
from ..state.pod_status import find_member_container

REJECTED = (400, 403, 422, 500)  # The status is 500 if an admission webhook is down.
NOT_READY = re.compile(
    r'status unknown for quota|serviceaccount "default" not found|unable to find annotation openshift'
)
"""A newly created namespace briefly rejects every Pod with one of these errors. The reconcile is then retried."""


async def choose_defaults(kube: Kube, world: ObservedState) -> str:
    """Chooses a new cluster's default resource requests and placement, and whether its Pods specify user IDs.

    Returns these defaults as JSON, or an empty string for an existing cluster. Raises KubeError.
    """
    if not recorded_defaults.is_new(world) or world.cluster.deleting or world.cluster.paused:
        return ""
    base = Defaults(assigned_ids=await assigns_ids(kube, _build_pod(world, NO_DEFAULTS)))
    return (await _with_zones(kube, world, await _with_requests(kube, world, base))).model_dump_json()


async def assigns_ids(kube: Kube, pod: Manifest) -> bool:
    """Returns True if the namespace rejects the Pod's user or group IDs, so that the Pod must omit them.

    Raises KubeError.
    """

    async def rejects_ids(spec: Manifest) -> bool:
        result = await _dry_run(kube, {**pod, "spec": spec})
        return isinstance(result, str) and any(field in result for field in IDS)

    return await rejects_ids(pod["spec"]) and not await rejects_ids(without_ids(pod["spec"]))


async def _with_requests(kube: Kube, world: ObservedState, base: Defaults) -> Defaults:
    """Adds the default resource requests to `base`, but omits any request that the namespace rejects in a dry run.

    If the namespace rejects the Pod both with and without the requests, the requests are not the cause. They are then
    kept, and the cluster's status reports the real cause later.
    """
    bare = await _dry_run(kube, _build_pod(world, base))
    supplied = {} if isinstance(bare, str) else _read_requests(bare)
    missing = tuple(request for request in REQUESTS if request[0] not in supplied)
    subsets = dict.fromkeys([missing, *((request,) for request in missing)])
    candidates = [base.model_copy(update={"requests": requests}) for requests in subsets]
    for candidate in candidates:
        if not isinstance(await _dry_run(kube, _build_pod(world, candidate)), str):
            return candidate
    return candidates[0] if isinstance(bare, str) else base


async def _with_zones(kube: Kube, world: ObservedState, base: Defaults) -> Defaults:
    async def is_accepted(candidate: Defaults) -> bool:
        return not isinstance(await _dry_run(kube, _build_pod(world, candidate)), str)

    spread = base.model_copy(update={"spread_over_zones": True})
    return spread if await is_accepted(spread) or not await is_accepted(base) else base


def _read_requests(pod: Manifest) -> Manifest:
    """Returns the resource requests of the member's container."""
    return dict(find_member_container(pod).get("resources", {}).get("requests", {}))


def _build_pod(world: ObservedState, candidate: Defaults) -> Manifest:
    """Returns a Pod without sidecars. The defaults are permanent, so an error in a sidecar must not affect them."""
    settings = world.cluster.spec.pod and world.cluster.spec.pod.model_copy(update={"extra_containers": None})
    cluster = world.cluster.with_spec(resources=None, pod=settings)
    return build_sample_pod(
        cluster.name, cluster.namespace, build_template(cluster, world.default_image, choose_stage(world), candidate)
    )


async def _dry_run(kube: Kube, pod: Manifest) -> Manifest | str:
    """Returns the Pod as the API server would store it, or the reason why it is rejected."""
    try:
        return await kube.create(pod, dry_run=True)
    except KubeError as error:
        if error.status in REJECTED and not NOT_READY.search(error.why):
            return error.why
        raise
