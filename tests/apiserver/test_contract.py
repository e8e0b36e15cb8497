"""What the operator relies on, asked of a real API server and of the model that its scenarios are told with.

Each test is run against both: a model that forgives more than Kubernetes does would hide a bug from every scenario.
"""

from typing import Any

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.support import becomes, cluster, live, manifest, pod, reference, refused

from oarlock_operator import names
from oarlock_operator.api.base import Manifest

CLAIM_SPEC = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
ANOTHER = "0a0a0a0a-0000-0000-0000-000000000000"  # uid of no object
PORTS = [{"name": "client", "port": 2379, "protocol": "TCP", "targetPort": 2379}]


def service(port: Port, **spec: Any) -> Manifest:
    return manifest(port, "v1", "Service", spec={"ports": PORTS, "selector": {"a": "b"}, **spec})


# ---- reads


async def test_get_of_a_missing_object_returns_none(port: Port) -> None:
    assert await live(port, service(port)) is None


async def test_list_filters_by_label_and_sets_the_kind_of_its_items(port: Port) -> None:
    for name, label in (("one", "x"), ("two", "y")):
        await port.kube.create(
            manifest(port, "v1", "PersistentVolumeClaim", name, metadata={"labels": {"of": label}}, spec=CLAIM_SPEC)
        )
    both = await port.kube.list("v1", "PersistentVolumeClaim", port.namespace)
    assert sorted(item["metadata"]["name"] for item in both) == ["one", "two"]
    (one,) = await port.kube.list("v1", "PersistentVolumeClaim", port.namespace, "of=x")
    assert (one["apiVersion"], one["kind"], one["metadata"]["name"]) == ("v1", "PersistentVolumeClaim", "one")
    assert await port.kube.list("v1", "Pod", port.namespace) == []


async def test_list_filters_by_field_selector(port: Port) -> None:
    for name in ("one", "two"):
        involved = {"kind": "Pod", "namespace": port.namespace, "name": name}
        await port.kube.create(manifest(port, "v1", "Event", name, involvedObject=involved, reason="Tested"))
    (one,) = await port.kube.list("v1", "Event", port.namespace, fields="involvedObject.name=one,reason=Tested")
    assert one["metadata"]["name"] == "one"
    assert await port.kube.list("v1", "Event", port.namespace, fields="involvedObject.name=one,reason=Other") == []


async def test_the_custom_resource_is_served(port: Port) -> None:
    assert await port.kube.served()


# ---- server-side apply


async def test_apply_changes_the_resource_version_only_if_the_object_differs(port: Port) -> None:
    made = await port.kube.apply(service(port))
    assert made["metadata"]["uid"]
    again = await port.kube.apply(service(port))
    assert again["metadata"]["resourceVersion"] == made["metadata"]["resourceVersion"], "a quiet cluster causes writes"
    changed = await port.kube.apply(service(port, publishNotReadyAddresses=True))
    assert changed["metadata"]["resourceVersion"] != made["metadata"]["resourceVersion"]
    assert changed["metadata"]["uid"] == made["metadata"]["uid"]


async def test_apply_removes_only_the_fields_that_its_manager_dropped(port: Port) -> None:
    annotated = {"annotations": {"ours": "1", "kept": "1"}}
    await port.kube.apply({**service(port), "metadata": service(port)["metadata"] | annotated})
    theirs = manifest(port, "v1", "Service", metadata={"annotations": {"theirs": "1"}})
    await port.kube.apply(theirs, manager="somebody")
    less = {"annotations": {"kept": "1"}}
    now = await port.kube.apply({**service(port), "metadata": service(port)["metadata"] | less})
    assert now["metadata"]["annotations"] == {"kept": "1", "theirs": "1"}


@pytest.mark.parametrize(("precondition", "status"), [("uid", 422), ("resourceVersion", 409)])
async def test_apply_with_a_stale_uid_or_resource_version_is_rejected(
    port: Port, precondition: str, status: int
) -> None:
    before = await port.kube.apply(service(port))
    await port.kube.apply(service(port, publishNotReadyAddresses=True))
    stale = {"uid": ANOTHER, "resourceVersion": before["metadata"]["resourceVersion"]}
    wanted = service(port)
    wanted["metadata"][precondition] = stale[precondition]
    await refused(port.kube.apply(wanted), status)


async def test_apply_with_the_uid_of_a_deleted_object_does_not_recreate_it(port: Port) -> None:
    gone = await port.kube.apply(service(port))
    await port.kube.delete(reference(gone), unchanged=False)
    wanted = service(port)
    wanted["metadata"]["uid"] = gone["metadata"]["uid"]
    await refused(port.kube.apply(wanted), 409)
    assert await live(port, wanted) is None


