"""Reads the objects of one cluster from Kubernetes, and asks each member for its status.

This module makes no decisions. A member's response is accepted only if it contains the name and UID of the queried Pod.
A new Pod that takes over an IP address is therefore never mistaken for the previous Pod.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime
from typing import Any

import structlog

from oarlock.wire.admin_models import Role

from .. import names
from ..admin_client import MemberClient, MemberError
from ..api.base import Manifest
from ..api.spec import Spec
from ..api.status import Status
from ..diagnosis import copies, disk_loss
from ..diagnosis.hibernation import places
from ..diagnosis.storage_class import outlived
from ..diagnosis.tls_migration import needed
from ..k8s.client import Kube, KubeError
from ..planner import pod_templates
from ..resources.admin_secret import TOKEN, is_copy, tokens_in
from ..resources.common import orphaned, owned
from ..resources.services import pod_services
from ..state.observed import (
    Barrier,
    Cluster,
    Crash,
    KubeNode,
    MemberObservation,
    ObservedState,
    Pod,
    Surroundings,
    Volume,
)
from ..state.pod_status import explain_not_running, find_container_error
from ..state.timing import timing_of_pod
from ..state.tls_stage import of_template

log = structlog.get_logger(__name__)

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


async def objects(kube: Kube, namespace: str, name: str, uid: str) -> ObservedState | None:
    """Reads the RaftCluster and its children. Returns None if no RaftCluster has this UID. Raises KubeError."""
    raw = await kube.get(names.API_VERSION, names.KIND, namespace, name)
    if raw is None or raw["metadata"]["uid"] != uid:
        return None
    (pods, claims), found = await asyncio.gather(
        asyncio.gather(
            kube.list("v1", "Pod", namespace, f"{names.CLUSTER_LABEL}={name}"),
            kube.list("v1", "PersistentVolumeClaim", namespace),
        ),
        asyncio.gather(*(kube.get(api, kind, namespace, naming(name)) for api, kind, naming in CHILDREN)),
    )
    children = {f"{kind}/{naming(name)}": child for (_, kind, naming), child in zip(CHILDREN, found, strict=True)}
    present = {key: child for key, child in children.items() if child is not None}
    copy = present.get(f"Secret/{names.admin_copy(name)}")
    token = tokens_in(present.get(f"Secret/{names.admin_secret(name)}")).get(TOKEN, "")
    spare = tokens_in(copy).get(TOKEN, "") if is_copy(copy) else ""
    found_cluster, found_pods = cluster(raw), [one for one in (pod(name, item) for item in pods) if one is not None]
    live = present.get(f"StatefulSet/{name}")
    if awaits_backup(found_cluster, live):
        found_cluster = replace(found_cluster, deleting=False, ending=True)
    world = ObservedState(
        cluster=found_cluster,
        statefulset=live,
        children=present,
        pods=tuple(sorted(found_pods, key=lambda one: one.ordinal)),
        volumes=tuple(sorted(filter(None, (volume(name, item) for item in claims)), key=lambda v: v.ordinal)),
        token=token or spare,
        spare_token=spare,
        good_template=await _good_template(kube, found_cluster, live),
    )
    world = replace(world, children=present | await _pod_services(kube, world))
    speaks = live is not None and of_template(live["spec"]["template"])
    return await certificates(kube, world) if found_cluster.spec.tls or speaks or needed(world) else world


async def _pod_services(kube: Kube, world: ObservedState) -> dict[str, Manifest]:
    """Returns this cluster's per-Pod Services.

    An unrelated Service may already use a name that a per-Pod Service needs. Such a Service is included too.
    """
    of, selector = world.cluster, f"{names.CLUSTER_LABEL}={world.cluster.name}"
    try:
        listed = await kube.list("v1", "Service", of.namespace, selector)
    except KubeError as error:
        # The operator's older RBAC roles do not allow listing Services. Unused Services are then not deleted.
        if error.status != 403:
            raise
        listed = []
    ours = [one for one in listed if owned(one, of) or orphaned(one, of)]
    found = {name: one for one in ours if names.ordinal_of_pod(of.name, name := one["metadata"]["name"]) is not None}
    wanted = [one["metadata"]["name"] for one in pod_services(of, places(world))]
    others = [name for name in wanted if name not in found]
    answers = await asyncio.gather(*(kube.get("v1", "Service", of.namespace, name) for name in others))
    found |= {name: one for name, one in zip(others, answers, strict=True) if one is not None}
    return {f"Service/{name}": one for name, one in found.items()}


async def certificates(kube: Kube, world: ObservedState) -> ObservedState:
    """Adds the operator's certificate objects, and the objects that `spec.tls` refers to, to the observed state."""
    of, present = world.cluster, dict(world.children)
    given = of.spec.tls.secret_name if of.spec.tls is not None else None

    async def nothing() -> None:
        return None

    client_ca = of.spec.client_ca
    *found, source, for_clients = await asyncio.gather(
        *(_permitted(kube, api, kind, of.namespace, naming(of.name)) for api, kind, naming in CERTIFICATES),
        kube.get("v1", "Secret", of.namespace, given) if given else nothing(),
        kube.get("v1", client_ca.kind, of.namespace, client_ca.name) if client_ca is not None else nothing(),
    )
    for (_, kind, naming), live in zip(CERTIFICATES, found, strict=True):
        if live is not None:
            present[f"{kind}/{naming(of.name)}"] = live
    return replace(world, children=present, given_certificate=source, client_ca=for_clients)


