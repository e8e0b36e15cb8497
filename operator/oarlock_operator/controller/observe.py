"""Reads the objects of one cluster from Kubernetes, and asks each member for its status.

This module makes no decisions. A member's response is accepted only if it contains the name and UID of the queried Pod.
A new Pod that takes over an IP address is therefore never mistaken for the previous Pod.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace

from oarlock.wire.admin_models import Role

from .. import names
from ..admin_client import MemberClient, MemberError
from ..api.base import Manifest
from ..api.security import Security, effective_spec
from ..api.spec import Spec
from ..api.status import Status
from ..diagnosis import copies, disk_loss
from ..diagnosis.diagnose import diagnose
from ..diagnosis.hibernation import list_ordinals
from ..diagnosis.storage_class import needs_new_class
from ..diagnosis.tls_migration import needs_certificate
from ..k8s.client import Kube, KubeError, NamePrefix
from ..planner import pod_templates
from ..planner.certificates import find_surviving_cas
from ..planner.rules.displaced_voter import list_displacements
from ..resources import security_record
from ..resources.admin_secret import TOKEN, is_copy, tokens_in
from ..resources.common import is_orphaned, is_owned
from ..resources.services import build_pod_services
from ..resources.statefulset import mounts_credentials
from ..state.observed import (
    Barrier,
    Cluster,
    KubeNode,
    MemberObservation,
    ObservedState,
    Pod,
    Surroundings,
    Volume,
)
from ..state.pod_status import (
    describe_unready_sidecar,
    explain_not_running,
    find_container_error,
    find_last_crash,
    find_member_container,
    find_member_crash,
    find_pull_error,
    find_start_time,
    is_member_ready,
    parse_timestamp,
    split_status,
)
from ..state.timing import timing_of_pod
from ..state.tls_stage import stage_of_template
from ..state.unreachable_leader import find_unreachable_leader
from .warning_events import read_warnings

OUT_OF_SERVICE = "node.kubernetes.io/out-of-service"

CHILDREN: tuple[tuple[str, str, Callable[[str], str]], ...] = (
    ("v1", "Secret", names.admin_secret),
    ("v1", "Secret", names.admin_copy),
    ("v1", "Service", names.peers_service),
    ("v1", "Service", str),
    ("apps/v1", "StatefulSet", str),
    ("policy/v1", "PodDisruptionBudget", str),
    ("networking.k8s.io/v1", "NetworkPolicy", names.network_policy),
)

CERTIFICATES: tuple[tuple[str, str, Callable[[str], str]], ...] = (
    ("v1", "Secret", names.certificate_secret),
    ("v1", "Secret", names.ca_secret),
    ("v1", "ConfigMap", names.ca_config_map),
)


async def read_objects(kube: Kube, namespace: str, name: str, uid: str) -> ObservedState | None:
    """Reads the RaftCluster and its children. Returns None if no RaftCluster has this UID. Raises KubeError."""
    raw = await kube.get(names.API_VERSION, names.KIND, namespace, name)
    if raw is None or raw["metadata"]["uid"] != uid:
        return None
    (pods, claims), child_manifests = await asyncio.gather(
        asyncio.gather(
            kube.list("v1", "Pod", namespace, f"{names.CLUSTER_LABEL}={name}"),
            list_claims(kube, namespace, name),
        ),
        asyncio.gather(*(kube.get(api, kind, namespace, naming(name)) for api, kind, naming in CHILDREN)),
    )
    children = {
        f"{kind}/{naming(name)}": child for (_, kind, naming), child in zip(CHILDREN, child_manifests, strict=True)
    }
    present = {key: child for key, child in children.items() if child is not None}
    copy = present.get(f"Secret/{names.admin_copy(name)}")
    token = tokens_in(present.get(f"Secret/{names.admin_secret(name)}")).get(TOKEN, "")
    spare = tokens_in(copy).get(TOKEN, "") if is_copy(copy) else ""
    found_pods = [pod for pod in (parse_pod(name, item) for item in pods) if pod is not None]
    live = present.get(f"StatefulSet/{name}")
    found_cluster = _with_final_backup(parse_cluster(raw), live)
    world = ObservedState(
        cluster=found_cluster,
        statefulset=live,
        children=present,
        pods=tuple(sorted(found_pods, key=lambda pod: pod.ordinal)),
        volumes=tuple(sorted(filter(None, (parse_volume(name, item) for item in claims)), key=lambda v: v.ordinal)),
        token=token or spare,
        spare_token=spare,
        good_template=await _read_good_template(kube, found_cluster, live),
    )
    world = await _add_protections(kube, world)
    world = replace(
        world,
        children=present | await _read_pod_services(kube, world),
        neighbor=await _read_neighbor(kube, world),
        lacks_client_admin=await _lacks_client_admin(kube, world),
    )
    uses_tls = live is not None and stage_of_template(live["spec"]["template"])
    has_used_tls = world.cluster.spec.tls is not None and world.cluster.status.tls is not None
    return await read_certificates(kube, world) if uses_tls or has_used_tls or needs_certificate(world) else world


async def _add_protections(kube: Kube, world: ObservedState) -> ObservedState:
    """Applies the recorded protections. Without a record, a certificate shows that the volumes' members used TLS."""
    world, cluster = security_record.apply_records(world), world.cluster
    if security_record.is_tls_unknown(world):
        certificate = await kube.get("v1", "Secret", cluster.namespace, names.certificate_secret(cluster.name))
        if certificate is not None and is_orphaned(certificate, cluster):
            return security_record.require_tls(world)
    return world


