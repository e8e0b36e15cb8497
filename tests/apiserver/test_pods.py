"""What a user may ask of the members' pods: refused where it is the operator's, checked before anybody is restarted."""

import pathlib
import time
from typing import Any

import pytest
import yaml
from tests.apiserver.conftest import Port
from tests.apiserver.schema_values import SIDECAR
from tests.apiserver.server import ApiServer
from tests.apiserver.support import MERGE, asking, cluster, refused, until
from tests.operator.controller.support import running
from tests.support.releases import RELEASED, V0_3_0, extract

from oarlock_operator import crd, names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller import observe
from oarlock_operator.controller.pod_admission_check import find_template_rejection
from oarlock_operator.controller.reconcile_errors import KEPT_FIELDS
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.k8s.status_writes import apply_status
from oarlock_operator.resources import statefulset
from oarlock_operator.resources.common import covers
from oarlock_operator.state.observed import ObservedState, Pod

DEFINITION = f"/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{names.PLURAL}.{names.GROUP}"
FILE = "charts/oarlock-operator/files/raftclusters.yaml"
ZONES = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "ScheduleAnyway"}
COMPLETE: Manifest = {
    "labels": {"team": "a"},
    "annotations": {"prometheus.io/scrape": "false"},
    "nodeSelector": {"disk": "fast"},
    "tolerations": [{"key": "db", "operator": "Exists"}],
    "affinity": {"nodeAffinity": {"preferredDuringSchedulingIgnoredDuringExecution": []}},
    "topologySpreadConstraints": [ZONES],
    "priorityClassName": "system-node-critical",
    "serviceAccountName": "mine",
    "imagePullSecrets": [{"name": "registry"}],
    "securityContext": {},
    "containerSecurityContext": {"runAsNonRoot": True},
    "env": [{"name": "OARLOCK_MACHINE", "value": "bank:Bank"}, {"name": "MY_OARLOCK_X", "value": ""}],
    "volumes": [{"name": "extra", "emptyDir": {"sizeLimit": "1024Mi"}}],
    "volumeMounts": [{"name": "extra", "mountPath": "/database", "readOnly": False}],
}
OLD: Manifest = {  # as the oldest release had it, each field
    "replicas": 2,
    "image": "a:1",
    "storage": {
        "size": "0.5Gi",
        "storageClassName": "",
        "retention": {"whenDeleted": "Delete", "whenScaled": "Delete"},
    },
    "resources": {"requests": {"cpu": 1}, "limits": {"memory": "1Gi"}},
    "minReadySeconds": 0,
    "snapshots": {"entries": 100, "intervalSeconds": 30},
}


@pytest.mark.parametrize(
    "pod",
    [
        {"labels": {"oarlock.dev/cluster": "other"}},
        {"labels": {"app.kubernetes.io/name": "other"}},
        {"annotations": {"oarlock.dev/tls": "Off"}},
        {"env": [{"name": "OARLOCK_ENDPOINTS", "value": "x"}]},
        {"env": [{"name": "POD_NAME", "value": "x"}]},
        {"env": [{"name": "A"}, {"name": "A"}]},
        {"volumes": [{"name": "data", "emptyDir": {}}]},
        {"volumeMounts": [{"name": "extra", "mountPath": "/data/wal"}]},
        {"volumeMounts": [{"name": "extra", "mountPath": "/etc/oarlock/token"}]},
    ],
    ids=str,
)
async def test_pod_settings_that_the_operator_owns_are_rejected_with_422(real: Port, pod: Manifest) -> None:
    await refused(real.kube.create(asking(real, pod=pod)), 422)


def sidecars(*containers: Manifest) -> Manifest:
    return {"pod": {"extraContainers": [{"name": "second", "image": "a:1", **fields} for fields in containers]}}


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (sidecars({"name": "oarlock"}), "container name oarlock is reserved"),
        (sidecars({}, {}), "Duplicate value"),
        (sidecars({"ports": [{"containerPort": 2381}]}), "2381 are reserved"),
        (sidecars({"ports": [{"containerPort": 1, "name": "ops"}]}), "ops are reserved"),
        (sidecars(SIDECAR, {"ports": [{"containerPort": 9000}]}), "the same port"),
        (sidecars(SIDECAR, {"ports": [{"containerPort": 1, "name": "agent"}]}), "the same port"),
        (sidecars({"volumeMounts": [{"name": "data", "mountPath": "/x"}]}), "must set readOnly"),
        (sidecars({"volumeMounts": [{"name": name, "mountPath": "/x"} for name in "ab"]}), "Duplicate value"),
        ({"networkPolicy": {"clientsFrom": [{}]}}, "each source must have"),
        ({"networkPolicy": {"metricsFrom": [{"ipBlock": {"cidr": "192.0.2.1"}}]}}, "cidr"),
    ],
)
async def test_invalid_sidecar_or_source_is_rejected_with_its_cause(real: Port, spec: Manifest, message: str) -> None:
    with pytest.raises(KubeError, match=message):
        await real.kube.create(asking(real, **spec))


