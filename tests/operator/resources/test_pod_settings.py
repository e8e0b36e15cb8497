"""`spec.pod` and `spec.service`: what is the user's of the members' pods and of their Services, and what is not."""

import json
from typing import Any

import pytest
from tests.operator.builders import world
from tests.operator.controller.support import disruptions, progressing, running, status
from tests.operator.fake.cluster import NAME, OpenSim, Sim
from tests.operator.resources.support import cluster, pods

from oarlock_operator import names
from oarlock_operator.api.spec import Spec
from oarlock_operator.controller import pod_admission_check
from oarlock_operator.resources import services, statefulset
from oarlock_operator.resources.services import reset_ip_families


def template(**pod: Any) -> Any:
    return statefulset.build_template(cluster(pod=pod), "image").body


def pod_services(sim: Sim) -> list[str]:
    return sorted(name for kind, name in sim.objects if kind == "Service" and name[-1].isdigit())


# ---- spec.pod


def test_empty_settings_do_not_change_the_template() -> None:
    plain = statefulset.build_template(cluster(), "image")
    assert statefulset.build_template(cluster(pod={}, service={"type": "NodePort"}), "image") == plain


def test_each_pod_setting_is_rendered_into_the_right_template_field() -> None:
    zone = {"maxSkew": 1, "topologyKey": "topology.kubernetes.io/zone", "whenUnsatisfiable": "DoNotSchedule"}
    asked: dict[str, Any] = {
        "nodeSelector": {"disk": "fast"},
        "tolerations": [{"key": "db", "operator": "Exists"}],
        "affinity": {"nodeAffinity": {}},
        "priorityClassName": "high",
        "serviceAccountName": "mine",
        "imagePullSecrets": [{"name": "registry"}],
        "securityContext": {"runAsNonRoot": True},
    }
    variables = [
        {"name": "OARLOCK_MACHINE", "value": "bank:Bank"},
        {"name": "X", "valueFrom": {"fieldRef": {"a": "b"}}},
    ]
    volume, mount = {"name": "extra", "emptyDir": {}}, {"name": "extra", "mountPath": "/extra", "readOnly": True}
    made = template(
        **asked,
        labels={"team": "a"},
        annotations={"note": "b", "prometheus.io/scrape": "false"},
        topologySpreadConstraints=[zone],
        containerSecurityContext={},
        env=variables,
        volumes=[volume],
        volumeMounts=[mount],
    )
    spec, (container,) = made["spec"], made["spec"]["containers"]
    assert {key: spec[key] for key in asked} == asked
    assert spec["topologySpreadConstraints"] == [{**zone, "labelSelector": {"matchLabels": names.selector(NAME)}}]
    assert container["securityContext"] == {}
    assert container["env"][-2:] == variables
    assert (spec["volumes"][-1], container["volumeMounts"][-1]) == (volume, mount)
    assert made["metadata"]["labels"] == {"team": "a", **names.labels(NAME)}
    assert made["metadata"]["annotations"].items() >= {"note": "b", "prometheus.io/scrape": "false"}.items()


async def test_changed_pod_settings_restart_the_pods_one_by_one() -> None:
    sim, reconciler = await running(3)
    before = pods(sim)
    sim.edit(pod={"labels": {"team": "a"}})
    await sim.run(50, reconciler)
    assert pods(sim).isdisjoint(before)
    assert len(disruptions(sim)) == 3
    assert progressing(sim) == ("False", "Idle")


async def test_template_whose_pods_are_rejected_is_reported_and_restarts_no_pod() -> None:
    sim, reconciler = await running(3)
    before = pods(sim)
    sim.edit(pod={"priorityClassName": "missing"}, replicas=5)
    await sim.run(60, reconciler)
    assert before < pods(sim), "the cluster grows all the same"
    assert progressing(sim) == ("False", "TemplateRefused")
    message = next(one.message for one in status(sim).conditions if one.type == "Progressing")
    assert "no PriorityClass with name missing was found" in message
    assert status(sim).operation is None, "it would hold up other clusters"
    sim.edit(pod={"priorityClassName": "high"})
    await sim.run(90, reconciler)
    assert pods(sim).isdisjoint(before)
    assert progressing(sim) == ("False", "Idle")


