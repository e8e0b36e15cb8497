"""The child objects as manifests: secure, stable, and named for ever. And the CRD, generated and checked in."""

import copy
from dataclasses import replace
from typing import Any

import pytest
from tests.operator.builders import NAME, NAMESPACE, UID, volume, world

from oarlock_operator import crd, names
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.spec import Spec
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner.children import Apply, MakeSecret, covers, plan_children
from oarlock_operator.resources import admin_secret, pvc, services, statefulset
from oarlock_operator.state.observed import Cluster
from oarlock_operator.state.tls_stage import TlsStage

CLUSTER = world().cluster


def with_spec(**spec: Any) -> Cluster:
    return replace(CLUSTER, spec=Spec.model_validate(spec))


def sts(cluster: Cluster = CLUSTER, live: Manifest | None = None) -> Manifest:
    return statefulset.build_statefulset(cluster, 3, statefulset.build_template(cluster, "oarlock/node:test"), live)


def test_child_object_names_and_labels_are_stable() -> None:
    """Names are for ever."""
    assert sts()["metadata"]["name"] == NAME
    assert services.build_client_service(CLUSTER)["metadata"]["name"] == NAME
    assert services.build_peers_service(CLUSTER)["metadata"]["name"] == f"{NAME}-peers"
    assert admin_secret.build_secret(CLUSTER, {"token": "t"})["metadata"]["name"] == f"{NAME}-admin"
    assert list(admin_secret.build_secret(CLUSTER, {"token": "t"})["data"]) == ["token"]
    for manifest in (sts(), services.build_client_service(CLUSTER), admin_secret.build_secret(CLUSTER, {"token": "t"})):
        assert manifest["metadata"]["labels"]["oarlock.dev/cluster"] == NAME
        assert manifest["metadata"]["ownerReferences"][0]["uid"] == UID
        assert "finalizers" not in manifest["metadata"]


def test_etcd_metrics_only_add_an_environment_variable_and_an_annotation() -> None:
    unset = statefulset.build_template(with_spec(), "a:1")
    body = copy.deepcopy(statefulset.build_template(with_spec(etcdMetrics=True), "a:1").body)
    body["spec"]["containers"][0]["env"].remove({"name": "OARLOCK_ETCD_METRICS", "value": "true"})
    assert body["metadata"]["annotations"].pop("oarlock.dev/etcd-metrics") == "true"
    assert body == unset.body
    assert statefulset.build_template(with_spec(etcdMetrics=False), "a:1").hash == unset.hash


def test_command_timeout_only_adds_an_environment_variable() -> None:
    unset = statefulset.build_template(with_spec(), "a:1")
    given = statefulset.build_template(with_spec(commandTimeoutSeconds=120), "a:1")
    assert given.hash != unset.hash
    body = copy.deepcopy(given.body)
    body["spec"]["containers"][0]["env"].remove({"name": "OARLOCK_COMMAND_TIMEOUT", "value": "120"})
    assert body == unset.body
    assert "OARLOCK_COMMAND_TIMEOUT" not in str(unset.body)


@pytest.mark.parametrize("value", [0, 50_000, "all"])
def test_keep_revisions_only_adds_an_environment_variable(value: int | str) -> None:
    body = copy.deepcopy(statefulset.build_template(with_spec(keepRevisions=value), "a:1").body)
    body["spec"]["containers"][0]["env"].remove({"name": "OARLOCK_KEEP_REVISIONS", "value": str(value)})
    assert body == statefulset.build_template(with_spec(), "a:1").body


def test_only_a_disabled_console_changes_the_template() -> None:
    unset = statefulset.build_template(with_spec(), "a:1")
    assert statefulset.build_template(with_spec(console=True), "a:1").hash == unset.hash
    body = copy.deepcopy(statefulset.build_template(with_spec(console=False), "a:1").body)
    body["spec"]["containers"][0]["env"].remove({"name": "OARLOCK_CONSOLE", "value": "false"})
    assert body == unset.body