async def _permitted(kube: Kube, api: str, kind: str, namespace: str, name: str) -> Manifest | None:
    """Reads an object.

    A ConfigMap is treated as missing if reading it is forbidden (403), because the RBAC roles of older releases do not
    permit reading ConfigMaps.
    """
    try:
        return await kube.get(api, kind, namespace, name)
    except KubeError as error:
        if error.status != 403 or kind != "ConfigMap":
            raise
        return None


async def members(members: MemberClient, world: ObservedState) -> ObservedState:
    """Queries each member's status, sends a barrier to the leader, and returns `world` with the results added.

    A barrier is a linearizable read. It proves that the leader has a quorum. If a request to a member fails, no
    exception is raised.

    If no member accepts the token in the admin Secret, someone may have edited that Secret. The operator then also
    tries the token from the copy of the Secret.
    """
    refused = False

    async def ask(pod: Pod) -> MemberObservation:
        nonlocal refused
        if not pod.ip:
            return MemberObservation(pod, None, pod.why or "its Pod has no IP address yet")
        if not world.token:
            return MemberObservation(pod, None, pod.why or "the operator has no admin token to query it with")
        try:
            status = await members.status(world.endpoint(pod))
        except MemberError as error:
            refused |= error.status == 401
            return MemberObservation(pod, None, pod.why or error.why)
        if status.name != pod.name or status.pod_uid != pod.uid:
            why = f"a different Pod, {status.name} with UID {status.pod_uid}, responds at its IP address"
            return MemberObservation(pod, None, why)
        return MemberObservation(pod, status)

    seen = tuple(await asyncio.gather(*(ask(pod) for pod in world.pods)))
    if refused and world.spare_token not in ("", world.token) and not any(one.status for one in seen):
        world = replace(world, token=world.spare_token)
        seen = tuple(await asyncio.gather(*(ask(pod) for pod in world.pods)))
    leading = [one for one in seen if one.status is not None and one.status.role is Role.LEADER]
    founded = world.cluster.status.bootstrap
    # After a quorum recovery, members of the old cluster may come back and report a higher term.
    if founded is not None and founded.recovered_from:
        leading = [one for one in leading if one.status and one.status.cluster_id == founded.cluster_id]
    barrier = None
    if leading:
        leader = max(leading, key=lambda one: one.status.term if one.status else 0)
        assert leader.status is not None
        try:
            answer = await members.barrier(world.endpoint(leader.pod))
            # If the term is unchanged, this member was the leader when it reported its configuration.
            if answer.term == leader.status.term:
                barrier = Barrier(leader.status.node_id, answer.term)
        except MemberError:
            pass  # Without a barrier, the diagnosis reports no leader.
    return world.with_members(seen, barrier)


async def _good_template(kube: Kube, of: Cluster, live: Manifest | None) -> Manifest | None:
    """Reads the last good Pod template from its ControllerRevision, but only if a rollback needs that template."""
    latch = of.status.rollout
    if latch is None or not latch.failed_hash or not latch.revision or live is None:
        return None
    if live["metadata"].get("annotations", {}).get(names.TEMPLATE_ANNOTATION) == latch.good_hash:
        return None
    kept = await kube.get("apps/v1", "ControllerRevision", of.namespace, latch.revision)
    return None if kept is None else pod_templates.of_revision(kept)


