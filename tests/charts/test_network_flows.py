"""The strictest NetworkPolicy admits every connection that Oarlock's own Pods make, with their real labels."""

from dataclasses import replace

from tests.charts.rendering import CLUSTER, OPERATOR, REFUSED, manifests, run, sets
from tests.operator.builders import NAME, world
from tests.support.network_policies import open_ports

from oarlock_operator.api.spec import Spec
from oarlock_operator.archiver.deployment import build_deployment
from oarlock_operator.backups.job_protocol import JobOrder
from oarlock_operator.backups.jobs.manifest import build_backup_job, build_restore_job
from oarlock_operator.backups.observed_state import ObservedBackups, parse_backup
from oarlock_operator.label_selectors import selects
from oarlock_operator.resources.network_policy import build_policy
from oarlock_operator.resources.statefulset import build_template


def test_empty_lists_admit_only_the_pods_of_oarlock() -> None:
    chart = manifests(CLUSTER, release=NAME, networkPolicy={"clientsFrom": [], "metricsFrom": []})
    cluster = replace(world().cluster, namespace="ns", spec=Spec.model_validate(chart[f"RaftCluster/{NAME}"]["spec"]))
    policy = build_policy(cluster, "oarlock-system")

    meta = {"name": "one", "namespace": "ns", "uid": "1", "generation": 1, "resourceVersion": "1"}
    spec = {"cluster": {"name": NAME}, "destination": {"persistentVolumeClaim": {"claimName": "backups"}}}
    backup = parse_backup({"metadata": meta | {"creationTimestamp": "2026-01-01T00:00:00Z"}, "spec": spec})
    take = JobOrder(action="take", cluster=NAME, destination=backup.spec.destination)
    restore = take.model_copy(update={"action": "restore"})
    operator = manifests(OPERATOR)["Deployment/op-oarlock-operator"]
    (helm_test,) = (manifest for manifest in chart.values() if manifest["kind"] == "Pod")
    for namespace, pod, ports in (
        ("ns", build_template(cluster, "a:1").body, {2379, 2380}),
        ("oarlock-system", operator["spec"]["template"], {2379, 2380}),
        ("ns", build_backup_job(ObservedBackups(), backup, take, "a:1")["spec"]["template"], {2379, 2380}),
        ("ns", build_restore_job(cluster, restore, "a:1", None)["spec"]["template"], {2379, 2380}),
        ("ns", helm_test, {2379}),
        ("ns", build_template(replace(cluster, name="other"), "a:1").body, set()),
    ):
        labels = pod["metadata"]["labels"]
        assert open_ports(policy, (namespace, labels)) == ports, labels
        assert not open_ports(policy, ("elsewhere", labels)), labels


def test_default_policy_lets_prometheus_reach_the_members_and_the_archiver() -> None:
    chart = manifests(CLUSTER, release=NAME, archive={"destination": {"s3": {"bucket": "backups"}}})
    cluster = replace(world().cluster, spec=Spec.model_validate(chart[f"RaftCluster/{NAME}"]["spec"]))
    policy = build_policy(cluster, "oarlock-system")
    assert 2381 in open_ports(policy, ("monitoring", {"app.kubernetes.io/name": "prometheus"}))
    archiver = build_deployment(replace(world(), cluster=cluster), "a:1", "", {}, None)["spec"]["template"]
    assert not selects(policy["spec"]["podSelector"], archiver["metadata"]["labels"])
    assert "NetworkPolicy" not in {manifest["kind"] for manifest in (chart | manifests(OPERATOR)).values()}


def test_chart_rejects_a_misspelled_selector() -> None:
    values = {"networkPolicy": {"clientsFrom": [{"namespaceSelector": {"matchLabel": {"team": "shop"}}}]}}
    assert REFUSED in run("template", NAME, CLUSTER, *sets(values)).stderr