def test_template_of_a_cluster_without_the_new_fields_is_unchanged() -> None:
    """The hashes were recorded before keepRevisions and clientCA existed. A new hash would restart every member."""
    assert (NAME, NAMESPACE) == ("demo", "default")
    assert statefulset.build_template(with_spec(), "a:1").hash == "47d91256b0e81f1e"
    configured = with_spec(tls={}, commandTimeoutSeconds=60, pod={"env": [{"name": "A", "value": "1"}]})
    assert statefulset.build_template(configured, "a:1", TlsStage.REQUIRED).hash == "57ec85756b89349a"


def test_pods_meet_pod_security_restricted() -> None:
    pod = sts()["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    assert pod["securityContext"]["runAsNonRoot"] is True
    assert pod["securityContext"]["runAsUser"] > 0
    assert pod["securityContext"]["fsGroup"] > 0
    assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}
    assert container["securityContext"]["allowPrivilegeEscalation"] is False
    assert container["securityContext"]["readOnlyRootFilesystem"] is True
    assert container["securityContext"]["capabilities"] == {"drop": ["ALL"]}
    assert pod["automountServiceAccountToken"] is False
    assert not pod.keys() & {"hostNetwork", "hostPID", "hostIPC", "initContainers"}
    assert {next(iter(v.keys() - {"name"})) for v in pod["volumes"]} == {"secret", "emptyDir"}


def test_statefulset_never_restarts_pods_or_deletes_volumes() -> None:
    spec = sts()["spec"]
    assert spec["updateStrategy"] == {"type": "OnDelete"}
    assert spec["podManagementPolicy"] == "Parallel"
    assert spec["persistentVolumeClaimRetentionPolicy"] == {"whenDeleted": "Retain", "whenScaled": "Retain"}
    assert spec["volumeClaimTemplates"][0]["metadata"]["labels"][names.CLUSTER_UID_LABEL] == UID


def test_container_uses_the_health_probes_and_drains_within_the_grace_period() -> None:
    (container,) = sts()["spec"]["template"]["spec"]["containers"]
    paths = {kind: container[kind]["httpGet"]["path"] for kind in ("startupProbe", "readinessProbe", "livenessProbe")}
    assert paths == {
        "startupProbe": "/healthz/startup",
        "readinessProbe": "/healthz/ready",
        "livenessProbe": "/healthz/live",
    }
    assert container["lifecycle"]["preStop"] == {"sleep": {"seconds": statefulset.DRAIN_SECONDS}}
    assert statefulset.DRAIN_SECONDS < statefulset.GRACE_SECONDS


def test_pods_have_prometheus_scrape_annotations() -> None:
    template = sts()["spec"]["template"]
    (container,) = template["spec"]["containers"]
    (ops,) = [port["containerPort"] for port in container["ports"] if port["name"] == "ops"]
    assert template["metadata"]["annotations"] == {
        "prometheus.io/scrape": "true",
        "prometheus.io/port": str(ops),
        "prometheus.io/path": "/metrics",
        **names.UNPRUNED,
    }


def test_selectors_use_only_labels_of_the_pod_template() -> None:
    """Labels that an operator writes are missing on a recreated pod."""
    template = sts()["spec"]["template"]["metadata"]["labels"]
    for selector in (
        sts()["spec"]["selector"]["matchLabels"],
        services.build_client_service(CLUSTER)["spec"]["selector"],
        services.build_peers_service(CLUSTER)["spec"]["selector"],
    ):
        assert selector.items() <= template.items()
    assert services.build_peers_service(CLUSTER)["spec"]["publishNotReadyAddresses"] is True
    assert services.build_peers_service(CLUSTER)["spec"]["clusterIP"] == "None"