async def _lacks_client_admin(kube: Kube, world: ObservedState) -> bool:
    cluster = world.cluster
    if not cluster.spec.authenticates or cluster.spec.hibernated or any(pod.started for pod in world.pods):
        return False
    return await kube.get("v1", "Secret", cluster.namespace, names.client_admin(cluster.name)) is None


async def list_claims(kube: Kube, namespace: str, name: str) -> list[Manifest]:
    """Lists the PVCs that may be this cluster's. A StatefulSet uses a PVC by its name, whatever its labels are."""
    prefix = NamePrefix(names.claim(name, 0).removesuffix("0"))
    return await kube.list("v1", "PersistentVolumeClaim", namespace, keep=prefix)


async def reread_cluster_and_pods(kube: Kube, world: ObservedState) -> ObservedState | None:
    """Updates the RaftCluster and the Pods in `world`, and drops the responses of Pods that no longer exist.

    Returns None if the RaftCluster is gone. Raises KubeError.
    """
    name, namespace = world.cluster.name, world.cluster.namespace
    raw = await kube.get(names.API_VERSION, names.KIND, namespace, name)
    if raw is None or raw["metadata"]["uid"] != world.cluster.uid:
        return None
    listed = await kube.list("v1", "Pod", namespace, f"{names.CLUSTER_LABEL}={name}")
    pods = {pod.uid: pod for item in listed if (pod := parse_pod(name, item)) is not None}
    cluster = parse_cluster(raw).with_protections(Security.of(world.cluster.spec))
    return replace(
        world,
        cluster=_with_final_backup(cluster, world.statefulset),
        pods=tuple(sorted(pods.values(), key=lambda pod: pod.ordinal)),
        observations=tuple(
            replace(seen, pod=pods[seen.pod.uid]) for seen in world.observations if seen.pod.uid in pods
        ),
    )


def _with_final_backup(cluster: Cluster, live: Manifest | None) -> Cluster:
    return replace(cluster, deleting=False, awaits_final_backup=True) if awaits_backup(cluster, live) else cluster


async def _read_neighbor(kube: Kube, world: ObservedState) -> str:
    """Returns the older RaftCluster that needs the name of this new cluster's admin Secret, even if it is missing."""
    cluster = world.cluster
    other = cluster.name.removesuffix("-client")
    if names.client_admin(other) != names.admin_secret(cluster.name) or world.statefulset is not None:
        return ""
    raw = await kube.get(names.API_VERSION, names.KIND, cluster.namespace, other)
    if raw is None or (effective_spec(raw).get("auth") is None and raw.get("status", {}).get("bootstrap")):
        return ""
    return other if raw["metadata"]["creationTimestamp"] <= cluster.raw_metadata["creationTimestamp"] else ""