@pytest.mark.parametrize(("limit", "refused"), [("3", False), ("6", False), ("5", True)])
async def test_full_quota_is_accepted_if_the_new_pods_fit_in_place_of_the_old_pods(limit: str, refused: bool) -> None:
    """Three pods with a CPU each, in a quota of so many; at 3, the new ones ask for as much, else for two."""
    sim = OpenSim(3, spec={"resources": {"requests": {"cpu": "1"}}})
    reconciler = await sim.run(30)
    assert reconciler._observer._reusable is not None
    cpu = "1" if limit == "3" else "2000m"
    spec = Spec.model_validate({"resources": {"requests": {"cpu": cpu}}, "pod": {"labels": {"a": "b"}}})
    seen = reconciler._observer._reusable
    want = statefulset.build_template(seen.cluster.with_spec(resources=spec.resources, pod=spec.pod), "image")
    message = f"exceeded quota: all, requested: requests.cpu={cpu},pods=1, used: requests.cpu=3,pods=3, limited: "
    assert pod_admission_check._fits_quota(f"{message}requests.cpu={limit},pods=3", seen, want) is not refused


# ---- spec.service


async def test_service_changes_restart_no_pod() -> None:
    sim, reconciler = await running(3)
    before, plain = pods(sim), sim.objects[("Service", NAME)]["spec"]
    sim.edit(service={"type": "LoadBalancer", "annotations": {"a": "b"}, "perPod": {"type": "NodePort"}})
    await sim.run(10, reconciler)
    assert sim.objects[("Service", NAME)]["spec"] == {**plain, "type": "LoadBalancer"}
    assert sim.objects[("Service", NAME)]["metadata"]["annotations"]["a"] == "b"
    assert pod_services(sim) == [f"{NAME}-{n}" for n in range(3)]
    one = sim.objects[("Service", f"{NAME}-1")]
    (pod,) = [
        pod["metadata"]["name"]
        for (kind, _), pod in sim.objects.items()
        if kind == "Pod" and one["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
    ]
    assert (pod, one["spec"]["type"]) == (f"{NAME}-1", "NodePort")
    assert pods(sim) == before
    sim.edit(service=None)
    await sim.run(10, reconciler)
    assert pod_services(sim) == []
    assert sim.objects[("Service", NAME)]["spec"] == plain
    assert "a" not in sim.objects[("Service", NAME)]["metadata"]["annotations"]
    assert pods(sim) == before


@pytest.mark.long
async def test_per_pod_services_follow_scaling_and_survive_hibernation() -> None:
    sim = OpenSim(3, spec={"service": {"perPod": {}}})
    reconciler = await sim.run(30)
    for size in (5, 1):
        sim.scale(size)
        await sim.run(60, reconciler)
        assert pod_services(sim) == [f"{NAME}-{n}" for n in range(size)]
    kept = sim.objects[("Service", f"{NAME}-0")]["metadata"]["uid"]
    sim.edit(hibernated=True)
    await sim.run(20, reconciler)
    assert pods(sim) == set()
    assert sim.objects[("Service", f"{NAME}-0")]["metadata"]["uid"] == kept, "it would get another address"
    sim.writes.clear()
    await sim.run(10, reconciler)
    assert sim.writes == []


async def test_foreign_service_is_left_unchanged() -> None:
    """People expose members by hand, under the very names; that matters only to who asks for ours."""
    sim, reconciler = await running(3)
    theirs = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": f"{NAME}-1"}, "spec": {"ports": []}}
    made = json.loads(json.dumps(sim.put(theirs)))
    await sim.run(10, reconciler)
    available = next(one for one in status(sim).conditions if one.type == "Available")
    assert available.status == "True"
    sim.edit(service={"perPod": {}})
    await sim.run(10, reconciler)
    available = next(one for one in status(sim).conditions if one.type == "Available")
    assert (available.reason, f"Service/{NAME}-1" in available.message) == ("NameTaken", True)
    assert sim.objects[("Service", f"{NAME}-1")] == made
    assert pod_services(sim) == [f"{NAME}-{n}" for n in range(3)]


def test_empty_service_settings_do_not_change_the_service() -> None:
    assert services.build_client_service(cluster(service={})) == services.build_client_service(world().cluster)


def test_only_the_operators_dual_stack_policy_is_reset() -> None:
    dual = {"ipFamilyPolicy": "PreferDualStack"}
    for manager, desired, applied in (
        (names.MANAGER, {}, {"ipFamilyPolicy": "SingleStack"}),
        (names.MANAGER, dual, dual),
        ("kubectl-edit", {}, {}),
    ):
        owners = [{"manager": manager, "fieldsV1": {"f:spec": {"f:ipFamilyPolicy": {}}}}]
        live = {"metadata": {"managedFields": owners}, "spec": dual}
        assert reset_ip_families({"spec": desired}, live) == {"spec": applied}
