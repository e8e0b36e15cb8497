"""Replaces Secrets that were copied from another cluster, sets the ownership of Secrets, and reports deleted ones.

This module is pure.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from .. import names
from ..api import common_metadata
from ..api.base import Manifest
from ..diagnosis import copies
from ..diagnosis.diagnose import Diagnosis
from ..resources.client_secrets import list_token_names
from ..resources.common import deletes_volumes, is_owned
from ..state.observed import ObservedState
from .certificates import MakeCa, WriteCertificate, is_ca_lost, is_deleted, plan_step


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
    if diagnosis.has_quorum:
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
        others = {k: manifest for k, manifest in world.children.items() if k != key}
        cluster = replace(world.cluster, status=world.cluster.status.model_copy(update={"tls": None}))
        step = plan_step(replace(world, cluster=cluster, children=others))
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
    meta = common_metadata.update(live["metadata"], cluster.spec.common_metadata)
    if diagnosis.confirmed:
        meta["annotations"] = meta.get("annotations", {}) | {names.ORIGIN_ANNOTATION: cluster.scope}
    if like_volumes:
        meta["annotations"] = names.UNPRUNED | meta.get("annotations", {})
    if like_volumes and is_owned(live, cluster) != deletes_volumes(cluster):
        others = [owner for owner in meta.get("ownerReferences", []) if owner["uid"] != cluster.uid]
        meta["ownerReferences"] = others if is_owned(live, cluster) else [names.owner(cluster.name, cluster.uid)]
    if meta != live["metadata"]:
        yield ReplaceSecret({**live, "metadata": meta})


def describe_lost_secrets(world: ObservedState) -> Iterator[str]:
    """Yields a warning for each Secret that was in use and is missing. The admin Secret's copy is never in use."""
    cluster, access = world.cluster, world.access
    if cluster.deleting:
        return
    admin, user_ca = names.admin_secret(cluster.name), names.user_ca_secret(cluster.name)
    if f"Secret/{admin}" not in world.children and any(pod.started for pod in world.pods):
        remedy = "It is restored from its copy." if world.token else "The condition Progressing has the remedy."
        yield f"Secret {admin} is missing. {remedy}"
    if is_deleted(world):
        yield (
            f"Secret {names.certificate_secret(cluster.name)} is missing. It is recreated if its CA can still sign. "
            "Otherwise, the condition Degraded has the remedy."
        )
    if is_ca_lost(world):
        yield (
            f"Secret {names.ca_secret(cluster.name)} is missing or damaged, so the cluster gets a new CA, which "
            "clients must load. See the condition Degraded."
        )
    volumes = world.statefulset["spec"]["template"]["spec"].get("volumes", ()) if world.statefulset else ()
    is_mounted = any(volume.get("secret", {}).get("secretName") == user_ca for volume in volumes)
    if cluster.spec.has_user_certificates and is_mounted and f"Secret/{user_ca}" not in world.children:
        yield (
            f"Secret {user_ca} is missing. The RaftUsers' certificates stay valid if a running member still has their "
            "CA. Otherwise, they are replaced, and clients must reload their Secrets."
        )
    if access is None or cluster.spec.auth is None:
        return
    missing = {
        user.key: list_token_names(user) for user in access.users or () if access.secrets.get(user.key, {}) is None
    }
    if access.admin is None and cluster.spec.auth.enabled:
        missing[cluster.namespace, names.client_admin(cluster.name)] = list_token_names(None)
    for key, token_names in missing.items():
        if not access.tokens.keys().isdisjoint(token_names):
            yield f"Secret {'/'.join(key)} is missing, so its credentials are replaced. Its clients must reload it."
