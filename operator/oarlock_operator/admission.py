"""Chooses the defaults of a new cluster so that the admission rules of its namespace accept its pods.

The API server is asked with dry runs, which need no permission to read LimitRanges or quotas. A request that a
LimitRange supplies is left to the LimitRange, because ours could be above its default limit or below its minimum.
"""

from __future__ import annotations

from .encryption import stage
from .kube import Kube, KubeError
from .resources import defaults
from .resources.defaults import NONE, REQUESTS, Defaults
from .resources.statefulset import sample_pod, template
from .world import Manifest, World

REJECTED = (400, 403, 422, 500)  # An admission webhook that is down causes 500.
NOT_READY = ("status unknown for quota", 'serviceaccount "default" not found')
"""A namespace rejects every pod with these errors for a moment after it was created, so the reconcile is retried."""


async def new_defaults(kube: Kube, world: World) -> str:
    """Returns the defaults as JSON, or an empty string for an existing cluster. Raises KubeError."""
    if not defaults.is_new(world) or world.cluster.deleting or world.cluster.paused:
        return ""
    return (await _requests(kube, world)).model_dump_json()


async def _requests(kube: Kube, world: World) -> Defaults:
    """If no candidate is accepted, the cause is something else, which the status of the cluster then reports."""
    bare = await _admitted(kube, world, NONE)
    supplied = bare["spec"]["containers"][0].get("resources", {}).get("requests", {}) if bare is not None else {}
    missing = tuple(request for request in REQUESTS if request[0] not in supplied)
    for requests in dict.fromkeys([missing, *((request,) for request in missing)]):
        if await _admitted(kube, world, Defaults(requests=requests)) is not None:
            return Defaults(requests=requests)
    return NONE if bare is not None else Defaults(requests=missing)


async def _admitted(kube: Kube, world: World, candidate: Defaults) -> Manifest | None:
    """Returns the pod as the API server would store it, or None if it is rejected."""
    cluster = world.cluster.with_spec(resources=None)
    pod = sample_pod(cluster.name, cluster.namespace, template(cluster, world.default_image, stage(world), candidate))
    try:
        return await kube.create(pod, dry_run=True)
    except KubeError as error:
        if error.status in REJECTED and not any(text in error.why for text in NOT_READY):
            return None
        raise
