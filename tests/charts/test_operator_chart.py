"""The chart by real Helm: lint, a matrix of values, what is checked in, and that its roles are what the code uses."""

import re
import subprocess
import sys
from typing import Any

import pytest
import yaml
from tests.charts.rendering import MONITORING, OPERATOR, REFUSED, ROOT, manifests, notes, restricted, run
from tests.operator.builders import world

from oarlock.version import __version__
from oarlock_operator import names
from oarlock_operator.k8s import client
from oarlock_operator.resources import services
from oarlock_operator.settings import Settings

POD = "Pod/op-oarlock-operator-test"
CONFIG = "ConfigMap/op-oarlock-operator-dashboard"
MONITORS = {
    "ServiceMonitor/op-oarlock-operator",
    "PodMonitor/op-oarlock-operator-members",
    "PodMonitor/op-oarlock-operator-archiver",
    "PrometheusRule/op-oarlock-operator",
}


def render(*flags: object, **values: Any) -> dict[str, Any]:
    return manifests(OPERATOR, *flags, **values)


def test_generated_files_are_up_to_date() -> None:
    """CRD from the models, docs/reference/custom-resources.md from the CRD, install.yaml from the chart."""
    done = subprocess.run(
        [sys.executable, ROOT / "tools/render.py", "--check"], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr


def test_lint_is_strict_and_clean() -> None:
    done = run("lint", "--strict", OPERATOR)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize(
    "wrong",
    [
        "image.pullPolicy=Sometimes",
        "crds.install=maybe",
        "imag.tag=1",
        "replicas=0",
        "watchNamespaces={team-*}",
        "image.digest=sha256:12",
        "log.level=LOUD",
        "resources.requets.cpu=1",
        "metrics.podMonitor=Sometimes",
        "metrics.serviceMonitor=true",
        "metrics.alerts=Sometimes",
        "metrics.scrapeAnnotations=1",
        "dashboard.configMap=Auto",
        "dashboard.labels.a=1",
    ],
)
def test_invalid_values_are_rejected_by_the_schema(wrong: str) -> None:
    done = run("template", "op", OPERATOR, "--set", wrong)
    assert done.returncode != 0
    assert REFUSED in done.stderr


def test_the_crd_is_kept_and_can_be_left_out() -> None:
    made, without = render(), render(crds__install=False)
    for plural in ("raftclusters", "raftusers"):
        name = f"CustomResourceDefinition/{plural}.oarlock.dev"
        assert made[name]["metadata"]["annotations"] == {
            "helm.sh/resource-policy": "keep",
            "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
            "kustomize.toolkit.fluxcd.io/prune": "disabled",
        }
        assert name not in without


def test_default_deployment_runs_one_restricted_operator_pod() -> None:
    deployment = render()["Deployment/op-oarlock-operator"]
    pod = deployment["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    assert deployment["spec"]["strategy"]["rollingUpdate"] == {"maxSurge": 1, "maxUnavailable": 0}
    assert deployment["spec"]["replicas"] == 1
    assert restricted(pod)
    assert container["image"] == f"localhost/oarlock/operator:{__version__}"
    assert {"name": "OARLOCK_OPERATOR_NODE_IMAGE", "value": f"localhost/oarlock/node:{__version__}"} in container["env"]
    waits = {t["key"]: t["tolerationSeconds"] for t in pod["tolerations"]}
    assert waits["node.kubernetes.io/unreachable"] == 20


@pytest.mark.parametrize("repository", ["", "localhost/oarlock/node", "r.example/node"])
def test_operator_moves_clusters_only_to_a_repository_that_the_values_name(
    repository: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pod = render(nodeImage__repository=repository)["Deployment/op-oarlock-operator"]["spec"]["template"]["spec"]
    for variable in pod["containers"][0]["env"]:
        monkeypatch.setenv(variable["name"], variable.get("value", "ns"))
    assert Settings().keeps_repositories == (not repository)


def test_values_reach_the_pod() -> None:
    digest = f"sha256:{'0' * 64}"
    made = render(
        image__digest=digest,
        image__repository="r/op",
        nodeImage__tag="9.9.9",
        podLabels={"team": "a"},
        priorityClassName="high",
        tolerations=[{"key": "x", "operator": "Exists"}],
        serviceAccount__name="mine",
    )
    spec = made["Deployment/op-oarlock-operator"]["spec"]["template"]
    (container,) = spec["spec"]["containers"]
    assert container["image"] == f"r/op@{digest}"
    assert {"name": "OARLOCK_OPERATOR_NODE_IMAGE", "value": "localhost/oarlock/node:9.9.9"} in container["env"]
    assert spec["metadata"]["labels"]["team"] == "a"
    assert spec["spec"]["priorityClassName"] == "high"
    assert {"key": "x", "operator": "Exists"} in spec["spec"]["tolerations"]
    assert spec["spec"]["serviceAccountName"] == "mine"
    assert made["ClusterRoleBinding/op-oarlock-operator"]["subjects"][0]["name"] == "mine"
    assert "ServiceAccount/mine" in made


def test_role_grants_only_the_permissions_that_the_code_uses() -> None:
    """Each kind that the port can name, and no other; listing Secrets is optional; nothing has a wildcard."""
    rules = [
        rule for m in render(rbac__watchSecrets=False).values() if m["kind"] == "ClusterRole" for rule in m["rules"]
    ]
    granted = {
        (group, resource): set(rule["verbs"])
        for rule in rules
        for group in rule["apiGroups"]
        for resource in rule["resources"]
    }
    used = set()
    for prefix, plural in client._PATHS.values():
        group = match[1] if (match := re.fullmatch(r"/apis/([^/]+)/.*", prefix)) else ""
        used.add((group, plural))
    statuses = {("oarlock.dev", f"{plural}/status") for group, plural in used if group == "oarlock.dev"}
    beside = {*statuses, ("", "pods/eviction")}
    assert granted.keys() == used | beside
    assert granted[("oarlock.dev", "raftusers")] == {"list", "watch"}
    assert granted[("", "secrets")] == {"get", "create", "patch", "update"}
    assert not any("*" in verbs for verbs in granted.values())
    assert not granted[("", "pods")] & {"patch", "update"}


def test_monitors_are_omitted_without_the_prometheus_operator_crds() -> None:
    assert not MONITORS & render().keys()


def test_monitors_are_rendered_if_their_crds_exist_and_select_the_operator() -> None:
    made = render("--api-versions", MONITORING, metrics__monitorLabels={"release": "prometheus"})
    assert made.keys() >= MONITORS
    for name in MONITORS:
        assert made[name]["metadata"]["labels"]["release"] == "prometheus"
    service = made["Service/op-oarlock-operator-metrics"]
    pod = made["Deployment/op-oarlock-operator"]["spec"]["template"]
    monitor = made["ServiceMonitor/op-oarlock-operator"]["spec"]
    assert monitor["selector"]["matchLabels"].items() <= service["metadata"]["labels"].items()
    assert [e["port"] for e in monitor["endpoints"]] == [p["name"] for p in service["spec"]["ports"]]
    assert service["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
    assert not service["spec"]["selector"].items() <= made[POD]["metadata"]["labels"].items(), "the test is no operator"


def test_members_are_found_by_the_label_and_port_that_the_operator_gives_them() -> None:
    """Both are names in the operator's code."""
    monitor = render(metrics__podMonitor="Always")["PodMonitor/op-oarlock-operator-members"]["spec"]
    assert monitor["selector"]["matchExpressions"] == [
        {"key": names.CLUSTER_LABEL, "operator": "Exists"},
        {"key": names.OWN_MONITOR_LABEL, "operator": "DoesNotExist"},
    ]
    ports = {
        port["targetPort"]: port["port"] for port in services.build_peers_service(world().cluster)["spec"]["ports"]
    }
    (endpoint,) = monitor["podMetricsEndpoints"]
    assert ports[endpoint["port"]] == names.OPS_PORT


def test_watch_namespace_limits_the_pod_monitor_helm_test_and_notes() -> None:
    made = render(watchNamespace="one", metrics__podMonitor="Always")
    assert made["PodMonitor/op-oarlock-operator-members"]["spec"]["namespaceSelector"] == {"matchNames": ["one"]}
    assert made[POD]["spec"]["containers"][0]["args"][1] == "one"
    text = notes(OPERATOR, watchNamespace="one")
    assert "in namespace one only" in text
    assert "kubectl -n one get raftcluster three" in text


def test_monitors_can_be_forced_and_forbidden() -> None:
    values = ("metrics__podMonitor", "metrics__serviceMonitor", "metrics__alerts")
    assert render(**dict.fromkeys(values, "Always")).keys() >= MONITORS
    assert not MONITORS & render("--api-versions", MONITORING, **dict.fromkeys(values, "Never")).keys()


def test_scrape_annotations_name_the_port_and_can_be_left_out() -> None:
    def annotations(**values: Any) -> dict[str, str] | None:
        made: dict[str, str] | None = render(**values)["Deployment/op-oarlock-operator"]["spec"]["template"][
            "metadata"
        ].get("annotations")
        return made

    scraped = {"prometheus.io/scrape": "true", "prometheus.io/port": "8080", "prometheus.io/path": "/metrics"}
    assert annotations() == scraped
    assert annotations(podAnnotations={"a": "b"}) == {**scraped, "a": "b"}
    assert annotations(metrics__scrapeAnnotations=False) is None


def test_the_dashboard_is_a_config_map_that_the_sidecar_finds() -> None:
    """As it is in its file: Grafana's braces are no template."""
    made = render(dashboard__annotations={"grafana_folder": "Raft"})[CONFIG]
    assert made["metadata"]["labels"]["grafana_dashboard"] == "1"
    assert made["metadata"]["annotations"] == {
        "grafana_folder": "Raft",
        "kustomize.toolkit.fluxcd.io/substitute": "disabled",
    }
    text = (OPERATOR / "files/dashboards/oarlock.json").read_text()
    assert made["data"] == {"oarlock.json": text.removesuffix("\n")}
    assert CONFIG not in render(dashboard__configMap=False)


def test_the_helm_test_is_an_unprivileged_hook_with_the_operators_own_account() -> None:
    made = render(image__digest=f"sha256:{'1' * 64}", serviceAccount__name="mine", image__pullSecrets=[{"name": "s"}])
    pod = made[POD]
    assert pod["metadata"]["annotations"]["helm.sh/hook"] == "test"
    assert restricted(pod["spec"])
    assert pod["spec"]["serviceAccountName"] == "mine"
    assert pod["spec"]["imagePullSecrets"] == [{"name": "s"}]
    operator = made["Deployment/op-oarlock-operator"]["spec"]["template"]["spec"]["containers"][0]
    (container,) = pod["spec"]["containers"]
    assert container["image"] == operator["image"]
    assert container["args"] == ["http://op-oarlock-operator-metrics:8080/healthz", ""]
    compile(container["command"][2], "served.py", "exec")


def test_long_release_name_gives_unique_names_of_at_most_63_characters() -> None:
    made = manifests(OPERATOR, "--api-versions", MONITORING, release="r" * 53)
    roles = ("ClusterRole", "ClusterRoleBinding")  # their names may be longer
    assert all(len(m["metadata"]["name"]) <= 63 for m in made.values() if m["kind"] not in roles)
    assert len(made) == len(render("--api-versions", MONITORING)), "no two have one name"


def test_notes_explain_the_next_steps() -> None:
    text = notes(OPERATOR)
    assert "kubectl get raftcluster three" in text
    assert "are kept when this release is uninstalled" in text
    assert "crds.install is false" in notes(OPERATOR, crds__install=False)
    assert "helm -n ns test op" in text


def test_install_yaml_holds_no_test_and_no_monitor() -> None:
    """A hook is nothing special to `kubectl apply`: it would just run."""
    made = list(yaml.safe_load_all((ROOT / "manifests/install.yaml").read_text()))
    assert not any("helm.sh/hook" in m["metadata"].get("annotations", {}) for m in made)
    assert {"Pod", "PodMonitor", "ServiceMonitor", "ConfigMap"}.isdisjoint(m["kind"] for m in made)


@pytest.mark.parametrize(
    ("sample", "name", "plural"),
    [("three", "three", "raftclusters"), ("single", "single", "raftclusters"), ("application", "web", "raftusers")],
)
def test_samples_use_only_fields_that_the_crd_defines(sample: str, name: str, plural: str) -> None:
    made, *_ = yaml.safe_load_all((ROOT / f"manifests/samples/{sample}.yaml").read_text())
    crd = render()[f"CustomResourceDefinition/{plural}.oarlock.dev"]
    schema = crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]

    def known(value: Any, node: dict[str, Any], path: str) -> None:
        if isinstance(value, dict) and "properties" in node:
            for key, child in value.items():
                assert key in node["properties"], f"{path}.{key}"
                known(child, node["properties"][key], f"{path}.{key}")

    known(made["spec"], schema, "spec")
    assert made["metadata"]["name"] == name


def test_further_labels_and_annotations_cause_no_duplicate_keys() -> None:
    made = render(podLabels={"app.kubernetes.io/name": "other"}, podAnnotations={"prometheus.io/port": "1"})
    meta = made["Deployment/op-oarlock-operator"]["spec"]["template"]["metadata"]
    assert meta["labels"]["app.kubernetes.io/name"] == "oarlock-operator", "the selector needs it"
    assert meta["annotations"]["prometheus.io/port"] == "1"


def test_the_pod_security_context_can_be_replaced() -> None:
    made = render(podSecurityContext={"runAsUser": 1000680000})
    for pod in (made["Deployment/op-oarlock-operator"]["spec"]["template"], made[POD]):
        assert pod["spec"]["securityContext"] == {"runAsUser": 1000680000}