def test_immutable_statefulset_fields_are_copied_from_the_live_object() -> None:
    live = copy.deepcopy(sts())
    live["spec"]["serviceName"] = "older"
    live["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] = "5Gi"
    live["spec"]["volumeClaimTemplates"][0]["status"] = {"phase": "Pending"}
    made = sts(with_spec(storage={"size": "20Gi", "storageClassName": "fast"}), live)["spec"]
    assert made["serviceName"] == "older"
    assert made["volumeClaimTemplates"][0]["spec"] == live["spec"]["volumeClaimTemplates"][0]["spec"]
    assert "status" not in made["volumeClaimTemplates"][0]


def test_image_and_resources_are_taken_from_the_spec() -> None:
    resources = {"requests": {"cpu": "500m", "memory": "1Gi"}, "limits": {"memory": "1Gi"}}
    (container,) = sts(with_spec(image="mine:1", resources=resources))["spec"]["template"]["spec"]["containers"]
    assert container["image"] == "mine:1"
    assert container["resources"] == resources
    (plain,) = sts()["spec"]["template"]["spec"]["containers"]
    assert plain["image"] == "oarlock/node:test"
    assert "resources" not in plain


# ---- what differs


@pytest.mark.parametrize(
    ("live", "wanted", "same"),
    [
        ({"a": 1, "b": 2}, {"a": 1}, True),
        ({"a": 1}, {"a": 2}, False),
        ({}, {"a": 1}, False),
        ({"a": [{"x": 1, "y": 2}]}, {"a": [{"x": 1}]}, True),
        ({"a": [1, 2]}, {"a": [1]}, False),
        ({"cpu": "500m"}, {"cpu": "0.5"}, True),
        ({"memory": "1Gi"}, {"memory": "1024Mi"}, True),
        ({"cpu": "1"}, {"cpu": 1}, True),
        ({"cpu": "1"}, {"cpu": 2}, False),
        ({"a": True}, {"a": 1}, True),
        ({"a": "x"}, {"a": "y"}, False),
        ({}, {"emptyDir": {}}, True),
        (None, {"a": 1}, False),
    ],
)
def test_covers_checks_that_the_live_object_contains_the_desired_fields(live: Any, wanted: Any, same: bool) -> None:
    assert covers(live, wanted) is same


def test_field_removed_from_the_desired_object_is_detected() -> None:
    """Everything we want is in the live object; the hash of what we wanted is not."""
    limited = sts(with_spec(resources={"limits": {"memory": "1Gi"}}))
    assert not covers(limited, sts(with_spec(resources={"limits": {}})))
    assert covers(limited, limited)


def test_only_missing_or_changed_children_are_applied() -> None:
    found = world(pods={ordinal: {"ip": ""} for ordinal in range(3)})
    steps = plan_children(found, diagnose(found))
    assert isinstance(steps[0], MakeSecret)
    made = [step.manifest for step in steps if isinstance(step, Apply)]
    kinds = ["NetworkPolicy", "Service", "Service", "StatefulSet", "PodDisruptionBudget"]
    assert [manifest["kind"] for manifest in made] == kinds
    token = admin_secret.build_secret(found.cluster, {"token": "t"})
    tokens = [token, admin_secret.build_copy(found.cluster, token)]
    children = {f"{m['kind']}/{m['metadata']['name']}": m for m in [*made, *tokens]}
    (live_sts,) = [m for m in made if m["kind"] == "StatefulSet"]
    settled = replace(found, children=children, statefulset=live_sts)
    assert plan_children(settled, diagnose(settled)) == []
    gone = replace(settled, children={key: m for key, m in children.items() if key != f"Service/{NAME}"})
    assert [s.manifest["kind"] for s in plan_children(gone, diagnose(gone)) if isinstance(s, Apply)] == ["Service"]


def test_no_children_are_created_while_the_cluster_is_being_deleted() -> None:
    found = world()
    assert plan_children(replace(found, cluster=replace(found.cluster, deleting=True)), diagnose(found)) == []


# ---- claims


def claim(size: str = "1Gi", *, owned: bool = False, phase: str = "Bound", **changes: Any) -> Any:
    annotations = names.UNPRUNED | {names.SECURITY_ANNOTATION: "{}"}
    meta: Manifest = {"name": "data-demo-0", "uid": "volume-0", "annotations": annotations}
    if owned:
        meta["ownerReferences"] = [names.owner(NAME, UID, controller=False)]
    manifest = {"metadata": meta, "spec": {"resources": {"requests": {"storage": size}}}, "status": {"phase": phase}}
    return volume(0, manifest=manifest, **changes)


def test_a_volume_grows_and_never_shrinks() -> None:
    bigger = with_spec(storage={"size": "2Gi"})
    applied = pvc.build_expansion_patch(bigger, claim("1Gi"))
    assert applied is not None
    assert applied["spec"]["resources"]["requests"]["storage"] == "2Gi"
    assert applied["metadata"]["uid"] == "volume-0"
    assert pvc.build_expansion_patch(bigger, claim("2048Mi")) is None
    assert pvc.build_expansion_patch(bigger, claim("3Gi")) is None
    assert pvc.build_expansion_patch(bigger, claim("1Gi", phase="Pending")) is None
    assert pvc.is_shrink_requested(bigger, claim("3Gi"))


def test_pvc_has_an_owner_only_with_the_delete_retention_policy() -> None:
    delete = with_spec(storage={"size": "1Gi", "retention": {"whenDeleted": "Delete"}})
    keep = with_spec(storage={"size": "1Gi"})
    applied = pvc.build_metadata_patch(delete, claim())
    assert applied is not None
    (owner,) = applied["metadata"]["ownerReferences"]
    assert owner["controller"] is False
    assert pvc.build_metadata_patch(delete, claim(owned=True)) is None
    freed = pvc.build_metadata_patch(keep, claim(owned=True))
    assert freed is not None
    assert "ownerReferences" not in freed["metadata"]


def test_pvc_of_another_cluster_is_not_expanded() -> None:
    assert pvc.build_expansion_patch(with_spec(storage={"size": "9Gi"}), claim(cluster_uid="another")) is None


# ---- names


@pytest.mark.parametrize(
    ("name", "ordinal"),
    [("demo-0", 0), ("demo-12", 12), ("demo-01", None), ("demo-", None), ("demo-x", None), ("other-1", None)],
)
def test_ordinals_are_parsed_from_pod_member_and_pvc_names(name: str, ordinal: int | None) -> None:
    assert names.ordinal_of_pod(NAME, name) == ordinal
    assert names.ordinal_of_member(NAME, f"{name}-0123456789abcdef") == ordinal
    assert names.ordinal_of_claim(NAME, f"data-{name}") == ordinal


def test_ordinal_is_parsed_correctly_if_the_cluster_name_ends_in_a_number() -> None:
    assert names.ordinal_of_pod("demo", "demo-1-0") is None
    assert names.ordinal_of_pod("demo-1", "demo-1-0") == 0


def test_urls_name_the_pod() -> None:
    assert names.peer_url(NAME, NAMESPACE, "demo-0") == "http://demo-0.demo-peers.default.svc:2380"


# ---- the CRD


def test_crd_has_a_structural_schema_and_is_under_200_kib() -> None:
    text = crd.render()
    assert len(text) < 200 * 1024
    assert "$ref" not in text
    assert "$defs" not in text

    def walk(node: Any, path: str) -> None:
        if isinstance(node, dict):
            if "properties" in node:
                assert node.get("type") == "object", path
            for key, value in node.items():
                walk(value, f"{path}.{key}")

    walk(crd.build_cluster_definition()["spec"]["versions"][0]["schema"], "schema")


def test_crd_has_its_columns_in_the_released_order() -> None:
    version = crd.build_cluster_definition()["spec"]["versions"][0]
    columns = [column["name"] for column in version["additionalPrinterColumns"]]
    assert columns == [
        "Ready",
        "Status",
        "Leader",
        "Term",
        "Version",
        "Progress",
        "Health",
        "Machine",
        "Archive",
        "Age",
    ]
    assert version["additionalPrinterColumns"][0]["jsonPath"] == ".status.readyReplicas"
    assert version["subresources"]["scale"]["specReplicasPath"] == ".spec.replicas"


def test_every_spec_field_has_a_description() -> None:
    def walk(node: Any, path: str) -> None:
        for name, field in node.get("properties", {}).items():
            assert field.get("description"), f"{path}.{name}"
            walk(field, f"{path}.{name}")

    walk(
        crd.build_cluster_definition()["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"], "spec"
    )
