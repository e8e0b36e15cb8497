"""The operator's rights as the chart grants them, in all namespaces and in one."""

from typing import Any

import yaml
from tests.charts.rendering import OPERATOR, manifests, template

from oarlock_operator.k8s import client
from oarlock_operator.k8s.read_cache import UNWATCHED_KINDS

NAME = "op-oarlock-operator"
BEYOND = [
    {"apiGroups": [""], "resources": ["nodes"], "verbs": ["list", "watch"]},
    {"apiGroups": [""], "resources": ["persistentvolumes"], "verbs": ["get", "list", "watch"]},
]


def operator_settings(made: dict[str, Any]) -> dict[str, Any]:
    (container,) = made[f"Deployment/{NAME}"]["spec"]["template"]["spec"]["containers"]
    return {one["name"]: one.get("value", one.get("valueFrom")) for one in container["env"]}


def test_operator_gets_cluster_wide_permissions_by_default() -> None:
    made = manifests(OPERATOR)
    assert made[f"ClusterRoleBinding/{NAME}"]["roleRef"]["name"] == NAME
    assert made[f"ClusterRole/{NAME}-nodes"]["rules"] == BEYOND
    assert not [name for name in made if name.startswith("Role")]
    settings = operator_settings(made)
    assert settings["OARLOCK_OPERATOR_NAMESPACE"]["fieldRef"]["fieldPath"] == "metadata.namespace"
    assert "OARLOCK_OPERATOR_WATCH_NAMESPACE" not in settings


def test_watch_namespace_grants_the_same_permissions_through_a_role() -> None:
    everywhere, made = manifests(OPERATOR), manifests(OPERATOR, watchNamespace="one")
    role, binding = made[f"Role/{NAME}"], made[f"RoleBinding/{NAME}"]
    assert role["metadata"]["namespace"] == binding["metadata"]["namespace"] == "one"
    assert role["rules"] == everywhere[f"ClusterRole/{NAME}"]["rules"]
    assert binding["roleRef"] == {"apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": NAME}
    assert binding["subjects"] == [{"kind": "ServiceAccount", "name": NAME, "namespace": "ns"}]
    assert made[f"ClusterRole/ns-{NAME}-nodes"]["rules"] == BEYOND
    assert operator_settings(made)["OARLOCK_OPERATOR_WATCH_NAMESPACE"] == "one"


def test_chart_can_be_rendered_without_cluster_scoped_objects() -> None:
    made = manifests(OPERATOR, watchNamespace="one", rbac__readNodes=False, crds__install=False)
    assert not [name for name in made if name.startswith(("Cluster", "CustomResource"))]


def test_each_listed_namespace_gets_one_role_and_is_monitored() -> None:
    values = {"watchNamespace": "one", "watchNamespaces": ["2027", "one"], "metrics__podMonitor": "Always"}
    rendered = yaml.safe_load_all(template(OPERATOR, "-s", "templates/rbac.yaml", rbac__readNodes=False, **values))
    assert sorted((item["kind"], item["metadata"]["namespace"]) for item in rendered) == [
        (kind, namespace) for kind in ("Role", "RoleBinding") for namespace in ("2027", "one")
    ]
    made = manifests(OPERATOR, **values)
    assert operator_settings(made)["OARLOCK_OPERATOR_WATCH_NAMESPACE"] == "one,2027"
    assert made[f"PodMonitor/{NAME}-members"]["spec"]["namespaceSelector"] == {"matchNames": ["one", "2027"]}


def test_every_cached_kind_can_be_watched() -> None:
    rules = [rule for item in manifests(OPERATOR).values() for rule in item.get("rules", ())]
    watchable = {plural for rule in rules if {"list", "watch"} <= {*rule["verbs"]} for plural in rule["resources"]}
    assert watchable == {plural for (_, kind), (_, plural) in client._PATHS.items() if kind not in UNWATCHED_KINDS}


def test_two_replicas_are_spread_and_disrupted_one_at_a_time() -> None:
    made = manifests(OPERATOR, replicas=2, affinity={"nodeAffinity": {}})
    spec, budget = made[f"Deployment/{NAME}"]["spec"], made[f"PodDisruptionBudget/{NAME}"]["spec"]
    assert (spec["replicas"], spec["strategy"]["rollingUpdate"]["maxUnavailable"]) == (2, 1)
    assert (budget["maxUnavailable"], budget["selector"]) == (1, spec["selector"])
    affinity = spec["template"]["spec"]["affinity"]
    terms = affinity.pop("podAntiAffinity")["preferredDuringSchedulingIgnoredDuringExecution"]
    assert [term["podAffinityTerm"]["labelSelector"] for term in terms] == [spec["selector"]] * 2
    assert affinity == {"nodeAffinity": {}}