async def around(kube: Kube, world: ObservedState) -> Surroundings | None:
    """Reads warning events, the Pods that use each PVC, and the Nodes that hold the volumes of unreachable members.

    Returns None if all members respond and no PVC is being deleted or replaced. Nodes and PersistentVolumes are
    cluster-scoped. If the operator cannot read them, the result omits them, and its field `hidden` says why.
    """
    replicas = world.live_replicas or 0
    answered = {seen.pod.ordinal for seen in world.seen if seen.status is not None}
    silent = [one for one in world.volumes if one.ordinal < replicas and one.ordinal not in answered]
    if len(answered) >= replicas and not any(one.terminating or outlived(world, one) for one in world.volumes):
        return None
    mounts = _mounts(await kube.list("v1", "Pod", world.cluster.namespace))
    warnings = await _warnings(kube, world)
    silent = [one for one in silent if one.disk]
    try:
        found = await asyncio.gather(*(_hosts(kube, world, one) for one in silent))
    except KubeError as error:
        return Surroundings(mounts=mounts, warnings=warnings, hidden=_hidden(error))
    hosts = {one.disk: nodes for one, nodes in zip(silent, found, strict=True) if nodes is not None}
    return Surroundings(hosts, mounts, warnings)


async def _warnings(kube: Kube, world: ObservedState) -> dict[str, str]:
    """Returns the warning events that explain missing Pods and unbound PVCs, for example an exceeded quota."""
    cluster = world.cluster
    asked = [("PersistentVolumeClaim", one.name) for one in world.volumes if one.pending]
    if len(world.pods) < (world.live_replicas or 0):
        asked.append(("StatefulSet", cluster.name))
    found = {}
    for kind, name in asked:
        fields = f"type=Warning,involvedObject.kind={kind},involvedObject.name={name}"
        try:
            events = await kube.list("v1", "Event", cluster.namespace, fields=fields)
        except KubeError as error:
            log.warning("events_not_read", cluster=cluster.name, why=error.why)
            break
        if last := max(events, key=lambda one: str(one.get("lastTimestamp") or one.get("eventTime")), default=None):
            found[name] = str(last.get("message", "")).strip()
    return found


async def _hosts(kube: Kube, world: ObservedState, volume: Volume) -> tuple[KubeNode, ...] | None:
    """Returns a tuple with the one Node that this volume is tied to, or an empty tuple if that Node does not exist.

    Returns None if more than one Node might be able to use the volume. The function looks up the Node by name or label,
    and never lists all Nodes.
    """
    disk = await kube.get("v1", "PersistentVolume", "", volume.disk)
    pods = [pod.node for pod in world.pods if pod.ordinal == volume.ordinal]
    used = {name for name in (*pods, volume.node) if name}
    host = disk_loss.only_host(disk, used) if disk is not None else None
    if host is None:
        return None
    key, value = host
    # Also query by name, so that a Node whose labels were changed is still found.
    queries = {("", f"metadata.name={name}") for name in used} | {
        ("", f"metadata.name={value}") if key == disk_loss.NODE_NAME else (f"{key}={value}", "")
    }
    answers = await asyncio.gather(*(kube.list("v1", "Node", "", labels, fields=fields) for labels, fields in queries))
    return tuple({raw["metadata"]["name"]: node(raw) for answer in answers for raw in answer}.values())


def _hidden(error: KubeError) -> str:
    return (
        f"The operator cannot read Nodes and PersistentVolumes ({error}), so it cannot detect a deleted Node. If the "
        f"disk of an unreachable member is lost, set the annotation {names.REPLACE_ANNOTATION}=<node ID>."
    )


def _mounts(pods: list[Manifest]) -> dict[str, tuple[str, ...]]:
    found: dict[str, tuple[str, ...]] = {}
    for raw in pods:
        for one in raw.get("spec", {}).get("volumes", []):
            claim = one.get("persistentVolumeClaim", {}).get("claimName")
            if claim and raw.get("status", {}).get("phase") not in ("Succeeded", "Failed"):
                found[claim] = (*found.get(claim, ()), raw["metadata"]["name"])
    return found