async def _read_pod_services(kube: Kube, world: ObservedState) -> dict[str, Manifest]:
    """Returns this cluster's per-Pod Services.

    An unrelated Service may already use a name that a per-Pod Service needs. Such a Service is included too.
    """
    cluster, selector = world.cluster, f"{names.CLUSTER_LABEL}={world.cluster.name}"
    listed = await kube.list("v1", "Service", cluster.namespace, selector)
    owned_services = [item for item in listed if is_owned(item, cluster) or is_orphaned(item, cluster)]
    services = {
        name: service
        for service in owned_services
        if names.ordinal_of_pod(cluster.name, name := service["metadata"]["name"]) is not None
    }
    desired = [service["metadata"]["name"] for service in build_pod_services(cluster, list_ordinals(world))]
    others = [name for name in desired if name not in services]
    other_services = await asyncio.gather(*(kube.get("v1", "Service", cluster.namespace, name) for name in others))
    services |= {name: service for name, service in zip(others, other_services, strict=True) if service is not None}
    return {f"Service/{name}": service for name, service in services.items()}


async def read_certificates(kube: Kube, world: ObservedState) -> ObservedState:
    """Adds the operator's certificate objects, and the objects that `spec.tls` refers to, to the observed state."""
    cluster, present = world.cluster, dict(world.children)
    given = cluster.spec.tls.secret_name if cluster.spec.tls is not None else None

    async def skip_read() -> None:
        return None

    client_ca = cluster.spec.client_ca
    own = (
        (*CERTIFICATES, ("v1", "Secret", names.user_ca_secret)) if cluster.spec.has_user_certificates else CERTIFICATES
    )
    *objects, source, for_clients = await asyncio.gather(
        *(kube.get(api, kind, cluster.namespace, naming(cluster.name)) for api, kind, naming in own),
        kube.get("v1", "Secret", cluster.namespace, given) if given else skip_read(),
        kube.get("v1", client_ca.kind, cluster.namespace, client_ca.name) if client_ca is not None else skip_read(),
    )
    for (_, kind, naming), live in zip(own, objects, strict=True):
        if live is not None:
            present[f"{kind}/{naming(cluster.name)}"] = live
    world = replace(world, children=present, given_certificate=source, client_ca=for_clients)
    return replace(world, surviving_cas=find_surviving_cas(world))


async def query_members(members: MemberClient, world: ObservedState) -> ObservedState:
    """Queries each member's status, sends a barrier to the leader, and returns `world` with the results added.

    A barrier is a linearizable read. It proves that the leader has a quorum. If a request to a member fails, no
    exception is raised.

    If no member accepts the token in the admin Secret, someone may have edited that Secret. The operator then also
    tries the token from the copy of the Secret.
    """
    refused = False

    async def query_status(pod: Pod) -> MemberObservation:
        nonlocal refused
        if not pod.ip:
            return MemberObservation(pod, None, pod.why or "its Pod has no IP address yet")
        if not world.token:
            return MemberObservation(pod, None, pod.why or "the operator has no cluster token to query it with")
        try:
            status = await members.status(world.endpoint(pod))
        except MemberError as error:
            refused |= error.status == 401
            return MemberObservation(pod, None, pod.why or error.why, error.is_blocked and not pod.why)
        if status.name != pod.name or status.pod_uid != pod.uid:
            why = f"a different Pod, {status.name} with UID {status.pod_uid}, responds at its IP address"
            return MemberObservation(pod, None, why)
        return MemberObservation(pod, status)

    observations = tuple(await asyncio.gather(*(query_status(pod) for pod in world.pods)))
    if (
        refused
        and world.spare_token not in ("", world.token)
        and not any(observation.status for observation in observations)
    ):
        world = replace(world, token=world.spare_token)
        observations = tuple(await asyncio.gather(*(query_status(pod) for pod in world.pods)))
    return world.with_members(observations, await _prove_leader(members, world, observations))


