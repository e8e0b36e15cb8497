"""Kubernetes objects and stored backups for the tests of `kubectl raft`."""

import hashlib
import os
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from rich.console import Console
from tests.operator.builders import NAME, NAMESPACE, configuration, member_status
from tests.operator.fake import admin_api
from tests.operator.fake.cluster import Sim

from oarlock_kubectl.observed_state import ObservedCluster, OutsideNamespace
from oarlock_kubectl.render import render_tree
from oarlock_operator import names
from oarlock_operator.backups.job_protocol import MANIFEST, BackupManifest
from oarlock_operator.backups.listing_format import CatalogEntry
from oarlock_operator.resources.admin_secret import TOKEN, tokens_in
from oarlock_operator.resources.placement import ZONE

NOW = datetime(2026, 12, 1, 12, tzinfo=UTC)
THREE = configuration(range(3))


def stamp(seconds_ago: float = 0) -> str:
    return (NOW - timedelta(seconds=seconds_ago)).isoformat().replace("+00:00", "Z")


def thing(kind: str, name: str, spec: Mapping[str, Any], status: Mapping[str, Any], **meta: Any) -> dict[str, Any]:
    labels = {names.CLUSTER_LABEL: NAME, "app.kubernetes.io/name": "oarlock"}
    metadata = {"name": name, "namespace": NAMESPACE, "labels": labels, **meta}
    return {"kind": kind, "metadata": metadata, "spec": spec, "status": status}


def pod(number: int, status: Mapping[str, Any] | None = None, **meta: Any) -> dict[str, Any]:
    ready = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    spec = {"nodeName": f"node-{number}", "containers": [{"name": "oarlock", "image": "oarlock/node:9"}]}
    return thing("Pod", f"{NAME}-{number}", spec, status or ready, **meta)


def claim(number: int, phase: str = "Bound", **meta: Any) -> dict[str, Any]:
    status = {"phase": phase, "capacity": {"storage": "10Gi"}}
    return thing("PersistentVolumeClaim", f"data-{NAME}-{number}", {}, status, **meta)


def budget(name: str = NAME, allowed: int = 1) -> dict[str, Any]:
    selector = {"matchLabels": {names.CLUSTER_LABEL: NAME}}
    return thing("PodDisruptionBudget", name, {"selector": selector}, {"disruptionsAllowed": allowed})


def node(number: int, **spec: Any) -> dict[str, Any]:
    return thing("Node", f"node-{number}", spec, {"conditions": [{"type": "Ready", "status": "True"}]})


def beat(name: str, seconds_ago: float) -> dict[str, Any]:
    return thing("Lease", name, {"renewTime": stamp(seconds_ago)}, {})


def condition(kind: str, status: str, reason: str) -> dict[str, Any]:
    more = {"message": f"{reason} it is.", "observedGeneration": 1, "lastTransitionTime": stamp()}
    return {"type": kind, "status": status, "reason": reason, **more}


def deployment(ready: int = 1, version: str = "0.2.0", only: str = "", replicas: int = 1) -> dict[str, Any]:
    env = [{"name": "OARLOCK_OPERATOR_WATCH_NAMESPACE", "value": only}] if only else []
    spec = {"replicas": replicas, "template": {"spec": {"containers": [{"name": "operator", "env": env}]}}}
    labels = {"app.kubernetes.io/version": version}
    return thing("Deployment", "oarlock-operator", spec, {"readyReplicas": ready}, labels=labels)


GOOD = [condition("Available", "True", "QuorumHealthy"), condition("Progressing", "False", "Idle")]
HEALTHY = ObservedCluster(
    cluster=thing("RaftCluster", NAME, {"replicas": 3, "storage": {"size": "10Gi"}}, {"conditions": GOOD}),
    now=NOW,
    pods=tuple(pod(n) for n in range(3)),
    claims=tuple(claim(n) for n in range(3)),
    budgets=(budget(),),
    lease=beat(names.lease(NAME), 4),
    statuses={f"{NAME}-{n}": member_status(n, THREE, 0) for n in range(3)},
    surroundings=OutsideNamespace(
        operators=(deployment(),),
        definition=thing("CustomResourceDefinition", "raftclusters.oarlock.dev", {}, {}),
        nodes=tuple(node(n) for n in range(3)),
        heartbeats=tuple(beat(f"node-{n}", n) for n in range(3)),
    ),
)


def changed(**parts: Any) -> ObservedCluster:
    """Its RaftCluster, with other metadata, spec or status."""
    return replace(
        HEALTHY, cluster={**HEALTHY.cluster, **{key: {**HEALTHY.cluster[key], **parts[key]} for key in parts}}
    )


