"""What the operator writes where others have written too, on a real API server."""

import base64

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer

from oarlock_operator import names
from oarlock_operator.admin_client import MemberClient
from oarlock_operator.controller import act, observe
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.planner.actions import WriteTokens
from oarlock_operator.resources import pvc
from oarlock_operator.resources.admin_secret import build_secret, tokens_in
from oarlock_operator.state.observed import ObservedState


def coded(**tokens: str) -> dict[str, str]:
    return {key: base64.b64encode(token.encode()).decode() for key, token in tokens.items()}


async def look(port: Port) -> ObservedState:
    raw = await port.kube.get(names.API_VERSION, names.KIND, port.namespace, "demo")
    assert raw is not None
    world = await observe.read_objects(port.kube, port.namespace, "demo", raw["metadata"]["uid"])
    assert world is not None
    return world


async def write(port: Port, **tokens: str) -> dict[str, str]:
    world = await look(port)
    live = world.children["Secret/demo-admin"]
    await act.perform_action(WriteTokens(live, tokens, "1", "a step"), world, port.kube, MemberClient(None))  # type: ignore[arg-type]
    return tokens_in((await look(port)).children["Secret/demo-admin"])


@pytest.mark.parametrize("by", ["the operator", "a person"])
async def test_previous_admin_token_is_removed_from_the_secret(real: Port, by: str) -> None:
    meta = {"name": "demo", "namespace": real.namespace}
    kube = real.kube
    await kube.create({"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": {"replicas": 3}})
    world = await look(real)
    if by == "the operator":
        await kube.create(build_secret(world.cluster, {"token": "old"}))
        assert await write(real, token="old", next="new") == {"token": "old", "next": "new"}
        assert await write(real, token="new", previous="old") == {"token": "new", "previous": "old"}
    else:  # `kubectl apply` or Velero, of a backup that was taken in the middle of a replacement
        body = {"apiVersion": "v1", "kind": "Secret", "metadata": {**meta, "name": "demo-admin"}, "type": "Opaque"}
        await kube.apply({**body, "data": coded(token="new", previous="old")}, manager="velero")
        live = (await look(real)).children["Secret/demo-admin"]
        taken = build_secret(world.cluster, {"token": "new", "previous": "old"})  # as ensure._secrets takes it over
        await kube.apply({**taken, "metadata": {**taken["metadata"], "uid": live["metadata"]["uid"]}})
    assert await write(real, token="new") == {"token": "new"}


async def test_pvc_owner_is_removed_even_if_the_volume_cannot_be_expanded(real: Port, server: ApiServer) -> None:
    """`whenDeleted` was Delete and is Retain now; a larger size was asked for, which the class refuses."""
    kube, meta = real.kube, {"namespace": real.namespace}
    kind = {"metadata": {"name": f"fixed-{real.namespace}"}, "provisioner": "example.com/none"}
    server.make("/apis/storage.k8s.io/v1/storageclasses", {**kind, "allowVolumeExpansion": False})
    storage = {"size": "2Gi", "retention": {"whenDeleted": "Retain"}}
    made = {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": {**meta, "name": "demo"}}
    await kube.create({**made, "spec": {"replicas": 1, "storage": storage}})
    cluster = (await look(real)).cluster
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim"}
    labels = {names.CLUSTER_UID_LABEL: cluster.uid}
    spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": kind["metadata"]["name"], "volumeName": "pv"}
    named = {**meta, "name": "data-demo-0"}
    asked = {"resources": {"requests": {"storage": "1Gi"}}}
    await kube.create({**claim, "metadata": {**named, "labels": labels}, "spec": {**spec, **asked}})
    owner = [names.owner("demo", cluster.uid, controller=False)]
    await kube.apply({**claim, "metadata": {**named, "ownerReferences": owner}, "spec": asked})  # as with Delete
    status = {"phase": "Bound", "capacity": {"storage": "1Gi"}}
    await kube.apply({**claim, "metadata": named, "status": status}, manager="pv", subresource="status")
    (volume,) = (await look(real)).volumes
    wanted = pvc.build_metadata_patch(cluster, volume)
    assert wanted is not None
    await kube.apply(wanted)
    (volume,) = (await look(real)).volumes
    assert not volume.owners
    too_large = pvc.build_expansion_patch(cluster, volume)
    assert too_large is not None
    with pytest.raises(KubeError, match="resize"):
        await kube.apply(too_large)