async def test_pod_and_service_settings_are_stored_without_pruning(real: Port) -> None:
    made = await real.kube.create(asking(real, pod=COMPLETE, service={"perPod": {"type": "NodePort"}}))
    assert made["spec"]["pod"] == COMPLETE
    assert made["spec"]["service"] == {"type": "ClusterIP", "perPod": {"type": "NodePort"}}


# ---- whatever was stored before


def serve(server: ApiServer, namespace: str, definition: Manifest, mark: str) -> None:
    """Put this definition in the place of the other; returns when the API server goes by it, which a mark tells."""
    now = server.http.get(DEFINITION).json()
    schema = definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]
    schema["properties"]["mark"] = {"type": "string", "enum": [mark]}
    server.http.put(DEFINITION, json={**now, "spec": definition["spec"]}).raise_for_status()
    probe = {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": {"name": "probe"}, "spec": {"mark": mark}}
    where = f"/apis/{names.API_VERSION}/namespaces/{namespace}/{names.PLURAL}?dryRun=All"
    deadline = time.monotonic() + 30
    while server.http.post(where, json=probe).json().get("spec", {}).get("mark") != mark:
        assert time.monotonic() < deadline, "the API server does not take the definition up"
        time.sleep(0.05)


@pytest.mark.parametrize("release", RELEASED)
async def test_cluster_stored_by_an_earlier_release_can_be_changed_and_deleted(
    server: ApiServer, real: Port, tmp_path: pathlib.Path, release: str
) -> None:
    extract(release, tmp_path, FILE)
    try:
        serve(server, real.namespace, yaml.safe_load((tmp_path / FILE).read_text()), release)
        made = await real.kube.create({**cluster(real), "spec": OLD})
        assert made["spec"]["storage"] == OLD["storage"]
    finally:
        serve(server, real.namespace, crd.build_cluster_definition(), f"after-{release}")
    body = cluster(real, status={"leader": "demo-0"})
    applied = await real.kube.apply(body, manager=names.STATUS_MANAGER, subresource="status")
    assert covers(applied["spec"], made["spec"])
    changed = await real.kube.apply({**cluster(real), "spec": {"pod": {"labels": {"team": "a"}}}})
    assert covers(changed["spec"], {**made["spec"], "pod": {"labels": {"team": "a"}}})
    await real.kube.delete(changed, unchanged=True)
    assert await real.kube.get(names.API_VERSION, names.KIND, real.namespace, "demo") is None


@pytest.mark.parametrize("release", [RELEASED[0], V0_3_0])
async def test_status_is_written_with_the_definition_of_an_earlier_release(
    server: ApiServer, real: Port, tmp_path: pathlib.Path, release: str
) -> None:
    sim, _ = await running(3)
    status = {key: value for key, value in sim.objects[names.KIND, "demo"]["status"].items() if key in KEPT_FIELDS}
    status |= {"authLeftEnabled": True, "machineVersion": 2}
    extract(release, tmp_path, FILE)
    try:
        serve(server, real.namespace, yaml.safe_load((tmp_path / FILE).read_text()), f"status-{release}")
        await real.kube.create(cluster(real))
        stored = await apply_status(real.kube, cluster(real, status=status))
        await refused(apply_status(real.kube, cluster(real, status={"observedGeneration": -1})), 422)
        await real.kube.delete(stored, unchanged=False)
    finally:
        serve(server, real.namespace, crd.build_cluster_definition(), f"after-status-{release}")
    assert "knownRevision" in status.keys() - stored["status"].keys()
    assert (stored["status"]["conditions"], len(stored["status"]["members"])) == (status["conditions"], 3)


# ---- what Kubernetes says of a template


async def world(port: Port, before: Manifest | None = None, **after: Any) -> ObservedState:
    """A cluster with one pod, whose spec changes from one thing to the other; the StatefulSet is as before."""
    first = observe.parse_cluster(await port.kube.apply(asking(port, **(before or {}))))
    made = statefulset.build_statefulset(first, 1, statefulset.build_template(first, "a:1"), None)
    live = await port.kube.apply(made)
    assert covers(live, made), "a quiet cluster would be written to for ever"
    second = observe.parse_cluster(await port.kube.apply(asking(port, **after)))
    pod = Pod("demo-0", "1", 0, "", ready=True, terminating=False)
    return ObservedState(second, statefulset=live, pods=(pod,), default_image="a:1")


@pytest.mark.parametrize(
    ("spec", "why"),
    [
        ({"pod": {**COMPLETE, "priorityClassName": "nope"}}, "no PriorityClass with name nope was found"),
        ({"pod": {"tolerations": [{"kee": "db"}]}}, "kee"),
        ({"pod": {"tolerations": [{"key": "db", "operator": "Is"}]}}, "operator"),
        ({"pod": {"labels": {"team": "a b"}}}, "a valid label must"),
        ({"pod": {"volumeMounts": [{"name": "nope", "mountPath": "/x"}]}}, "nope"),
        ({"resources": {"requests": {"cpu": "2"}, "limits": {"cpu": "1"}}}, "must be less than or equal to cpu limit"),
        ({"pod": {**COMPLETE, "priorityClassName": ""}}, ""),
        (sidecars({"comand": ["sh"]}), "comand"),
        (sidecars({"volumeMounts": [{"name": "nope", "mountPath": "/x"}]}), "nope"),
        ({}, ""),
    ],
    ids=str,
)
async def test_dry_run_detects_a_rejected_pod_template_without_creating_a_pod(
    real: Port, spec: Manifest, why: str
) -> None:
    rejection = await find_template_rejection(real.kube, await world(real, **spec))
    assert why in rejection if why else not rejection, rejection
    assert await real.kube.list("v1", "Pod", real.namespace) == [], "it only asked"


async def test_dry_run_detects_pod_security_violations_and_exceeded_quotas(server: ApiServer, real: Port) -> None:
    """Of the first it only warns in a StatefulSet. The second has room for a pod in the place of another."""
    label = {"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}}
    merge = {"content-type": "application/merge-patch+json"}
    server.http.patch(f"/api/v1/namespaces/{real.namespace}", json=label, headers=merge).raise_for_status()
    assert "violates PodSecurity" in await find_template_rejection(
        real.kube, await world(real, pod={"containerSecurityContext": {}})
    )
    full = {"pods": "1", "requests.cpu": "1"}
    quotas = f"/api/v1/namespaces/{real.namespace}/resourcequotas"
    server.make(quotas, {"metadata": {"name": "full"}, "spec": {"hard": full}})
    status = {"status": {"hard": full, "used": full}}
    server.http.patch(f"{quotas}/full/status", json=status, headers=merge).raise_for_status()
    one, two = ({"resources": {"requests": {"cpu": cpu}}} for cpu in ("1", "1500m"))
    label_only = await world(real, before=one, **one, pod={"labels": {"team": "a"}})
    assert await find_template_rejection(real.kube, label_only) == ""
    assert "exceeded quota: full" in await find_template_rejection(real.kube, await world(real, before=one, **two))


async def test_sidecars_count_toward_the_quota(server: ApiServer, real: Port) -> None:
    path, hard = f"/api/v1/namespaces/{real.namespace}", {"requests.cpu": "1700m"}
    limits = [{"type": "Container", "defaultRequest": {"cpu": "300m"}}]
    server.make(f"{path}/limitranges", {"metadata": {"name": "defaults"}, "spec": {"limits": limits}})
    server.make(f"{path}/resourcequotas", {"metadata": {"name": "cpu"}, "spec": {"hard": hard}})
    status = {"status": {"hard": hard, "used": {"requests.cpu": "1500m"}}}
    server.http.patch(f"{path}/resourcequotas/cpu/status", json=status, headers=MERGE).raise_for_status()
    member = {"resources": {"requests": {"cpu": "1"}}}

    async def is_over_quota(**requests: str) -> bool:
        after = sidecars(SIDECAR, {"resources": {"requests": requests}})
        changed = await world(real, member | sidecars(SIDECAR), **member, **after)
        return "exceeded quota" in await find_template_rejection(real.kube, changed)

    await until(lambda: is_over_quota(cpu="201m"))  # Admission reads the quota from a cache.
    assert await is_over_quota()
    assert not await is_over_quota(cpu="200m")


async def test_service_account_can_be_removed_from_the_pod_template(real: Port) -> None:
    """The API server keeps a copy of the field under its old name, and would restore it from there."""
    seen = await world(real, before={"pod": COMPLETE})
    assert seen.statefulset is not None
    assert seen.statefulset["spec"]["template"]["spec"]["serviceAccountName"] == "mine"
    wanted = statefulset.build_statefulset(
        seen.cluster, 1, statefulset.build_template(seen.cluster, "a:1"), seen.statefulset
    )
    now = await real.kube.apply(wanted)
    assert covers(now, wanted)
    assert "serviceAccountName" not in now["spec"]["template"]["spec"]
    again = await real.kube.get("apps/v1", "StatefulSet", real.namespace, "demo")
    assert again is not None
    assert "serviceAccountName" not in again["spec"]["template"]["spec"]