def node(raw: Manifest) -> KubeNode:
    meta, taints = raw["metadata"], raw.get("spec", {}).get("taints") or []
    off = any(taint["key"] == OUT_OF_SERVICE for taint in taints)
    return KubeNode(meta["name"], off)


def cluster(raw: Manifest) -> Cluster:
    meta = raw["metadata"]
    return Cluster(
        name=meta["name"],
        namespace=meta["namespace"],
        uid=meta["uid"],
        generation=meta["generation"],
        resource_version=meta["resourceVersion"],
        spec=Spec.model_validate(raw.get("spec", {})),
        status=Status.model_validate(raw.get("status", {})),
        deleting="deletionTimestamp" in meta,
        finalizers=tuple(meta.get("finalizers") or ()),
        raw_status=raw.get("status", {}),
        annotations=meta.get("annotations", {}),
    )


def awaits_backup(cluster: Cluster, statefulset: Manifest | None) -> bool:
    """Returns True if a finalizer is delaying the cluster's deletion until the final backup exists.

    Returns False if the cluster's children are already being deleted or orphaned (`--cascade=foreground`,
    `--cascade=orphan`). The operator must not recreate or adopt such children.
    """
    if not cluster.deleting or names.FINAL_FINALIZER not in cluster.finalizers or cluster.spec.last_backup_to is None:
        return False
    if statefulset is None or {*names.CASCADES} & {*cluster.finalizers}:
        return False
    return owned(statefulset, cluster) and "deletionTimestamp" not in statefulset["metadata"]


def pod(cluster_name: str, raw: Manifest) -> Pod | None:
    meta, status = raw["metadata"], raw.get("status", {})
    ordinal = names.ordinal_of_pod(cluster_name, meta["name"])
    if ordinal is None:
        return None
    ready = next((c for c in status.get("conditions", []) if c["type"] == "Ready" and c["status"] == "True"), None)
    return Pod(
        name=meta["name"],
        uid=meta["uid"],
        ordinal=ordinal,
        ip=status.get("podIP", ""),
        ready=ready is not None,
        terminating="deletionTimestamp" in meta,
        revision=meta.get("labels", {}).get("controller-revision-hash", ""),
        why=explain_not_running(status),
        node=raw.get("spec", {}).get("nodeName", ""),
        waiting=find_container_error(status),
        created=_seconds(meta.get("creationTimestamp")),
        resource_version=meta.get("resourceVersion", ""),
        labels=meta.get("labels", {}),
        ready_since=_seconds(ready.get("lastTransitionTime")) if ready is not None else 0.0,
        crash=_crash(status) if "deletionTimestamp" not in meta else None,
        tls_stage=of_template(raw),
        scope=copies.scope_of_pod(raw, meta["name"]),
        initializing=_initializing(raw),
        timing=timing_of_pod(raw),
    )


def _initializing(raw: Manifest) -> bool:
    conditions = raw.get("status", {}).get("conditions", [])
    done = any(one["type"] == "Initialized" and one["status"] == "True" for one in conditions)
    return bool(raw.get("spec", {}).get("initContainers")) and not done


def volume(cluster_name: str, raw: Manifest) -> Volume | None:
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


def _seconds(stamp: str | None) -> float:
    """Converts a Kubernetes timestamp to Unix seconds. Returns 0 if it is absent."""
    return datetime.fromisoformat(stamp).timestamp() if stamp else 0.0


def _crash(status: dict[str, Any]) -> Crash | None:
    """Returns the Pod's last crash. Evictions (phase Failed) and Node restarts (reason Unknown) do not count."""
    if status.get("phase") == "Failed":
        return None
    for container in status.get("containerStatuses", []):
        now, last = (container.get(state, {}).get("terminated") for state in ("state", "lastState"))
        ended = now or last
        if ended and ended.get("reason") not in ("Unknown", "ContainerStatusUnknown"):
            restarts = int(container.get("restartCount", 0)) + bool(now)
            return Crash(restarts, _seconds(ended.get("finishedAt")), exit_of(ended))
    return None


def exit_of(ended: dict[str, Any]) -> str:
    """Describes how a container terminated, such as "exit code 137 (OOMKilled)"."""
    reason = f" ({ended['reason']})" if ended.get("reason") not in (None, "Error", "Completed") else ""
    return f"exit code {ended.get('exitCode')}{reason}"
