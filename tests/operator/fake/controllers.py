"""Models the StatefulSet controller, the kubelet, the scheduler, PVC protection and the Node lifecycle on a `Sim`.

Each controller's function performs one sync, and returns whether it changed anything. The model reproduces these
behaviors, which were observed on Kubernetes 1.36:

* A terminating PVC keeps the StatefulSet controller from creating the Pods at its ordinal and at all higher ordinals.
* With the OnDelete strategy, a recreated Pod runs the update revision.
* A StatefulSet adopts no terminating Pod. It fails to create a Pod of that name, and may then create no later Pod.
* A PVC is not deleted while a Pod refers to it.
"""

import hashlib
import json
import marshal
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from tests.operator.fake import tls
from tests.operator.fake.raft import InvariantViolation

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.label_selectors import selects
from oarlock_operator.resources.admin_secret import tokens_in
from oarlock_operator.state.tls_stage import stage_of_template

if TYPE_CHECKING:
    from tests.operator.fake.cluster import Sim

PROTECTION = "kubernetes.io/pvc-protection"
HOSTNAME = "kubernetes.io/hostname"
ZONE = "topology.kubernetes.io/zone"
OUT_OF_SERVICE = "node.kubernetes.io/out-of-service"
UNREACHABLE = "node.kubernetes.io/unreachable"
CLASSES = ("standard", "fast", "slow")  # the first is the default
MIRROR = "mirror.example.com/"  # the prefix that an admission policy adds to images
CRASH_OUTPUT = "ImportError in the state machine"  # of an image whose name contains "broken"
LATE_SECONDS = 20.0  # how long an image whose name contains "late" runs before it crashes
UNREACHABLE_SECONDS = 300.0  # the toleration that every pod has by default


def copied(manifest: Any) -> Any:
    """A deep copy of something that came from JSON; many times faster than `copy.deepcopy`."""
    return marshal.loads(marshal.dumps(manifest))


@lru_cache(maxsize=4096)
def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:10]


def revision(sts: Manifest) -> str:
    return f"{sts['metadata']['name']}-{_digest(json.dumps(sts['spec']['template'], sort_keys=True))}"


def statefulset(sim: Sim, name: str) -> bool:
    sts = sim.objects.get(("StatefulSet", name))
    pods = {name_: pod for (kind, name_), pod in sim.objects.items() if kind == "Pod"}
    if sts is None or "deletionTimestamp" in sts["metadata"]:
        return False
    moved, update = False, revision(sts)
    if ("ControllerRevision", update) not in sim.objects:
        _keep_revision(sim, sts, update)
        moved = True
    for pod in pods.values():  # orphans are adopted by their labels
        if not pod["metadata"].get("ownerReferences") and "deletionTimestamp" not in pod["metadata"]:
            pod["metadata"]["ownerReferences"] = [_owner(sts)]
            sim.touch(pod)
            moved = True
    for ordinal in range(sts["spec"]["replicas"]):
        claim = sim.objects.get(("PersistentVolumeClaim", names.claim(name, ordinal)))
        pod_name = names.pod(name, ordinal)
        if pod_name in pods:
            if not pods[pod_name]["metadata"].get("ownerReferences"):
                break
            continue
        if claim is not None and "deletionTimestamp" in claim["metadata"]:
            break
        try:
            if claim is None:
                _make_claim(sim, sts, ordinal)
            if not refusal(sts["spec"]["template"]["spec"]):
                _make_pod(sim, sts, pod_name, ordinal, update)
                moved = True
        except KubeError as error:  # A policy rejects the PVC or the Pod.
            _warn(sim, sts, f"create Pod {pod_name} in StatefulSet {name} failed error: {error.why}")
    for pod_name, pod in pods.items():
        ordinal_ = names.ordinal_of_pod(name, pod_name)
        surplus = ordinal_ is not None and ordinal_ >= sts["spec"]["replicas"]
        if surplus and "deletionTimestamp" not in pod["metadata"]:
            sim.mark_deleted(pod)
            _scaled_in(sim, sts, pod_name)
            moved = True
    return _sts_status(sim, sts, update) or moved