async def test_apply_without_force_conflicts_with_another_field_manager(port: Port) -> None:
    """So is a child made that was not there: should somebody have made it meanwhile, it is theirs."""
    await port.kube.apply(service(port, selector={"app": "theirs"}), manager="somebody")
    await refused(port.kube.apply(service(port), force=False), 409)
    taken = await port.kube.apply(service(port), force=True)
    assert taken["spec"]["selector"] == {"a": "b"}


async def test_the_volume_claims_of_a_statefulset_cannot_be_changed(port: Port) -> None:
    labels = {"a": "b"}
    claim = {"metadata": {"name": "data"}, "spec": CLAIM_SPEC}
    spec = {
        "serviceName": "demo",
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "oarlock", "image": "a:1"}]}},
        "volumeClaimTemplates": [claim],
    }
    await port.kube.apply(manifest(port, "apps/v1", "StatefulSet", spec=spec))
    larger = {"metadata": {"name": "data"}, "spec": {**CLAIM_SPEC, "resources": {"requests": {"storage": "2Gi"}}}}
    other = manifest(port, "apps/v1", "StatefulSet", spec={**spec, "volumeClaimTemplates": [larger]})
    await refused(port.kube.apply(other), 422)


# ---- the status

STATUS = {"leader": "demo-0", "observedGeneration": 1}


async def test_spec_and_status_are_written_independently(port: Port) -> None:
    made = await port.kube.create(cluster(port, 3))
    body = {**cluster(port, 5), "status": STATUS}
    applied = await port.kube.apply(body, manager=names.STATUS_MANAGER, subresource="status")
    assert (applied["spec"]["replicas"], applied["status"]) == (3, STATUS)
    assert applied["metadata"]["generation"] == made["metadata"]["generation"], "a status wakes nobody"
    asked = await port.kube.apply({**cluster(port, 5), "status": {"leader": "demo-1"}})
    assert (asked["spec"]["replicas"], asked["status"]) == (5, STATUS)
    assert asked["metadata"]["generation"] > made["metadata"]["generation"]


async def test_operation_status_is_removed_only_by_its_own_field_manager(port: Port) -> None:
    """A status without the latch does not take the latch away; its own manager does."""
    await port.kube.create(cluster(port))
    operation_status = {
        "operation": {"type": "ScaleOut", "target": "5", "step": "a", "startedTime": "2026-01-01T00:00:00Z"}
    }
    await port.kube.apply(cluster(port, status=operation_status), manager=names.OPERATION_MANAGER, subresource="status")
    body = cluster(port, status=STATUS)
    both = await port.kube.apply(body, manager=names.STATUS_MANAGER, subresource="status")
    assert both["status"] == STATUS | operation_status
    cleared = await port.kube.apply(cluster(port, status={}), manager=names.OPERATION_MANAGER, subresource="status")
    assert cleared["status"] == STATUS


async def test_status_write_with_a_stale_resource_version_is_rejected_with_409(port: Port) -> None:
    made = await port.kube.create(cluster(port))
    await port.kube.apply(cluster(port, 5))
    late = cluster(port, status={"leader": "demo-0"})
    late["metadata"]["resourceVersion"] = made["metadata"]["resourceVersion"]
    await refused(port.kube.apply(late, manager=names.OPERATION_MANAGER, subresource="status"), 409)


# ---- create and replace


async def test_create_of_an_existing_object_is_rejected_with_409(port: Port) -> None:
    secret = manifest(port, "v1", "Secret", data={"token": "YQ=="})
    await port.kube.create(secret)
    await refused(port.kube.create(manifest(port, "v1", "Secret", data={"token": "Yg=="})), 409)
    kept = await live(port, secret)
    assert kept is not None
    assert kept["data"] == {"token": "YQ=="}


def lease(port: Port, holder: str, **meta: str) -> Manifest:
    spec = {"holderIdentity": holder, "leaseDurationSeconds": 15}
    return manifest(port, "coordination.k8s.io/v1", "Lease", metadata=meta, spec=spec)


async def test_lease_replace_with_a_stale_resource_version_is_rejected_with_409(port: Port) -> None:
    first = await port.kube.create(lease(port, "a"))
    version = first["metadata"]["resourceVersion"]
    second = await port.kube.replace(lease(port, "b", resourceVersion=version))
    assert second["metadata"]["resourceVersion"] != version
    await refused(port.kube.replace(lease(port, "c", resourceVersion=version)), 409)
    found = await live(port, second)
    assert found is not None
    assert found["spec"]["holderIdentity"] == "b"


async def test_deleted_lease_is_not_recreated_by_a_replace_with_its_uid(port: Port) -> None:
    gone = await port.kube.create(lease(port, "a"))
    await port.kube.delete(gone, unchanged=False)
    await refused(port.kube.replace(gone), 409)


