"""Child objects that a backup tool created converge, although that tool manages all of their fields."""

from dataclasses import replace

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.e2e.velero_imitation import without_identity

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller import act, observe
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.k8s.client import Kube
from oarlock_operator.planner import children

pytestmark = pytest.mark.long


KINDS = {"StatefulSet": "apps/v1", "Service": "v1", "NetworkPolicy": "networking.k8s.io/v1"}


def create(server: ApiServer, manifest: Manifest, plural: str) -> None:
    group = "api/v1" if manifest["apiVersion"] == "v1" else f"apis/{manifest['apiVersion']}"
    path = f"/{group}/namespaces/{manifest['metadata']['namespace']}/{plural}"
    server.http.post(path, json=manifest, params={"fieldManager": "velero"}).raise_for_status()


async def converge(kube: Kube, namespace: str, **spec: object) -> None:
    meta = {"name": "db", "namespace": namespace}
    made = await kube.create({"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": spec})
    for _ in range(10):
        world = await observe.read_objects(kube, namespace, "db", made["metadata"]["uid"])
        assert world is not None
        world = replace(world, default_image="oarlock/node:test")
        if not (steps := children.plan_children(world, diagnose(world))):
            return
        for step in steps:
            await act.perform_child_step(step, world, kube)
    pytest.fail(f"the operator repeats {steps}")


async def test_copied_children_lose_the_fields_of_the_original(server: ApiServer, real: Port) -> None:
    kube, copy = real.kube, f"{real.namespace}-copy"
    await converge(kube, real.namespace, service={"type": "LoadBalancer", "loadBalancerSourceRanges": ["10.0.0.0/8"]})
    server.make("/api/v1/namespaces", {"metadata": {"name": copy}})
    for kind, api in KINDS.items():
        for live in await kube.list(api, kind, real.namespace):
            live["metadata"]["labels"]["team"] = "a"
            for port in live["spec"].get("ports", ()):
                port.pop("nodePort", None)
            create(server, without_identity(live, copy), f"{kind.lower().replace('policy', 'policie')}s")
    address = (await kube.get("v1", "Service", copy, "db") or {})["spec"]["clusterIP"]

    await converge(kube, copy)

    statefulset, service = [await kube.get(KINDS[kind], kind, copy, "db") or {} for kind in ("StatefulSet", "Service")]
    (container,) = statefulset["spec"]["template"]["spec"]["containers"]
    assert [one for one in container["volumeMounts"] if one["mountPath"].endswith(real.namespace)] == []
    assert "loadBalancerSourceRanges" not in service["spec"]
    assert (service["spec"]["clusterIP"], service["metadata"]["labels"]["team"]) == (address, "a")