async def _prove_leader(
    members: MemberClient, world: ObservedState, observations: tuple[MemberObservation, ...]
) -> Barrier | None:
    """Sends a barrier to the leader or, if the leader has not responded, to its followers."""
    responses = [(seen.pod, seen.status) for seen in observations if seen.status is not None]
    bootstrap = world.cluster.status.bootstrap
    # After a quorum recovery, members of the old cluster may come back and report a higher term.
    if bootstrap is not None and bootstrap.recovered_from:
        responses = [(pod, status) for pod, status in responses if status.cluster_id == bootstrap.cluster_id]
    if leading := [(pod, status) for pod, status in responses if status.role is Role.LEADER]:
        pod, status = max(leading, key=lambda response: response[1].term)
        barrier, pods = Barrier(status.node_id, status.term), [pod]
    elif unreachable := find_unreachable_leader([status for _, status in responses], world.timing):
        barrier = Barrier(unreachable.node_id, unreachable.term)
        pods = [pod for pod, status in responses if status.node_id in unreachable.followers]
    else:
        return None

    async def passes(pod: Pod) -> bool:
        """If the term is unchanged, the same member was the leader when the statuses were reported."""
        try:
            return (await members.barrier(world.endpoint(pod))).term == barrier.term
        except MemberError:
            return False  # Without a barrier, the diagnosis reports no leader.

    # Each follower is tried, because any one of them may have a fault of its own.
    return barrier if any(await asyncio.gather(*map(passes, pods))) else None


async def _read_good_template(kube: Kube, cluster: Cluster, live: Manifest | None) -> Manifest | None:
    """Reads the last good Pod template from its ControllerRevision, but only if a rollback needs that template."""
    rollout = cluster.status.rollout
    if rollout is None or not (rollout.failed_hash or rollout.suspended_hash) or not rollout.revision:
        return None
    if live and live["metadata"].get("annotations", {}).get(names.TEMPLATE_ANNOTATION) == rollout.good_hash:
        return None
    revision = await kube.get("apps/v1", "ControllerRevision", cluster.namespace, rollout.revision)
    return None if revision is None else pod_templates.parse_revision(revision)


async def read_surroundings(kube: Kube, world: ObservedState) -> Surroundings | None:
    """Reads warning events, the Pods that use each PVC, and the Nodes that hold the volumes of unreachable members.

    Returns None if all members respond, no Pod may have lost its Node, and no PVC is being deleted or replaced. Nodes
    and PersistentVolumes are cluster-scoped. If the operator cannot read them, the result omits them, and its field
    `hidden` says why.
    """
    replicas = world.live_replicas or 0
    answered = {observation.pod.ordinal for observation in world.observations if observation.status is not None}
    silent = [volume for volume in world.volumes if volume.ordinal < replicas and volume.ordinal not in answered]
    if (
        len(answered) >= replicas
        and not any(pod.may_have_lost_node(world.now) for pod in world.pods)
        and not any(
            volume.terminating or volume.is_discarded or needs_new_class(world, volume) for volume in world.volumes
        )
    ):
        return None
    warnings = await _read_warnings(kube, world)
    silent = [volume for volume in silent if volume.disk]
    try:
        nodes_per_volume = await asyncio.gather(*(_read_hosts(kube, world, volume) for volume in silent))
        nodes = await _read_nodes(kube, world, [node for nodes in nodes_per_volume for node in nodes or ()])
    except KubeError as error:
        found = Surroundings(warnings=warnings, hidden=_explain_unreadable(error))
    else:
        hosts = {volume.disk: tied for volume, tied in zip(silent, nodes_per_volume, strict=True) if tied is not None}
        found = Surroundings(hosts, warnings=warnings, nodes=nodes)
    if not _may_replace_volume(replace(world, surroundings=found)):
        return found
    return replace(found, mounts=await _read_mounts(kube, world))


def _may_replace_volume(world: ObservedState) -> bool:
    """Returns True if the planner needs to know which Pods use the PVCs. A member that is merely down is no reason."""
    if any(volume.terminating for volume in world.volumes):
        return True
    diagnosis = diagnose(world)
    is_due = any(disk_loss.explain_replacement(world, volume.ordinal) for volume in world.volumes)
    return (is_due and diagnosis.leader is not None) or any(list_displacements(world, diagnosis))


async def _read_mounts(kube: Kube, world: ObservedState) -> dict[str, tuple[str, ...]]:
    """Scans all Pods of the namespace, because Kubernetes cannot select Pods by their PVCs."""
    claims = {volume.name for volume in world.volumes}

    def uses_claim(pod: Manifest) -> bool:
        return not claims.isdisjoint(_collect_mounts([pod]))

    return _collect_mounts(await kube.list("v1", "Pod", world.cluster.namespace, keep=uses_claim))


