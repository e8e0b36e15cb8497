"""Replaces Secrets that were copied from another cluster, and sets the ownership of a cluster's own Secrets.

This module is pure.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from .. import names
from ..api.base import Manifest
from ..diagnosis import copies
from ..diagnosis.diagnose import Diagnosis
from ..resources.common import deletes_volumes, is_owned
from ..state.observed import ObservedState
from .certificates import MakeCa, WriteCertificate, plan_step


@dataclass(frozen=True, slots=True)
class ReplaceToken:
    """Write a new random token to the admin Secret and its copy. Unlike in a rotation, the old token is not kept."""


@dataclass(frozen=True, slots=True)
class ReplaceSecret:
    """Replace a Secret to change its metadata.

    Server-side apply is not used, because it cannot remove a field that another field manager owns.
    """

    manifest: Manifest = field(repr=False)


def replace_inherited_secrets(
    world: ObservedState, diagnosis: Diagnosis
) -> list[ReplaceToken | MakeCa | WriteCertificate]:
    """Returns the next steps to replace credentials that were copied from another cluster.

    A cluster that has a leader is not treated as a copy. If such a cluster has Secrets from another cluster, a user
    must have put them there on purpose, and they are kept.
    """
    if diagnosis.leader is not None:
        return []
    is_copy = bool(diagnosis.copied_from)
    steps: list[ReplaceToken | MakeCa | WriteCertificate] = []
    if copies.inherits_token(world, is_copy=is_copy):
        steps.append(ReplaceToken())
    if copies.inherits_ca(world, is_copy=is_copy):
        live = copies.find_operator_secret(world, names.ca_secret(world.cluster.name))
        steps.append(MakeCa(live, world.cluster.annotations.get(names.ROTATE_CA_ANNOTATION, "")))
    elif copies.inherits_certificate(world, is_copy=is_copy):
        key = f"Secret/{names.certificate_secret(world.cluster.name)}"
        step = plan_step(replace(world, children={k: manifest for k, manifest in world.children.items() if k != key}))
        # The step is planned as if there were no certificate yet, so the original cluster's CA does not stay trusted.
        if step is not None:
            steps.append(replace(step, live=world.certificate) if isinstance(step, WriteCertificate) else step)
    return steps


def update_secret_metadata(
    world: ObservedState, diagnosis: Diagnosis, name: str, *, like_volumes: bool
) -> Iterator[ReplaceSecret]:
    """Yields a step that updates the metadata of the Secret `name`, if the metadata is out of date.

    Once the leader has confirmed the configuration, the Secret is annotated with the cluster's `NAMESPACE/NAME`. If
    `like_volumes` is True, the Secret must live as long as the volumes. In that case, the Secret has an owner reference
    to the RaftCluster only if the volumes are deleted with the RaftCluster. The step adds or removes that reference as
    needed.
    """
    live, cluster = copies.find_operator_secret(world, name), world.cluster
    if live is None:
        return
    meta = dict(live["metadata"])
    if diagnosis.confirmed:
        meta["annotations"] = meta.get("annotations", {}) | {names.ORIGIN_ANNOTATION: cluster.scope}
    if like_volumes:
        meta["annotations"] = names.UNPRUNED | meta.get("annotations", {})
    if like_volumes and is_owned(live, cluster) != deletes_volumes(cluster):
        others = [owner for owner in meta.get("ownerReferences", []) if owner["uid"] != cluster.uid]
        meta["ownerReferences"] = others if is_owned(live, cluster) else [names.owner(cluster.name, cluster.uid)]
    if meta != live["metadata"]:
        yield ReplaceSecret({**live, "metadata": meta})