def _warn(sim: Sim, sts: Manifest, message: str) -> None:
    meta = {"name": f"{sts['metadata']['name']}.failed", "namespace": sts["metadata"]["namespace"]}
    subject = {"kind": "StatefulSet", **{key: sts["metadata"][key] for key in ("name", "uid")}}
    event = {"type": "Warning", "reason": "FailedCreate", "involvedObject": subject, "message": message}
    sim.put({"apiVersion": "v1", "kind": "Event", "metadata": {**meta, "uid": meta["name"]}, **event})


def _scaled_in(sim: Sim, sts: Manifest, pod: str) -> None:
    """Applies the StatefulSet's retention policy to the PVC of a removed Pod, regardless of the Raft membership."""
    key, policy = ("PersistentVolumeClaim", f"data-{pod}"), sts["spec"]["persistentVolumeClaimRetentionPolicy"]
    if policy["whenScaled"] != "Delete" or key not in sim.objects:
        return
    disk = sim.disk_of(pod)
    if disk is not None and any(disk.node_id in group.ids() for group in sim.groups.values()):
        raise InvariantViolation(
            f"I5: the StatefulSet's retention policy deletes the volume of a member: {key[1]} of {disk.node_id}"
        )
    sim.delete(key)


def refusal(pod: Manifest) -> str:
    """Returns why admission rejects a Pod with this spec, or an empty string if the Pod is admitted."""
    missing = pod.get("priorityClassName") == "missing"
    return "no PriorityClass with name missing was found" if missing else ""


def _make_claim(sim: Sim, sts: Manifest, ordinal: int) -> None:
    claim = names.claim(sts["metadata"]["name"], ordinal)
    template = copied(sts["spec"]["volumeClaimTemplates"][0])
    meta = {
        "name": claim,
        "namespace": sts["metadata"]["namespace"],
        "labels": template["metadata"]["labels"],
        "annotations": template["metadata"].get("annotations", {}),
        "finalizers": [PROTECTION],
    }
    template["spec"].setdefault("storageClassName", CLASSES[0])
    made = sim.put(sim.admit({**template, "metadata": meta, "status": {"phase": "Pending"}}))
    sim.new_disk(made["metadata"]["uid"], ordinal)