async def _read_nodes(kube: Kube, world: ObservedState, known: list[KubeNode]) -> tuple[KubeNode, ...]:
    """Returns the Nodes of the Pods that stay unready or are unreachable. `known` need not be read again."""
    wanted = {
        seen.pod.node
        for seen in world.observations
        if seen.pod.node and ((seen.status is None and not seen.pod.why) or seen.pod.may_have_lost_node(world.now))
    }
    missing = sorted(wanted - {node.name for node in known})
    found = await asyncio.gather(*(kube.list("v1", "Node", "", fields=f"metadata.name={name}") for name in missing))
    return (*known, *(parse_node(raw) for nodes in found for raw in nodes))


async def _read_warnings(kube: Kube, world: ObservedState) -> dict[str, str]:
    """Returns the warning events that explain missing Pods, unbound PVCs and Pods that cannot mount a volume."""
    cluster = world.cluster
    subjects = [("PersistentVolumeClaim", volume.name, volume.uid) for volume in world.volumes if volume.pending]
    if world.statefulset is not None and len(world.pods) < (world.live_replicas or 0):
        subjects.append(("StatefulSet", cluster.name, world.statefulset["metadata"]["uid"]))
    subjects += [
        ("Pod", pod.name, pod.uid) for pod in world.pods if pod.node and not pod.ip and pod.is_overdue(world.now)
    ]
    warnings = {}
    for kind, name, uid in subjects:
        events = await read_warnings(kube, cluster, kind, name, uid)
        if events is None:
            break
        if events:
            warnings[name] = str(events[0].get("message", "")).strip()
    return warnings


async def _read_hosts(kube: Kube, world: ObservedState, volume: Volume) -> tuple[KubeNode, ...] | None:
    """Returns a tuple with the one Node that this volume is tied to, or an empty tuple if that Node does not exist.

    Returns None if more than one Node might be able to use the volume. The function looks up the Node by name or label,
    and never lists all Nodes.
    """
    disk = await kube.get("v1", "PersistentVolume", "", volume.disk)
    pods = [pod.node for pod in world.pods if pod.ordinal == volume.ordinal]
    used = {name for name in (*pods, volume.node) if name}
    host = disk_loss.find_only_host(disk, used) if disk is not None else None
    if host is None:
        return None
    key, value = host
    # Also query by name, so that a Node whose labels were changed is still found.
    queries = {("", f"metadata.name={name}") for name in used} | {
        ("", f"metadata.name={value}") if key == disk_loss.NODE_NAME else (f"{key}={value}", "")
    }
    node_lists = await asyncio.gather(
        *(kube.list("v1", "Node", "", labels, fields=fields) for labels, fields in queries)
    )
    return tuple({raw["metadata"]["name"]: parse_node(raw) for nodes in node_lists for raw in nodes}.values())


def _explain_unreadable(error: KubeError) -> str:
    return (
        f"The operator cannot read Nodes and PersistentVolumes ({error}), so it cannot detect a deleted Node. If the "
        f"disk of an unreachable member is lost, set the annotation {names.REPLACE_ANNOTATION}=<node ID>."
    )


def _collect_mounts(pods: list[Manifest]) -> dict[str, tuple[str, ...]]:
    mounts: dict[str, tuple[str, ...]] = {}
    for raw in pods:
        for volume in raw.get("spec", {}).get("volumes", []):
            claim = volume.get("persistentVolumeClaim", {}).get("claimName")
            if claim and raw.get("status", {}).get("phase") not in ("Succeeded", "Failed"):
                mounts[claim] = (*mounts.get(claim, ()), raw["metadata"]["name"])
    return mounts


def parse_node(raw: Manifest) -> KubeNode:
    meta, taints = raw["metadata"], raw.get("spec", {}).get("taints") or []
    off = any(taint["key"] == OUT_OF_SERVICE for taint in taints)
    conditions = raw.get("status", {}).get("conditions") or []
    ready: Manifest = next((c for c in conditions if c["type"] == "Ready" and c["status"] == "True"), {})
    return KubeNode(meta["name"], off, bool(ready), parse_timestamp(ready.get("lastTransitionTime")))


def parse_cluster(raw: Manifest) -> Cluster:
    meta = raw["metadata"]
    cluster = Cluster(
        name=meta["name"],
        namespace=meta["namespace"],
        uid=meta["uid"],
        generation=meta["generation"],
        resource_version=meta["resourceVersion"],
        spec=Spec.model_validate(raw.get("spec", {})),
        status=Status.model_validate(raw.get("status", {})),
        deleting="deletionTimestamp" in meta,
        finalizers=tuple(meta.get("finalizers") or ()),
        raw_metadata=meta,
        raw_status=raw.get("status", {}),
        annotations=meta.get("annotations", {}),
    )
    return cluster.with_protections(cluster.status.security) if cluster.status.security else cluster


