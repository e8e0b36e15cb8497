"""Ensure: which child objects differ from what they shall be. Pure; `controller/act.py` applies them.

An object is applied only when it differs, so that a quiet cluster causes no writes: everything we want must be in the
live object (the API server adds defaults, which we leave alone), and the hash of what we last applied must be there
too (which tells that we now want less). A child of this name that this RaftCluster does not own is never touched; one
that nobody owns, and that an operator made for a RaftCluster of this name, was left by `--cascade=orphan`: taken over.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import TypeAlias

from oarlock.wire.admin_models import State

from .. import names
from ..diagnosis import copies
from ..diagnosis.diagnose import ClusterHealth, Diagnosis, blocked_claims, everybody
from ..diagnosis.hibernation import places, replicas_before, resumes
from ..diagnosis.storage_class import differs
from ..resources import admin_secret, network_policy, pdb, pvc, recorded_defaults, services, statefulset
from ..resources.certificates import published
from ..resources.common import covers, orphaned, owned
from ..state.observed import Manifest, ObservedState, Pod, Volume
from . import pod_templates, secret_lifecycle
from .certificates import MakeCa, WriteCertificate, next_step
from .restored_field_ownership import TakeFields, take_over
from .rules.scale_up import joining
from .secret_lifecycle import ReplaceSecret, ReplaceToken


@dataclass(frozen=True, slots=True)
class Apply:
    """`optional`: a refusal is reported, and stops nothing else (a class that cannot grow must not stop a repair)."""

    manifest: Manifest
    optional: bool = False


@dataclass(frozen=True, slots=True)
class MakeSecret:
    """Create the token; the caller draws it at random. Never applied: two operators must not overwrite each other's."""


@dataclass(frozen=True, slots=True)
class DeleteChild:
    """`orphan`: what it owns stays (a StatefulSet's pods run on, and the next one takes them over)."""

    manifest: Manifest
    orphan: bool = False


ChildStep: TypeAlias = (
    Apply | MakeSecret | DeleteChild | MakeCa | WriteCertificate | ReplaceToken | ReplaceSecret | TakeFields
)


def is_optional(step: ChildStep) -> bool:
    """A failure of an optional step is reported, and stops nothing else."""
    return isinstance(step, ReplaceSecret) or (isinstance(step, Apply) and step.optional)


def taken(world: ObservedState) -> list[str]:
    """Children of our names that something else made: "Kind/name"."""
    copy = f"Secret/{names.admin_copy(world.cluster.name)}"  # without it everything else goes on
    return [
        key
        for key, live in sorted(world.children.items())
        if key != copy
        and not owned(live, world.cluster)
        and not orphaned(live, world.cluster)
        and not _put_back(world, key, live)
    ]


def _put_back(world: ObservedState, key: str, live: Manifest) -> bool:
    """Is this the admin Secret, made again by a person for pods that run?"""
    admin = key == f"Secret/{names.admin_secret(world.cluster.name)}"
    running = any(pod.started for pod in world.pods)
    return (
        admin
        and running
        and not live["metadata"].get("ownerReferences")
        and admin_secret.TOKEN in admin_secret.tokens_in(live)
    )


def ensure(world: ObservedState, diagnosis: Diagnosis) -> list[ChildStep]:
    """What differs, in the order it is to be made. Nothing while deleting or paused.

    Nothing for a new cluster, one of whose names is taken; one that is there keeps its other children as they shall be,
    the disruption budget before all.
    """
    latch = world.cluster.status.bootstrap
    new = not diagnosis.initialised and not (latch is not None and latch.cluster_id)
    if world.cluster.deleting or world.cluster.paused or (new and taken(world)):
        return []
    return list(_steps(world, diagnosis))


def _steps(world: ObservedState, diagnosis: Diagnosis) -> Iterator[ChildStep]:
    cluster = world.cluster
    if replacements := secret_lifecycle.uninherited(world, diagnosis):
        yield from replacements  # No pod is created before the credentials are the cluster's own.
        yield from _restarted(world, world.pods)
        return
    yield from list(_secrets(world)) or secret_lifecycle.amended(
        world, diagnosis, names.admin_secret(cluster.name), like_volumes=False
    )
    yield from _certificates(world, diagnosis)
    resuming = resumes(world) and diagnosis.verdict is not ClusterHealth.HEALTHY
    noted = 0  # replicas, as they were
    if resuming or diagnosis.verdict is ClusterHealth.HIBERNATED:
        noted = diagnosis.replicas if diagnosis.confirmed else replicas_before(world)
    stages = {pod.tls_stage for pod in world.pods}
    wanted = [
        services.peers_service(cluster),
        services.client_service(cluster, stages),
        *services.pod_services(cluster, places(world), stages),
        network_policy.policy(cluster, world.operator_namespace),
        statefulset.statefulset(
            cluster,
            diagnosis.replicas,
            pod_templates.to_write(world),
            world.statefulset,
            noted,
            recorded_defaults.of(world),
        ),
    ]
    others = taken(world)
    for manifest in wanted:
        key = f"{manifest['kind']}/{manifest['metadata']['name']}"
        live = world.children.get(key)
        if key in others:
            continue
        if live is None or ("deletionTimestamp" not in live["metadata"] and not covers(live, manifest)):
            yield from _applied(manifest, live)
    yield from _restarted(world, copies.foreign_pods(world))
    yield from _unwanted_services(world)
    yield from _budget(world, diagnosis)
    for volume in world.volumes:
        yield from _claim(world, diagnosis, volume)
    yield from _renewed(world, diagnosis)


