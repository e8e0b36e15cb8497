"""Detects objects and data that a backup tool copied from another cluster, or restored in place. This module is pure.

A cluster's *scope* is `NAMESPACE/NAME`. Data, Pod templates and credentials record the scope they were created for.

* A copy has the node IDs and the peer URLs of the original cluster, but the operator always treats it as a different
  cluster.
* A copy never uses the cluster token or the CA of the original cluster.
"""

from oarlock.cluster.quorum_size import quorum
from oarlock.cluster.scope import scope_of
from oarlock.tls import certificate_infos, matches_host
from oarlock.wire.admin_models import ConfigurationModel

from .. import names
from ..api.base import Manifest
from ..resources.common import is_orphaned, is_owned
from ..state.observed import ObservedState, Pod, read_key_pair, voters_of
from ..state.pod_status import find_member_container


def scope_of_pod(pod: Manifest, name: str) -> str:
    """Returns the cluster's `NAMESPACE/NAME` from the peer URL of a Pod or Pod template, or an empty string.

    `name` is the Pod's name.
    """
    arguments = find_member_container(pod).get("args") or ()
    url = next((argument.partition("=")[2] for argument in arguments if argument.startswith("--peer-url=")), "")
    return scope_of(url.replace("$(POD_NAME)", name))


def is_foreign(world: ObservedState, scope: str | None) -> bool:
    """Returns True if `scope`, a `NAMESPACE/NAME`, is set and names a different cluster."""
    return bool(scope) and scope != world.cluster.scope


def has_foreign_template(world: ObservedState) -> bool:
    live = world.statefulset
    first = names.pod(world.cluster.name, 0)
    return live is not None and is_foreign(world, scope_of_pod(live["spec"]["template"], first))


def list_foreign_pods(world: ObservedState) -> list[Pod]:
    return [pod for pod in world.pods if is_foreign(world, pod.scope)]


def find_original(world: ObservedState, cluster_id: str) -> str:
    """Returns the original cluster's `NAMESPACE/NAME` if this cluster is a copy, or else an empty string.

    A cluster is a copy if its data or its Pods were copied.

    A copy gets a new cluster ID when a user detaches it from the original. A member that still has the old ID is about
    to be reset, and must not make the cluster count as a copy. The function therefore ignores members whose cluster ID
    differs from `cluster_id`.
    """
    statuses = [observation.status for observation in world.observations if observation.status is not None]
    scopes = [status.copied_from or "" for status in statuses if cluster_id in ("", status.cluster_id)]
    return next((scope for scope in (*scopes, *(pod.scope for pod in world.pods)) if is_foreign(world, scope)), "")


def find_restored_voters(
    world: ObservedState, configuration: ConfigurationModel | None, lost: frozenset[str]
) -> frozenset[str]:
    """Returns the voters that run on restored volumes, but only if the cluster needs a quorum recovery as a result.

    The result is empty if the operator can replace these voters one at a time instead. A replacement starts by removing
    one voter. A replacement is therefore possible only if the voters that are not lost form a quorum of the
    configuration without the removed voter.
    """
    voters = voters_of(configuration) if configuration is not None else frozenset()
    if len(voters - lost) >= quorum(len(voters) - 1):
        return frozenset()
    return frozenset(
        observation.status.node_id
        for observation in world.observations
        if observation.status is not None
        and observation.status.node_id in voters
        and (volume := world.volume(observation.pod.ordinal)) is not None
        and observation.status.volume_uid not in (None, volume.uid)
    )


def origin_of(secret: Manifest) -> str:
    """Returns the `NAMESPACE/NAME` of the cluster that a Secret was created for.

    The result is empty for a Secret from an older operator, which did not record the cluster.
    """
    return str(secret["metadata"].get("annotations", {}).get(names.ORIGIN_ANNOTATION, ""))


def find_operator_secret(world: ObservedState, name: str) -> Manifest | None:
    """Returns the Secret, or None if it does not exist or was not created by an operator."""
    live = world.children.get(f"Secret/{name}")
    return live if live is not None and (is_owned(live, world.cluster) or is_orphaned(live, world.cluster)) else None


def inherits_token(world: ObservedState, *, is_copy: bool) -> bool:
    """Returns True if the cluster token must be replaced because another cluster might accept it.

    A Secret from an older operator does not record which cluster it was created for. If a backup tool has restored such
    a Secret and the cluster has no Pods, the token is replaced as a precaution. This is safe because no member uses the
    token yet.
    """
    name = world.cluster.name
    admin = find_operator_secret(world, names.admin_secret(name))
    if admin is None and f"Secret/{names.admin_secret(name)}" in world.children:
        return False
    secrets = [secret for secret in (admin, find_operator_secret(world, names.admin_copy(name))) if secret is not None]
    if any(is_foreign(world, origin_of(secret)) for secret in secrets):
        return True
    if not secrets or origin_of(secrets[0]):
        return False
    return is_copy or not (world.pods or is_owned(secrets[0], world.cluster))


def inherits_ca(world: ObservedState, *, is_copy: bool) -> bool:
    live = find_operator_secret(world, names.ca_secret(world.cluster.name))
    if live is None:
        return False
    return is_foreign(world, origin_of(live)) if origin_of(live) else is_copy or _certifies_others(world)


def inherits_certificate(world: ObservedState, *, is_copy: bool) -> bool:
    live = find_operator_secret(world, names.certificate_secret(world.cluster.name))
    if live is None:
        return False
    return is_foreign(world, origin_of(live)) if origin_of(live) else is_copy or _certifies_others(world)


def _certifies_others(world: ObservedState) -> bool:
    """Returns True if the stored certificate is not valid for this cluster's members.

    The operator never writes such a certificate, so the certificate's Secret must have come from another cluster.
    """
    pair, cluster = read_key_pair(world.certificate), world.cluster
    host = f"{names.pod(cluster.name, 0)}.{names.peers_service(cluster.name)}.{cluster.namespace}.svc"
    return pair is not None and not matches_host(certificate_infos(pair.certificate)[0].names, host)
