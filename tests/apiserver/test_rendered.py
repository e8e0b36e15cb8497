"""Every valid spec, name and Helm value renders objects that the real API server accepts.

The cases are seeded. OARLOCK_RENDER_SEEDS=N runs more of them.
"""

import json
import os
import pathlib
import random
import re
import shutil
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import pytest
import yaml
from tests.apiserver import schema_values
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.apiserver.support import asking, assert_accepted, pod_of
from tests.charts.rendering import CLUSTER, OPERATOR, template
from tests.e2e.cluster import until
from tests.operator import spec_cases

from oarlock_operator import crd, names
from oarlock_operator.api.archive import ArchiveStatus
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.status import Status
from oarlock_operator.archiver.observe import ArchiverObserver
from oarlock_operator.backups import observed_state
from oarlock_operator.backups.job_protocol import JobOrder
from oarlock_operator.backups.jobs import manifest as job_manifest
from oarlock_operator.controller import act, observe
from oarlock_operator.controller.namespace_limits import choose_defaults
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.k8s.client import Kube
from oarlock_operator.planner import children
from oarlock_operator.resources import client_secrets, pdb, statefulset
from oarlock_operator.state.archiver import ObservedArchiver
from oarlock_operator.state.observed import Cluster, ObservedState

SEEDS = range(int(os.environ.get("OARLOCK_RENDER_SEEDS", "16")))
VERSIONS = ("0.2.0", "0.2.0+c3a9aec1b2c3", "0.2.0-rc.1+" + "a." * 40 + "1", "0.2.0-rc.10+" + "a." * 40 + "1")