def awaits_backup(cluster: Cluster, statefulset: Manifest | None) -> bool:
    """Returns True if a finalizer is delaying the cluster's deletion until the final backup exists.

    Returns False if the cluster's children are already being deleted or orphaned (`--cascade=foreground`,
    `--cascade=orphan`). The operator must not recreate or adopt such children.
    """
    if (
        not cluster.deleting
        or names.FINAL_FINALIZER not in cluster.finalizers
        or cluster.spec.required_final_destination is None
    ):
        return False
    if statefulset is None or {*names.CASCADES} & {*cluster.finalizers}:
        return False
    return is_owned(statefulset, cluster) and "deletionTimestamp" not in statefulset["metadata"]


def parse_pod(cluster_name: str, raw: Manifest) -> Pod | None:
    meta, status = raw["metadata"], raw.get("status", {})
    ordinal = names.ordinal_of_pod(cluster_name, meta["name"])
    if ordinal is None:
        return None
    conditions = {condition["type"]: condition for condition in status.get("conditions", [])}
    readiness, scheduling = conditions.get("Ready", {}), conditions.get("PodScheduled", {})
    is_scheduled = scheduling.get("status") == "True"
    is_ready, created = readiness.get("status") == "True", parse_timestamp(meta.get("creationTimestamp"))
    changed = parse_timestamp(readiness.get("lastTransitionTime"))
    member, sidecars = split_status(status)
    crashes = (
        f"{crash.description} in container {name}"
        for name in sidecars
        if (crash := find_last_crash(sidecars[name])) and not crash.is_clean
    )
    return Pod(
        name=meta["name"],
        uid=meta["uid"],
        ordinal=ordinal,
        ip=status.get("podIP", ""),
        ready=is_ready,
        terminating="deletionTimestamp" in meta,
        revision=meta.get("labels", {}).get("controller-revision-hash", ""),
        why=explain_not_running(member),
        node=raw.get("spec", {}).get("nodeName", ""),
        waiting=find_container_error(status),
        created=created,
        resource_version=meta.get("resourceVersion", ""),
        labels=meta.get("labels", {}),
        is_unschedulable=bool(scheduling) and not is_scheduled,
        scheduled_since=parse_timestamp(scheduling.get("lastTransitionTime")) if is_scheduled else 0.0,
        running_since=find_start_time(member),
        ready_since=changed if is_ready else 0.0,
        unready_since=0.0 if is_ready else changed or created,
        unready_message=readiness.get("message", ""),
        deletion_due=parse_timestamp(meta.get("deletionTimestamp")),
        finalizers=tuple(meta.get("finalizers") or ()),
        crash=find_member_crash(raw),
        pull_error=find_pull_error(member),
        sidecar_crash=next(crashes, ""),
        unready_sidecar=describe_unready_sidecar(status) if "deletionTimestamp" not in meta else "",
        is_member_ready=is_member_ready(status),
        tls_stage=stage_of_template(raw),
        scope=copies.scope_of_pod(raw, meta["name"]),
        initializing=_is_initializing(raw),
        timing=timing_of_pod(raw),
        image=find_member_container(raw).get("image", ""),
        mounts_credentials=mounts_credentials(raw),
    )


def _is_initializing(raw: Manifest) -> bool:
    conditions = raw.get("status", {}).get("conditions", [])
    is_initialized = any(
        condition["type"] == "Initialized" and condition["status"] == "True" for condition in conditions
    )
    return bool(raw.get("spec", {}).get("initContainers")) and not is_initialized


def parse_volume(cluster_name: str, raw: Manifest) -> Volume | None:
    meta = raw["metadata"]
    ordinal = names.ordinal_of_claim(cluster_name, meta["name"])
    if ordinal is None:
        return None
    return Volume(
        name=meta["name"],
        ordinal=ordinal,
        uid=meta["uid"],
        cluster_uid=meta.get("labels", {}).get(names.CLUSTER_UID_LABEL, ""),
        terminating="deletionTimestamp" in meta,
        manifest=raw,
    )
