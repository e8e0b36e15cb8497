"""Adapts the defaults of a Job or an archiver to the admission rules of its namespace, using dry runs of its Pod.

OpenShift rejects fixed user IDs and assigns its own. A LimitRange may reject the Job's default resources. If the Job
sets no resources, the LimitRange supplies its own defaults. The user's own settings are never changed.
"""

import copy
from collections.abc import Iterator

from ...api.base import Manifest
from ...k8s.client import Kube, KubeError
from .pod import IDS, RESOURCES, SECURITY

REJECTED = (400, 403, 422)


async def find_admitted_variant(kube: Kube, job: Manifest) -> Manifest:
    """Tries variants of the Job, and returns the first variant whose Pod passes a dry run. Raises KubeError.

    The variants omit the default user IDs or the default resources. If every variant is rejected, the Job is returned
    unchanged. The Job controller then reports why it cannot create the Pod.
    """
    variants = list(build_variants(job))
    for variant in variants if len(variants) > 1 else ():
        try:
            await kube.create(_build_pod(variant), dry_run=True)
        except KubeError as error:
            if error.status in REJECTED:
                continue
            if error.status == 0:
                raise
            break  # For example, an admission webhook is down.
        return variant
    return job


def build_variants(job: Manifest) -> Iterator[Manifest]:
    pod = job["spec"]["template"]["spec"]
    contexts, resources = [pod["securityContext"]], [pod["containers"][0]["resources"]]
    if contexts[0] == SECURITY | IDS:
        contexts.append(SECURITY)
    if resources[0] == RESOURCES:
        resources.append({})
    for resource_variant in resources:
        for context in contexts:
            variant = copy.deepcopy(job)
            variant["spec"]["template"]["spec"]["securityContext"] = context
            variant["spec"]["template"]["spec"]["containers"][0]["resources"] = resource_variant
            yield variant


def _build_pod(job: Manifest) -> Manifest:
    meta, template = job["metadata"], job["spec"]["template"]
    named = {"generateName": f"{meta['name']}-"[:58], "namespace": meta["namespace"]}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"] | named, "spec": template["spec"]}