def spec_schema(plural: str) -> Any:
    return crd.DEFINITIONS[plural]()["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]


@pytest.fixture(scope="module", autouse=True)
def _prerequisites(server: ApiServer) -> None:
    """The kinds of the Prometheus Operator get no schema here; tests/charts checks them against the real ones."""
    server.make("/apis/scheduling.k8s.io/v1/priorityclasses", {"metadata": {"name": "2027"}, "value": 1})
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    for kind in ("ServiceMonitor", "PodMonitor", "PrometheusRule"):
        group, plural = "monitoring.coreos.com", f"{kind.lower()}s"
        spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}}
        versions = {"versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]}
        definition = {"metadata": {"name": f"{plural}.{group}"}, "spec": spec | versions}
        server.make("/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        until("it is served", partial(is_served, server, f"/apis/{group}/v1/{plural}"), 60)


def is_served(server: ApiServer, path: str) -> bool:
    return server.http.get(path).is_success


def namespace(server: ApiServer, rng: random.Random) -> str:
    name = schema_values.name(rng, 63, schema_values.NUMBERS)
    assert server.http.post("/api/v1/namespaces", json={"metadata": {"name": name}}).status_code in (201, 409)
    return name


async def create(kube: Kube, kind: str, namespace: str, name: str, spec: Manifest) -> Manifest:
    meta = {"name": name, "namespace": namespace}
    return await kube.create({"apiVersion": names.API_VERSION, "kind": kind, "metadata": meta, "spec": spec})


async def observe_archiver(kube: Kube, world: ObservedState) -> ObservedArchiver | None:
    """Observes the archiver as if `status.archive` had been written, after which its Deployment is created."""

    async def fetch_status(ip: str) -> None:
        raise AssertionError("no Pod runs")

    cluster = replace(world.cluster, status=Status(archive=ArchiveStatus(location="")))
    return await ArchiverObserver(kube, "oarlock/operator:1", fetch_status, lambda: 0.0)(
        replace(world, cluster=cluster), True
    )


async def create_children(kube: Kube, cluster: Cluster) -> ObservedState:
    """Performs the operator's own steps until nothing differs, which also shows that it does not write forever."""
    for _ in range(8):
        world = await observe.read_objects(kube, cluster.namespace, cluster.name, cluster.uid)
        assert world is not None
        world = replace(world, default_image="oarlock/node:1", operator_namespace="2027", now=1.8e9)
        world = replace(world, new_defaults=await choose_defaults(kube, world))
        world = replace(world, archiver=await observe_archiver(kube, world))
        if not (steps := children.plan_children(world, diagnose(world))):
            assert names.MUTATED_ANNOTATION not in str(children.list_live_children(world)), "there is no policy"
            return world
        for step in steps:
            await act.perform_child_step(step, world, kube)
    raise AssertionError(f"the operator keeps writing: {steps}")


def jobs(cluster: Cluster, raw: Manifest) -> Iterator[Manifest]:
    backup = observed_state.parse_backup(raw)
    for action in ("take", "delete", "find"):
        order = JobOrder(action=action, cluster=cluster.name, destination=backup.spec.destination)
        yield job_manifest.build_backup_job(
            observed_state.ObservedBackups(clusters={backup.spec.cluster.name: cluster}),
            backup,
            order,
            "oarlock/operator:1",
        )
    if cluster.spec.bootstrap is not None and (restore := cluster.spec.bootstrap.restore) is not None:
        order = JobOrder(action="restore", cluster=cluster.name, destination=restore, target=restore.target)
        yield job_manifest.build_restore_job(cluster, order, "oarlock/operator:1", restore.service_account_name)


@pytest.mark.parametrize("seed", SEEDS)
async def test_the_children_of_a_valid_cluster_are_accepted(server: ApiServer, real: Port, seed: int) -> None:
    rng, kube = random.Random(seed), real.kube
    where, spec = namespace(server, rng), schema_values.value(rng, spec_schema(names.PLURAL))
    raw = await create(kube, names.KIND, where, schema_values.name(rng, 40), spec)
    cluster = observe.parse_cluster(raw)
    world = await create_children(kube, cluster)
    assert world.statefulset is not None
    tls = cluster.spec.tls
    assert world.certified == (tls is None or (tls.mode != "Off" and not tls.secret_name))

    (claim,) = world.statefulset["spec"]["volumeClaimTemplates"]
    claim["metadata"] |= {"name": names.claim(cluster.name, 9), "namespace": where}
    backup = await create(
        kube,
        names.BACKUP_KIND,
        where,
        schema_values.name(rng, 52),
        schema_values.value(rng, spec_schema(names.BACKUP_PLURAL)),
    )
    others = [
        claim,
        pod_of(world.statefulset),
        pdb.build_budget(cluster, 2),
        client_secrets.build_secret(world, None, "token"),
    ]
    for manifest in (*others, *jobs(cluster, backup)):
        assert_accepted(server, manifest)
    for made in (raw, backup, *world.children.values()):  # Short names recur in other cases.
        await kube.delete(made, unchanged=False)


async def test_removing_a_field_restores_the_children(real: Port) -> None:
    """The API server keeps some values after their field is removed. The fake API server does not model this."""

    async def apply(spec: Manifest) -> Manifest:
        cluster = observe.parse_cluster(await real.kube.apply(asking(real, **spec)))
        world = await create_children(real.kube, cluster)
        template = statefulset.build_template(cluster, "a:1")  # No Pod runs here, so no rolling update writes it.
        updated = await real.kube.apply(statefulset.build_statefulset(cluster, 1, template, world.statefulset))
        live = world.children | {"StatefulSet/demo": updated}
        return {
            key: (child.get("spec"), child["metadata"]["annotations"] | {names.DESIRED_ANNOTATION: ""})
            for key, child in live.items()
        }

    for path, case in spec_cases.CHILDREN.items():
        without, with_field = case.specs(path, {"replicas": 1})
        before = await apply(without)
        assert await apply(with_field) != before, path
        assert await apply(without) == before, path


async def test_sidecar_with_unset_nested_fields_is_written_only_once(real: Port) -> None:
    """Templates produce such values, and the API server replaces them with its defaults."""
    handler = {"httpGet": {"port": 80, "path": None, "scheme": "", "httpHeaders": [{"name": "a", "value": ""}]}}
    sidecar = {
        "name": "exporter",
        "image": "a:1",
        "args": ["--prefix", ""],
        "env": [{"name": "POD", "valueFrom": {"fieldRef": {"apiVersion": "", "fieldPath": "metadata.name"}}}],
        "resources": {"limits": {"cpu": None}, "requests": {"memory": "0.1Gi"}},
        "readinessProbe": handler | {"periodSeconds": 0},
        "lifecycle": {"preStop": handler},
        "securityContext": {"runAsUser": 0, "runAsNonRoot": False},
    }
    raw = await real.kube.create(asking(real, pod={"extraContainers": [sidecar]}))
    world = await create_children(real.kube, observe.parse_cluster(raw))
    assert world.statefulset is not None
    stored = world.statefulset["spec"]["template"]["spec"]["containers"][1]
    assert (stored["args"], stored["securityContext"]) == (sidecar["args"], sidecar["securityContext"])


async def test_fields_that_were_added_to_the_network_policy_are_removed(server: ApiServer, real: Port) -> None:
    sources = [
        {"podSelector": {"matchLabels": {}, "matchExpressions": []}},
        {"namespaceSelector": {"matchExpressions": [{"key": "a", "operator": "Exists", "values": []}]}},
        {"ipBlock": {"cidr": "192.0.2.0/24", "except": []}},
    ]
    cluster = observe.parse_cluster(await real.kube.create(asking(real, networkPolicy={"clientsFrom": sources})))
    path = f"/apis/networking.k8s.io/v1/namespaces/{real.namespace}/networkpolicies/{names.network_policy('demo')}"
    await create_children(real.kube, cluster)
    before = server.http.get(path).json()["spec"]
    for field, value in (("podSelector/matchLabels/debug", "on"), ("ingress/0/from/4/namespaceSelector", {})):
        patch = [{"op": "add", "path": f"/spec/{field}", "value": value}]
        server.http.patch(path, json=patch, headers={"content-type": "application/json-patch+json"}).raise_for_status()
        await create_children(real.kube, cluster)
        assert server.http.get(path).json()["spec"] == before, field


def chart_values(rng: random.Random, chart: pathlib.Path) -> Manifest:
    schema = json.loads((chart / "values.schema.json").read_text())
    if chart == CLUSTER:  # The chart passes these through, and only the CRD describes them.
        fields = spec_schema(names.PLURAL)["properties"]
        schema["properties"] |= {key: fields[key] for key in ("bootstrap", "finalBackupDestination", "job")}
    values: Manifest = schema_values.value(rng, schema)
    if schedule := values.get("backupSchedule"):  # The templates check these requirements, which the schema omits.
        schedule["schedule"] = schedule.get("schedule") or "@daily"
        if not schedule.get("destination"):
            values["backupVolume"] = (values.get("backupVolume") or {}) | {"size": "1Gi"}
    if chart == CLUSTER:
        for section, switch, value in (("tls", "mode", "Required"), ("auth", "enabled", True)):
            if values.get(section) and values[section].get(switch) in (None, ""):
                values[section][switch] = value
    return values


@pytest.mark.parametrize("chart", [OPERATOR, CLUSTER], ids=lambda chart: chart.name)
@pytest.mark.parametrize("seed", SEEDS)
def test_the_objects_of_valid_helm_values_are_accepted(
    server: ApiServer, tmp_path: pathlib.Path, chart: pathlib.Path, seed: int
) -> None:
    rng = random.Random(seed)
    values, release = chart_values(rng, chart), schema_values.name(rng, 53, (*schema_values.NUMBERS, "a.b"))
    if chart == CLUSTER and not re.fullmatch("[a-z][-a-z0-9]{0,39}", release):
        values["name"] = schema_values.name(rng, 40)
    if values.get("watchNamespace"):
        values["watchNamespace"] = namespace(server, rng)
    if values.get("watchNamespaces"):
        values["watchNamespaces"] = [namespace(server, rng) for _ in values["watchNamespaces"]]
    copy = shutil.copytree(chart, tmp_path / chart.name)
    described = yaml.safe_load((chart / "Chart.yaml").read_text()) | {"version": VERSIONS[seed % len(VERSIONS)]}
    (copy / "Chart.yaml").write_text(yaml.safe_dump(described))
    (tmp_path / "values.json").write_text(json.dumps(values))
    rendered = template(copy, "-f", tmp_path / "values.json", release=release, namespace=namespace(server, rng))
    for document in rendered.split("\n---\n"):
        manifest = yaml.load(document, yaml.CSafeLoader)
        if manifest and manifest["kind"] != "CustomResourceDefinition":
            assert_accepted(server, manifest, document)
        elif manifest:  # Validating a whole definition takes seconds, and only its metadata depends on the values.
            labelled = {
                "apiVersion": "v1",
                "kind": "Namespace",
                "metadata": manifest["metadata"] | {"name": "crd"},
            }
            assert_accepted(server, labelled)