def _make_pod(sim: Sim, sts: Manifest, name: str, ordinal: int, update: str) -> None:
    template = copied(sts["spec"]["template"])
    labels = {**template["metadata"]["labels"], "controller-revision-hash": update}
    labels |= {"statefulset.kubernetes.io/pod-name": name, "apps.kubernetes.io/pod-index": str(ordinal)}
    meta = {"name": name, "namespace": sts["metadata"]["namespace"], "labels": labels}
    meta["annotations"] = template["metadata"].get("annotations", {})
    meta["ownerReferences"] = [_owner(sts)]
    spec = {**template["spec"]}
    data = {"name": "data", "persistentVolumeClaim": {"claimName": f"data-{name}"}}
    spec["volumes"] = [data, *spec.get("volumes", [])]
    status = {"phase": "Pending", "conditions": [{"type": "Ready", "status": "False"}]}
    sim.put(sim.admit({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": spec, "status": status}))


def _keep_revision(sim: Sim, sts: Manifest, name: str) -> None:
    """Stores the StatefulSet's current template in a ControllerRevision."""
    meta = {"name": name, "namespace": sts["metadata"]["namespace"], "ownerReferences": [_owner(sts)]}
    template = {**copied(sts["spec"]["template"]), "$patch": "replace"}
    data = {"spec": {"template": template}}
    sim.put({"apiVersion": "apps/v1", "kind": "ControllerRevision", "metadata": meta, "data": data, "revision": 1})


def _owner(sts: Manifest) -> Manifest:
    return {"apiVersion": "apps/v1", "kind": "StatefulSet", "uid": sts["metadata"]["uid"], "controller": True}


def _sts_status(sim: Sim, sts: Manifest, update: str) -> bool:
    pods = [pod for (kind, _), pod in sim.objects.items() if kind == "Pod"]
    status = {
        "observedGeneration": sts["metadata"].get("generation", 1),
        "updateRevision": update,
        "currentRevision": sts.get("status", {}).get("currentRevision", update),
        "replicas": len(pods),
        "readyReplicas": sum(ready(pod) for pod in pods),
        "updatedReplicas": sum(pod["metadata"]["labels"].get("controller-revision-hash") == update for pod in pods),
    }
    if sts.get("status") == status:
        return False
    sts["status"] = status
    sim.touch(sts)
    return True


def ready(pod: Manifest) -> bool:
    return any(c["type"] == "Ready" and c["status"] == "True" for c in pod["status"].get("conditions", []))


def list_counted(budget: Manifest, pods: dict[str, Manifest]) -> set[str]:
    """Returns the names of the Pods that the disruption controller counts as healthy for this budget."""
    return {
        name
        for name, pod in pods.items()
        if ready(pod)
        and "deletionTimestamp" not in pod["metadata"]
        and selects(budget["spec"]["selector"], pod["metadata"]["labels"])
    }


def kubelet(sim: Sim, pod: Manifest) -> bool:
    """Advances a Pod by one step: schedules it, starts it, updates its status or completes its deletion."""
    meta, name = pod["metadata"], pod["metadata"]["name"]
    node = pod["spec"].get("nodeName")
    if node is None:
        if "deletionTimestamp" in meta:
            del sim.objects[("Pod", name)]
            return True
        return _schedule(sim, pod)
    if ("Node", node) not in sim.objects or node in sim.nodes_off:
        return False  # No kubelet is running, so `nodes` handles this Pod.
    if "deletionTimestamp" in meta:
        if name in sim.stuck or meta.get("finalizers"):
            sim.unsynced.add(meta["uid"])
            return False
        del sim.objects[("Pod", name)]
        return True
    if name in sim.frozen:  # The member does not load the refreshed files.
        sim.unsynced.add(meta["uid"])
        return _set_status(sim, pod, _running(sim, pod))
    secret = names.admin_secret(meta["labels"][names.CLUSTER_LABEL])
    if tokens := tokens_in(sim.objects.get(("Secret", secret))):
        # The mounted files follow the Secret, and outlive its deletion.
        sim.tokens[meta["uid"]] = tuple(tokens.values())
    sim.unsynced.discard(meta["uid"])
    late = name in sim.old_files and meta["uid"] in sim.certificates
    if stage_of_template(pod) and not late and (files := tls.files_of(sim, meta["labels"][names.CLUSTER_LABEL])):
        loaded = sim.certificates.get(meta["uid"], files)  # A member keeps its CAs if their file is missing or empty.
        sim.certificates[meta["uid"]] = files._replace(user_cas=files.user_cas or loaded.user_cas)
    if meta["uid"] not in sim.tokens or (stage_of_template(pod) and meta["uid"] not in sim.certificates):
        return _set_status(sim, pod, _pending([{"type": "PodScheduled", "status": "True"}]))
    return _set_status(sim, pod, _running(sim, pod))


def _schedule(sim: Sim, pod: Manifest) -> bool:
    name = pod["metadata"]["name"]
    claim = sim.objects.get(("PersistentVolumeClaim", f"data-{name}"))
    node = why = None
    if claim is None:
        why = f'persistentvolumeclaim "data-{name}" not found'
    elif "volumeName" not in claim["spec"] and claim["spec"]["storageClassName"] not in CLASSES:
        why = f'storageclass.storage.k8s.io "{claim["spec"]["storageClassName"]}" not found'
    elif "volumeName" not in claim["spec"] and not sim.has_free_volumes:
        why = "0/3 nodes are available: 3 node(s) didn't find available persistent volumes to bind."
    elif _needs_too_much(pod):
        why = "0/3 nodes are available: insufficient cpu."
    else:
        node = _node_for(sim, claim)
        why = None if node else "0/3 nodes are available: didn't match the volume's node affinity."
    if node is None:
        return _set_status(sim, pod, _pending([{"type": "PodScheduled", "status": "False", "message": why}]))
    pod["spec"]["nodeName"] = node
    sim.touch(pod)
    return True


def _node_for(sim: Sim, claim: Manifest | None) -> str | None:
    """Returns a Node that can use the PVC. An unbound PVC is bound on the usable Node with the fewest Pods."""
    assert claim is not None
    usable = [node for node in sim.node_names() if node not in sim.nodes_off and not _tainted(sim, node)]
    if sim.one_pod_per_node:
        taken = {pod["spec"].get("nodeName") for (kind, _), pod in sim.objects.items() if kind == "Pod"}
        usable = [node for node in usable if node not in taken]
    volume = sim.objects.get(("PersistentVolume", claim["spec"].get("volumeName", "")))
    if volume is not None:
        return next((node for node in sorted(usable) if can_use(sim.objects[("Node", node)], volume)), None)
    if "volumeName" in claim["spec"]:
        return None
    load = dict.fromkeys(usable, 0)
    for (kind, _), pod in sim.objects.items():
        if kind == "Pod" and pod["spec"].get("nodeName") in load:
            load[pod["spec"]["nodeName"]] += 1
    if not load:
        return None
    node = min(sorted(load), key=lambda n: load[n])
    sim.bind(claim, node)
    return node


def can_use(node: Manifest, volume: Manifest) -> bool:
    terms = volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"]
    (one,) = terms[0]["matchExpressions"]
    return node["metadata"]["labels"].get(one["key"]) in one["values"]


def host_of(volume: Manifest) -> str:
    """Returns the Node of a local volume, even if that Node is deleted, or an empty string for a network disk."""
    (one,) = volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"][0]["matchExpressions"]
    return str(one["values"][0]) if one["key"] == HOSTNAME else ""


def _tainted(sim: Sim, node: str) -> bool:
    manifest = sim.objects.get(("Node", node))
    return bool(manifest is None or manifest["spec"].get("taints") or manifest["spec"].get("unschedulable"))


def _needs_too_much(pod: Manifest) -> bool:
    requests = pod["spec"]["containers"][0].get("resources", {}).get("requests", {})
    return str(requests.get("cpu", "0")) in ("100", "1000")


def _pending(conditions: list[Manifest], **more: Any) -> Manifest:
    return {"phase": "Pending", "conditions": [{"type": "Ready", "status": "False"}, *conditions], **more}


def _waiting(reason: str) -> list[Manifest]:
    return [{"name": "oarlock", "ready": False, "state": {"waiting": {"reason": reason}}}]


def _running(sim: Sim, pod: Manifest) -> Manifest:
    name, image = pod["metadata"]["name"], pod["spec"]["containers"][0]["image"]
    scheduled = {"type": "PodScheduled", "status": "True"}
    address = {"podIP": pod["status"].get("podIP") or sim.address(name)}
    if sim.fails_to_pull(pod):
        return _pending([scheduled], containerStatuses=_waiting("ImagePullBackOff"), **address)
    if ended := _immediate_exit(sim, pod):
        containers = [{**_waiting("CrashLoopBackOff")[0], "restartCount": 1, "lastState": {"terminated": ended}}]
        status = {"phase": "Running", "containerStatuses": containers, **address}
        return {**status, "conditions": [{"type": "Ready", "status": "False"}, scheduled]}
    if sim.crashing(image):
        status = {"phase": "Running", "containerStatuses": _waiting("CrashLoopBackOff"), **address}
        return {**status, "conditions": [{"type": "Ready", "status": "False"}, scheduled]}
    ended = _ended(sim, pod) if sim.crashing_late(image) else {}
    ok = "True" if sim.is_ready(name) and not ended.pop("now", False) else "False"
    return {"phase": "Running", **address, **ended, "conditions": [{"type": "Ready", "status": ok}, scheduled]}


def _immediate_exit(sim: Sim, pod: Manifest) -> Manifest:
    """Returns how the member's container ends whenever it starts, or nothing if it keeps running."""
    container, created = pod["spec"]["containers"][0], pod["metadata"]["creationTimestamp"]
    if pod["metadata"]["name"] in sim.out_of_memory:  # The kubelet restarts a container at least every five minutes.
        return {"exitCode": 137, "reason": "OOMKilled", "finishedAt": sim.stamp(sim.now // 300 * 300)}
    if "broken" not in container["image"]:
        return {}
    output = (
        {"message": f"{CRASH_OUTPUT}\n"} if container.get("terminationMessagePolicy") == "FallbackToLogsOnError" else {}
    )
    return {"exitCode": 1, "reason": "Error", "finishedAt": created, **output}


def _ended(sim: Sim, pod: Manifest) -> Manifest:
    """Returns the status fields of a container that crashes every `LATE_SECONDS`. `now` marks a new crash."""
    ends = sim.ends.setdefault(pod["metadata"]["uid"], [sim.now])
    now = sim.now - ends[-1] >= LATE_SECONDS
    if now:
        ends.append(sim.now)
    if len(ends) == 1:
        return {}
    terminated = {"exitCode": 1, "reason": "Error", "finishedAt": sim.stamp(ends[-1])}
    container = {"name": "oarlock", "restartCount": len(ends) - 1, "lastState": {"terminated": terminated}}
    return {"containerStatuses": [container], "now": now}


def _set_status(sim: Sim, pod: Manifest, status: Manifest) -> bool:
    before = {c["type"]: c for c in pod["status"].get("conditions", [])}
    for one in status["conditions"]:
        was = before.get(one["type"], {})
        same = was.get("status") == one["status"]
        one["lastTransitionTime"] = was.get("lastTransitionTime", sim.stamp()) if same else sim.stamp()
    if pod["status"] == status:
        return False
    pod["status"] = status
    sim.touch(pod)
    return True


def volumes(sim: Sim) -> bool:
    """Releases the terminating PVCs that no Pod uses, and deletes those that have no finalizer left."""
    moved = False
    for key, claim in list(sim.objects.items()):
        if key[0] != "PersistentVolumeClaim" or "deletionTimestamp" not in claim["metadata"]:
            continue
        finalizers = claim["metadata"].get("finalizers", [])
        if PROTECTION in finalizers and ("Pod", key[1].removeprefix("data-")) not in sim.objects:
            claim["metadata"]["finalizers"] = finalizers = [f for f in finalizers if f != PROTECTION]
            sim.touch(claim)
            moved = True
        if not finalizers:
            del sim.objects[key]
            sim.objects.pop(("PersistentVolume", claim["spec"].get("volumeName", "")), None)
            moved = True
    return moved


def nodes(sim: Sim) -> bool:
    """Taints unreachable Nodes, and updates or deletes the Pods of unreachable and deleted Nodes."""
    moved = False
    for node in sim.node_names():
        moved |= _taint(sim, node, off=node in sim.nodes_off)
    for key, pod in list(sim.objects.items()):
        node = pod["spec"].get("nodeName") if key[0] == "Pod" else None
        if node is None:
            continue
        manifest = sim.objects.get(("Node", node))
        if manifest is None:
            del sim.objects[key]  # pod garbage collection
            moved = True
        elif node in sim.nodes_off:
            sim.unsynced.add(pod["metadata"]["uid"])
            keys = {taint["key"] for taint in manifest["spec"].get("taints", [])}
            if OUT_OF_SERVICE in keys:
                del sim.objects[key]
                moved = True
                continue
            conditions = [{"type": "Ready", "status": "False"}, {"type": "PodScheduled", "status": "True"}]
            moved |= _set_status(sim, pod, {**pod["status"], "conditions": conditions})
            late = sim.now - sim.nodes_off[node] > UNREACHABLE_SECONDS
            if late and "deletionTimestamp" not in pod["metadata"]:
                sim.mark_deleted(pod)
                moved = True
    return moved


def _taint(sim: Sim, node: str, *, off: bool) -> bool:
    manifest = sim.objects[("Node", node)]
    ready_ = {"type": "Ready", "status": "Unknown" if off else "True"}
    taints = [taint for taint in manifest["spec"].get("taints", []) if taint["key"] != UNREACHABLE]
    if off:
        taints.append({"key": UNREACHABLE, "effect": "NoExecute"})
    if manifest["status"]["conditions"] == [ready_] and manifest["spec"].get("taints", []) == taints:
        return False
    manifest["status"]["conditions"], manifest["spec"]["taints"] = [ready_], taints
    sim.touch(manifest)
    return True
