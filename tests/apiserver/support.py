"""Manifests and assertions for the tests against a real API server."""

import json
import re
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.operator.builders import NAME
from tests.support.waiting import async_wait_until

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.job_protocol import JobOutcome
from oarlock_operator.controller import observe
from oarlock_operator.controller.namespace_limits import choose_defaults
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.planner import pod_templates
from oarlock_operator.resources.statefulset import build_sample_pod
from oarlock_operator.state.observed import ObservedState


def manifest(port: Port, api: str, kind: str, name: str = "demo", /, **more: Any) -> Manifest:
    meta = {"name": name, "namespace": port.namespace, **more.pop("metadata", {})}
    return {"apiVersion": api, "kind": kind, "metadata": meta, **more}


def cluster(port: Port, replicas: int = 3, **more: Any) -> Manifest:
    return manifest(port, names.API_VERSION, names.KIND, spec={"replicas": replicas}, **more)


def reference(live: Manifest, **changed: str) -> Manifest:
    """What of an object names it in a deletion."""
    meta = {key: live["metadata"][key] for key in ("name", "namespace", "uid", "resourceVersion")}
    return {"apiVersion": live["apiVersion"], "kind": live["kind"], "metadata": meta | changed}


async def pod(port: Port, name: str = "demo-0", *, ready: bool = True) -> Manifest:
    """On a node, so that it ends only when its kubelet says so."""
    spec = {"nodeName": "node-0", "containers": [{"name": "oarlock", "image": "a:1"}]}
    await port.kube.create(manifest(port, "v1", "Pod", name, metadata={"labels": {"a": "b"}}, spec=spec))
    return await becomes(port, name, ready=ready)


async def becomes(port: Port, name: str, *, ready: bool) -> Manifest:
    conditions = [{"type": "Ready", "status": "True" if ready else "False"}]
    status = {"phase": "Running", "conditions": conditions}
    pod = manifest(port, "v1", "Pod", name, status=status)
    return await port.kube.apply(pod, manager="kubelet", subresource="status")


async def live(port: Port, like: Manifest) -> Manifest | None:
    return await port.kube.get(like["apiVersion"], like["kind"], port.namespace, like["metadata"]["name"])


async def refused(call: Any, *statuses: int) -> None:
    with pytest.raises(KubeError) as error:
        await call
    assert error.value.status in statuses, error.value


def asking(port: Port, **spec: Any) -> Manifest:
    made = cluster(port)
    return {**made, "spec": {**made["spec"], **spec}}


APPLY = {"content-type": "application/apply-patch+yaml"}
DRY_RUN = {"dryRun": "All", "fieldManager": "test", "fieldValidation": "Strict", "force": "true"}


def assert_accepted(server: ApiServer, manifest: Manifest, text: str = "") -> None:
    """Sends the object, and the pod that its controller would create, as a dry run with strict validation.

    `text` is its YAML. The API server must parse that itself, because Python and Go disagree about what is a string.
    """
    text = text or json.dumps(manifest)
    api, meta, kind = manifest["apiVersion"], manifest["metadata"], manifest["kind"].lower()
    inside = f"/namespaces/{meta['namespace']}" if "namespace" in meta else ""
    plural = kind.removesuffix("y") + "ies" if kind.endswith("y") else f"{kind}s"
    path = f"/{'apis' if '/' in api else 'api'}/{api}{inside}/{plural}/{meta['name']}"
    response = server.http.patch(path, params=DRY_RUN, headers=APPLY, content=text)
    assert response.is_success, f"{response.text}\n{text[:5000]}"
    if kind == "service":  # Kubernetes 1.33 is stricter about these names than the version that runs here.
        assert re.fullmatch("[a-z][-a-z0-9]*", meta["name"])
    if kind in ("statefulset", "job", "deployment"):
        assert_accepted(server, pod_of(response.json()))


def pod_of(controller: Manifest) -> Manifest:
    name, pod = controller["metadata"]["name"], controller["spec"]["template"]
    meta = {**pod["metadata"], "name": f"{name[:57]}-bcdfg", "namespace": controller["metadata"]["namespace"]}
    spec = pod["spec"]
    if controller["kind"] == "StatefulSet":
        last = names.pod(name, 9)  # The highest ordinal is that of a temporary member in a cluster of nine.
        labels = {"controller-revision-hash": f"{name}-{'b' * 10}", "statefulset.kubernetes.io/pod-name": last}
        meta |= {"name": last, "labels": meta["labels"] | labels}
        data = {"name": "data", "persistentVolumeClaim": {"claimName": names.claim(name, 9)}}
        spec = spec | {"hostname": last, "subdomain": controller["spec"]["serviceName"]}
        spec["volumes"] = [data, *spec["volumes"]]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": spec}