async def test_deleted_lease_is_recreated_by_the_first_replace_only(port: Port) -> None:
    gone = await port.kube.create(lease(port, "a"))
    version = gone["metadata"]["resourceVersion"]
    await port.kube.delete(reference(gone), unchanged=False)
    made = await port.kube.replace(lease(port, "b", resourceVersion=version))
    assert made["metadata"]["uid"] != gone["metadata"]["uid"]
    await refused(port.kube.replace(lease(port, "c", resourceVersion=version)), 409)


# ---- deletion and eviction


async def test_a_pod_that_has_become_ready_is_not_deleted(port: Port) -> None:
    """A pod that is not Ready is deleted past the disruption budget, so it must be as it was seen."""
    seen = await pod(port, ready=False)
    await becomes(port, "demo-0", ready=True)
    await refused(port.kube.delete(reference(seen), unchanged=True), 409)
    now = await live(port, seen)
    assert now is not None
    assert "deletionTimestamp" not in now["metadata"]
    await port.kube.delete(reference(now), unchanged=True)
    ending = await live(port, seen)
    assert ending is not None
    assert "deletionTimestamp" in ending["metadata"], "it ends when its kubelet says so"


async def test_delete_with_a_different_uid_is_rejected_with_409(port: Port) -> None:
    made = await port.kube.apply(service(port))
    earlier = reference(made, uid=ANOTHER)
    await refused(port.kube.delete(earlier, unchanged=False), 409)
    assert await live(port, made) is not None


async def test_delete_by_uid_succeeds_even_if_the_object_has_changed(port: Port) -> None:
    made = await port.kube.apply(service(port))
    await port.kube.apply(service(port, publishNotReadyAddresses=True))
    await port.kube.delete(reference(made), unchanged=False)
    assert await live(port, made) is None
    await port.kube.delete(reference(made), unchanged=True)  # gone: no error


async def test_deleted_pvc_with_a_finalizer_stays_terminating(port: Port) -> None:
    held = {"finalizers": ["example.com/hold"]}
    claim = await port.kube.create(manifest(port, "v1", "PersistentVolumeClaim", metadata=held, spec=CLAIM_SPEC))
    await port.kube.delete(reference(claim), unchanged=True)
    ending = await live(port, claim)
    assert ending is not None
    assert "deletionTimestamp" in ending["metadata"]


async def budget(port: Port, minimum: int, healthy: int) -> None:
    """With the status that the disruption controller writes."""
    spec = {"minAvailable": minimum, "selector": {"matchLabels": {"a": "b"}}}
    made = await port.kube.apply(manifest(port, "policy/v1", "PodDisruptionBudget", spec=spec))
    status = {
        "currentHealthy": healthy,
        "desiredHealthy": minimum,
        "disruptionsAllowed": max(0, healthy - minimum),
        "expectedPods": healthy,
        "observedGeneration": made["metadata"]["generation"],
    }
    budget = manifest(port, "policy/v1", "PodDisruptionBudget", status=status)
    await port.kube.apply(budget, manager="controller", subresource="status")


async def test_a_ready_pod_is_evicted_only_as_the_budget_allows(port: Port) -> None:
    first, second = await pod(port, "demo-0"), await pod(port, "demo-1")
    await budget(port, minimum=2, healthy=2)
    await refused(port.kube.evict(reference(first)), 429)
    await budget(port, minimum=1, healthy=2)
    await port.kube.evict(reference(first))
    gone = await live(port, first)
    assert gone is not None
    assert "deletionTimestamp" in gone["metadata"]
    await refused(port.kube.evict(reference(second)), 429)


@pytest.mark.parametrize(("minimum", "allowed"), [(1, True), (2, False)])
async def test_unready_pod_is_evicted_only_while_enough_other_pods_are_ready(
    port: Port, minimum: int, allowed: bool
) -> None:
    await pod(port, "demo-0")
    broken = await pod(port, "demo-1", ready=False)
    await budget(port, minimum, healthy=1)
    if allowed:
        await port.kube.evict(reference(broken))
    else:
        await refused(port.kube.evict(reference(broken)), 429)
    now = await live(port, broken)
    assert now is not None
    assert ("deletionTimestamp" in now["metadata"]) is allowed


async def test_eviction_with_a_different_uid_is_rejected_with_409(port: Port) -> None:
    made = await pod(port)
    await refused(port.kube.evict(reference(made, uid=ANOTHER)), 409)
    now = await live(port, made)
    assert now is not None
    assert "deletionTimestamp" not in now["metadata"]


async def test_eviction_of_a_missing_pod_is_not_an_error(port: Port) -> None:
    meta = {"name": "demo-9", "namespace": port.namespace, "uid": ANOTHER}
    await port.kube.evict({"apiVersion": "v1", "kind": "Pod", "metadata": meta})