def placed(zones, spec=None, last_node=None, size=3):
    """Node N is in the zone `zones[N]`, and runs member N if that member exists. A dash means no zone."""
    nodes = [node(n) for n in range(len(zones))]
    for manifest, zone in zip(nodes, zones, strict=True):
        manifest["metadata"]["labels"] = {} if zone == "-" else {ZONE: zone}
    nodes[-1]["spec"] = last_node or {}
    pods = [pod(n, labels=names.labels("demo")) for n in range(size)]
    return replace(
        changed(spec={"replicas": size}),
        pods=tuple({**manifest, "spec": manifest["spec"] | (spec or {})} for manifest in pods),
        statuses={f"demo-{n}": member_status(n, configuration(range(size)), 1) for n in range(size)},
        surroundings=replace(HEALTHY.surroundings, nodes=tuple(nodes)),
    )


STALE = {"lease": beat(names.lease(NAME), 600)}


def dependent(kind: str, *conditions: tuple[str, str, str], cluster: str = NAME, age: float = 0, **meta: Any) -> Any:
    """A RaftBackup, RaftBackupSchedule or RaftUser."""
    status = {"conditions": [{**condition(*one), "lastTransitionTime": stamp(age)} for one in conditions]}
    return thing(kind, "x", {"cluster": {"name": cluster}}, status, creationTimestamp=stamp(age), **meta)


def having(*dependents: Any) -> ObservedCluster:
    return replace(HEALTHY, dependents=dependents)


def drawn(seen: ObservedCluster) -> str:
    console = Console(width=300)
    with console.capture() as text:
        console.print(render_tree(seen))
    return text.get()


@pytest.fixture
def kubectl(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The script records that it ran, and prints the file `output` in its directory."""
    script = tmp_path / "kubectl"
    script.write_text(f"#!/bin/sh\necho \"$@\" >> '{tmp_path}/calls'\ncat '{tmp_path}/output'\n")
    script.chmod(0o755)
    (tmp_path / "output").write_text("")
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    return tmp_path


SPEC = {
    "replicas": 5,
    "image": "example/counter:1",
    "storage": {"size": "20Gi"},
    "tls": {"secretName": "three-tls", "alternativeNames": ["raft.example.com"]},
    "auth": {"userNamespaces": ["app"]},
    "pod": {
        "securityContext": {},
        "env": [
            {"name": "OARLOCK_MACHINE", "value": "counter:Counter"},
            {"name": "DATABASE", "value": "hunter2"},
            {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "keys", "key": "a"}}},
        ],
    },
    "hibernated": True,
    "bootstrap": {"restore": {"s3": {"bucket": "old"}}},
}


def entry(day: int, origin: str = "prod/three", cluster_id: str = "a", revision: int = 0, **more: Any) -> CatalogEntry:
    """A complete backup with a manifest as release c3a9aec wrote it. The revision is the day, unless it is given."""
    namespace, _, cluster = origin.rpartition("/")
    fields = {"uid": "u", "file": "a.snapshot", "size_bytes": 1, "index": day, "term": 1, "version": "1", "source": "b"}
    taken = BackupManifest(
        backup=f"{namespace}/nightly" if namespace else "",
        cluster=cluster,
        cluster_id=cluster_id,
        revision=max(0, revision or day),
        sha256=hashlib.sha256(str(day).encode()).hexdigest(),
        taken_at=f"2026-01-{day:02}T00:00:00Z",
        **fields,
        **more,
    )
    return CatalogEntry(directory=f"{cluster}/{day:02}", state="Complete", taken=taken)


def put(root: Path, one: CatalogEntry) -> Path:
    assert one.taken is not None
    (root / one.directory).mkdir(parents=True)
    (root / one.directory / one.taken.file).write_bytes(b"x")
    (root / one.directory / MANIFEST).write_text(one.taken.model_dump_json())
    return root / one.directory


TIMES = {"observedGeneration": 1, "lastTransitionTime": "2026-01-01T00:00:00Z"}
AVAILABLE = {"type": "Available", "status": "True", "reason": "QuorumHealthy", "message": "It leads.", **TIMES}


def observe(sim: Sim) -> ObservedCluster:
    """Returns what the plugin would read from the fake cluster."""

    def of(kind):
        return tuple(item for (item_kind, _), item in sorted(sim.objects.items()) if item_kind == kind)

    # The command in a Pod sends the current token, which a frozen member may not have loaded.
    token = tokens_in(sim.objects.get(("Secret", names.admin_secret(NAME)))).get(TOKEN)
    locked_out = {name for name in sim.frozen if token not in sim.tokens[sim.pods()[name]["metadata"]["uid"]]}
    statuses = {pod["metadata"]["name"]: admin_api.status(sim, pod, disk) for pod, disk in sim.running()}
    return ObservedCluster(
        cluster=sim.objects[names.KIND, NAME],
        now=sim.wall(),
        pods=of("Pod"),
        claims=of("PersistentVolumeClaim"),
        lease={"spec": {"holderIdentity": "operator", "renewTime": sim.stamp()}},
        statuses={name: status for name, status in statuses.items() if name not in locked_out},
        query_errors=dict.fromkeys(sim.down, "kubectl exec timed out") | dict.fromkeys(locked_out, "wrong token"),
        surroundings=replace(HEALTHY.surroundings, nodes=of("Node"), heartbeats=()),
    )