MERGE = {"content-type": "application/merge-patch+json"}
DEFAULT = {"cpu": "100m", "memory": "128Mi"}


async def first_pod(port: Port, **spec: Manifest) -> Manifest:
    """Returns the first pod of a new cluster as the API server admits it. Raises KubeError if it is rejected."""
    world = ObservedState(observe.parse_cluster(await port.kube.apply(asking(port, **spec))), default_image="a:1")
    world = replace(world, new_defaults=await choose_defaults(port.kube, world))
    return await port.kube.create(
        build_sample_pod("demo", port.namespace, pod_templates.render_spec(world)), dry_run=True
    )


def requests(pod: Manifest) -> Manifest:
    return dict(pod["spec"]["containers"][0]["resources"].get("requests", {}))


def raftuser(real: Port, name: str = "web", **rights: list[str]) -> Manifest:
    return manifest(real, names.API_VERSION, names.USER_KIND, name, spec={"cluster": {"name": NAME}, **rights})


class Passes:
    """Of one cluster: how often it was woken."""

    def __init__(self) -> None:
        self.woken = 0
        self.closed = False

    async def reconcile(self, *, woken: bool) -> float | None:
        self.woken += woken
        return 600.0

    async def close(self) -> None:
        self.closed = True


until = partial(async_wait_until, seconds=60)


S3 = {"bucket": "backups", "endpoint": "http://127.0.0.1:1", "credentialsSecretName": "s3"}
SPEC: dict[str, Any] = {"cluster": {"name": "demo"}, "destination": {"s3": S3}}
TAKEN = {"backup": "b", "uid": "u", "cluster": "demo", "file": "f", "size_bytes": 9, "sha256": "a", "index": 2**40}
TAKEN |= {"term": 3, "cluster_id": "c", "version": "1", "source": "s", "taken_at": "t"}


def backup(real: Port, name: str = "one", **more: Any) -> Manifest:
    return manifest(real, names.API_VERSION, names.BACKUP_KIND, name, spec={**SPEC, **more})


async def ends(real: Port, name: str, outcome: JobOutcome) -> None:
    """The Job, and its pod with these last words."""
    job = await real.kube.get("batch/v1", "Job", real.namespace, name)
    assert job is not None, f"there is no Job {name}"
    stamp = job["metadata"]["creationTimestamp"]
    owner = {"apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": job["metadata"]["uid"]}
    containers = [{"name": "backup", "image": "a:1"}]
    meta = {"labels": job["spec"]["template"]["metadata"]["labels"], "ownerReferences": [owner]}
    await real.kube.create(manifest(real, "v1", "Pod", f"{name}-x", metadata=meta, spec={"containers": containers}))
    ended = {"terminated": {"exitCode": 0, "message": outcome.model_dump_json(exclude_defaults=True)}}
    container_status = {
        "name": "backup",
        "image": "a:1",
        "imageID": "a",
        "ready": False,
        "restartCount": 0,
        "state": ended,
    }
    status: Manifest = {"phase": "Succeeded", "containerStatuses": [container_status]}
    await real.kube.apply(manifest(real, "v1", "Pod", f"{name}-x", status=status), subresource="status")
    times = {"lastProbeTime": stamp, "lastTransitionTime": stamp}
    done = [{"type": kind, "status": "True", **times} for kind in ("SuccessCriteriaMet", "Complete")]
    status = {"startTime": stamp, "completionTime": stamp, "succeeded": 1, "conditions": done}
    await real.kube.apply(manifest(real, "batch/v1", "Job", name, status=status), subresource="status")


async def available(real: Port, name: str = "demo", cluster_id: str = "c") -> None:
    """Writes the status of the RaftCluster as its own loop would."""
    condition = {
        "type": "Available",
        "status": "True",
        "reason": "QuorumHealthy",
        "message": "",
        "observedGeneration": 1,
    }
    status: Manifest = {"conditions": [{**condition, "lastTransitionTime": "2026-01-01T00:00:00Z"}]}
    status |= {"bootstrap": {"seed": f"{name}-0", "nodeID": f"{name}-0-a", "clusterID": cluster_id}}
    await real.kube.apply(manifest(real, names.API_VERSION, names.KIND, name, status=status), subresource="status")