def _restarted(world: ObservedState, pods: Iterable[Pod]) -> Iterator[ChildStep]:
    """Deletes pods of a copy. An init container may be restoring the volume, and is not interrupted."""
    for pod in pods:
        if not (pod.terminating or pod.initializing):
            meta = {"name": pod.name, "namespace": world.cluster.namespace, "uid": pod.uid}
            yield DeleteChild({"apiVersion": "v1", "kind": "Pod", "metadata": meta})


def _unwanted_services(world: ObservedState) -> Iterator[ChildStep]:
    """Of pods that are gone for good, or of all when nobody asks for them any more."""
    wanted = {one["metadata"]["name"] for one in services.pod_services(world.cluster, places(world))}
    for key, live in world.children.items():
        kind, _, name = key.partition("/")
        of_pod = kind == "Service" and names.ordinal_of_pod(world.cluster.name, name) is not None
        if of_pod and name not in wanted and "deletionTimestamp" not in live["metadata"]:
            yield DeleteChild(live)


def _claim(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> Iterator[ChildStep]:
    """A member is noted on its claim before it may hold data: where the note is missing, there never was any."""
    coming = _coming(world, diagnosis, volume)
    member = coming or _member_on(world, diagnosis, volume)
    new = bool(coming) and _untouched(world, volume)
    if (manifest := pvc.marked(world.cluster, volume, member, new=new)) is not None:
        yield Apply(manifest, optional=not coming)
    if differs(world, volume) and _has_room(world, diagnosis, volume):
        return  # it is replaced by one that has the size, and its own class may not let it grow
    if _needed(world, diagnosis, volume) and (manifest := pvc.grown(world.cluster, volume, member, new=new)):
        yield Apply(manifest, optional=True)


def _needed(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> bool:
    """Returns True if the volume must have the requested size. A retained volume grows when it is used again.

    The volume of a leaving member grows only if it is short of space, since a full disk could block the scale-in.
    """
    seen = world.at(volume.ordinal)
    short = seen is not None and seen.status is not None and seen.status.storage.low_on_space
    return volume.ordinal < diagnosis.target or short


def _untouched(world: ObservedState, volume: Volume) -> bool:
    """Was there never anything on it? Its member is Idle."""
    seen = world.at(volume.ordinal)
    storage = seen.status.storage if seen is not None and seen.status is not None else None
    return storage is not None and storage.quarantines_known and not (storage.quarantines or volume.member)


def _has_room(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> bool:
    seen = world.at(volume.ordinal)
    if seen is None or seen.status is None or seen.status.node_id not in diagnosis.participating:
        return False
    return not seen.status.storage.low_on_space


def _coming(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> str:
    """Who is about to be bootstrapped or added on this volume; empty when nobody is."""
    seen, latch = world.at(volume.ordinal), world.cluster.status.bootstrap
    if seen is None or seen.status is None or seen.status.state is not State.IDLE:
        return ""
    first = latch is not None and not latch.cluster_id and latch.node_id == seen.status.node_id
    added = diagnosis.confirmed and seen in joining(world, diagnosis)[1]
    return seen.status.node_id if first or added else ""


def _secrets(world: ObservedState) -> Iterator[ChildStep]:
    """Never a new token while pods run that know another one: it is restored from the copy, or a person is asked."""
    cluster = world.cluster
    live = world.children.get(f"Secret/{names.admin_secret(cluster.name)}")
    there = world.children.get(f"Secret/{names.admin_copy(cluster.name)}")
    kept = admin_secret.tokens_in(there) if admin_secret.is_copy(there) else {}
    if live is None:
        if kept:
            yield Apply(admin_secret.secret(cluster, kept, admin_secret.request_of(there)))
        elif not any(pod.started for pod in world.pods):
            yield MakeSecret()
        return
    tokens = admin_secret.tokens_in(live)
    if f"Secret/{names.admin_secret(cluster.name)}" in taken(world):
        return
    if kept and tokens.get(admin_secret.TOKEN) != world.token == kept.get(admin_secret.TOKEN):
        yield Apply(
            this(admin_secret.secret(cluster, kept, admin_secret.request_of(there)), live)
        )  # it is what the members know
        return
    if admin_secret.TOKEN not in tokens:
        return
    if not owned(live, cluster):
        yield Apply(this(admin_secret.secret(cluster, tokens, admin_secret.request_of(live)), live))
    proven = all(
        seen.status is not None for seen in world.seen if seen.pod.started
    )  # else the copy may be the right one
    if proven and (there is None or admin_secret.is_copy(there)) and not admin_secret.copied(world, live):
        yield Apply(this(admin_secret.copy_of(cluster, live), there), optional=True)


def _certificates(world: ObservedState, diagnosis: Diagnosis) -> Iterator[ChildStep]:
    others = taken(world)
    if any(f"Secret/{name(world.cluster.name)}" in others for name in (names.certificate_secret, names.ca_secret)):
        return
    if (step := next_step(world)) is not None:
        yield step
    else:
        for name in (names.certificate_secret, names.ca_secret):
            yield from secret_lifecycle.amended(world, diagnosis, name(world.cluster.name), like_volumes=True)
    if world.certified and f"ConfigMap/{names.ca_config_map(world.cluster.name)}" not in others:
        manifest = published(world.cluster, world.authorities)
        live = world.children.get(f"ConfigMap/{manifest['metadata']['name']}")
        if live is None or not covers(live, manifest):
            yield Apply(this(manifest, live), optional=True)


def _renewed(world: ObservedState, diagnosis: Diagnosis) -> Iterator[ChildStep]:
    """Its claim template cannot be changed: make the StatefulSet anew around its pods, once all else is done.

    The pods keep their revision, since that is a hash of the template: this restarts nobody. It waits until every claim
    has grown and nothing is under way, and for a cluster in which everybody participates.
    """
    live, cluster = world.statefulset, world.cluster
    if cluster.ending or taken(world):  # without its StatefulSet, nobody would look after an ending cluster any more
        return
    if live is None or "deletionTimestamp" in live["metadata"] or diagnosis.verdict is not ClusterHealth.HEALTHY:
        return
    operation = cluster.status.operation
    under_way = operation is not None and operation.type != "ChangeStorageClass"  # to which another may follow
    busy = under_way or not diagnosis.confirmed or diagnosis.losses
    pods = [pod for pod in world.pods if not pod.terminating]
    if busy or len(world.pods) != len(pods) or len(pods) != diagnosis.replicas or len(pods) != world.live_replicas:
        return
    if pod_templates.live_hash(world) != pod_templates.rendered(world).hash:
        return
    needed = [one for one in world.volumes if _needed(world, diagnosis, one)]
    growing = any(pvc.grows(cluster, one) and not differs(world, one) for one in needed)
    if statefulset.claims_outlived(cluster, live) and not growing:
        yield DeleteChild(live, orphan=True)


def _budget(world: ObservedState, diagnosis: Diagnosis) -> Iterator[ChildStep]:
    live = world.children.get(f"PodDisruptionBudget/{world.cluster.name}")
    if live is not None and f"PodDisruptionBudget/{world.cluster.name}" in taken(world):
        return
    if diagnosis.verdict is ClusterHealth.HIBERNATED:
        if live is not None:  # it would look as if pods were missing
            yield DeleteChild(live)
        return
    if diagnosis.configuration is None or (diagnosis.leader is None and live is not None):
        return  # without a leader nobody knows better than what stands there
    available = pdb.min_available(diagnosis.configuration, len(joining(world, diagnosis)[1]))
    if available and blocked_claims(world, diagnosis):
        available = max(available, len(world.pods))  # a pod that leaves now might not come back: allow none
    if available == 0:
        if live is not None:
            yield DeleteChild(live)
        return
    manifest = pdb.budget(world.cluster, available)
    if live is None or not covers(live, manifest):
        yield from _applied(manifest, live)


def _applied(manifest: Manifest, live: Manifest | None) -> Iterator[ChildStep]:
    if live is not None and (fields := take_over(live)) is not None:
        yield fields
    yield Apply(this(manifest, live))


def _member_on(world: ObservedState, diagnosis: Diagnosis, volume: Volume) -> str:
    """The member of the confirmed configuration that answers from this very volume; empty when none does."""
    seen = world.at(volume.ordinal)
    if not diagnosis.confirmed or diagnosis.configuration is None or seen is None or seen.status is None:
        return ""
    member = any(one.id == seen.status.node_id for one in everybody(diagnosis.configuration))
    return seen.status.node_id if member and seen.status.volume_uid == volume.uid else ""


def this(manifest: Manifest, live: Manifest | None) -> Manifest:
    """With the uid of what was seen: should another object stand there now, it is not ours to change."""
    uid = {} if live is None else {"uid": live["metadata"]["uid"]}
    return {**manifest, "metadata": {**manifest["metadata"], **uid}}
