"""The NetworkPolicy, as a network that enforces it would read it: who may open which port."""

from typing import Any

import pytest
from tests.operator.builders import NAME, NAMESPACE, world
from tests.operator.controller.support import AuthSim, condition_text, disruptions, running
from tests.support.network_policies import Source, open_ports

from oarlock_operator import names
from oarlock_operator.api.network_policy import NetworkPolicySettings
from oarlock_operator.label_selectors import selects
from oarlock_operator.resources.network_policy import NAMESPACE_LABEL, build_policy
from oarlock_operator.resources.statefulset import build_template

MEMBER = names.labels(NAME)
OTHER_CLUSTER = names.labels("other")
OPERATOR = {"app.kubernetes.io/name": "oarlock-operator", "app.kubernetes.io/instance": "op"}
PROMETHEUS = {"app.kubernetes.io/name": "prometheus"}
OUTSIDE = "192.0.2.100"
POLICY = ("NetworkPolicy", names.network_policy(NAME))


@pytest.mark.parametrize(
    ("source", "ports"),
    [
        ((NAMESPACE, MEMBER), {2379, 2380, 2381}),
        (("oarlock-system", OPERATOR), {2379, 2380, 2381}),
        (("elsewhere", OPERATOR), {2379, 2381}),  # a label alone opens nothing
        ((NAMESPACE, OTHER_CLUSTER), {2379, 2381}),
        (("elsewhere", MEMBER), {2379, 2381}),
        (("monitoring", PROMETHEUS), {2379, 2381}),
        (OUTSIDE, {2379}),
    ],
)
def test_policy_admits_each_source_to_the_expected_ports(source: Source, ports: set[int]) -> None:
    assert open_ports(build_policy(world().cluster, "oarlock-system"), source) == ports


def test_policy_selects_only_the_members_and_restricts_only_ingress() -> None:
    cluster = world().cluster
    spec = build_policy(cluster, "oarlock-system")["spec"]
    assert selects(spec["podSelector"], build_template(cluster, "image").body["metadata"]["labels"])
    assert not selects(spec["podSelector"], OTHER_CLUSTER)
    assert spec["policyTypes"] == ["Ingress"]


def test_operator_without_a_known_namespace_is_admitted_by_its_label_alone() -> None:
    policy = build_policy(world().cluster, "")
    assert 2380 in open_ports(policy, ("anywhere", OPERATOR))
    assert 2380 not in open_ports(policy, ("anywhere", PROMETHEUS))


def policy_for(**settings: Any) -> dict[str, Any]:
    cluster = world().cluster.with_spec(network_policy=NetworkPolicySettings.model_validate(settings))
    return build_policy(cluster, "oarlock-system")


def test_listed_sources_reach_only_their_port() -> None:
    web = {"app": "web"}
    policy = policy_for(
        clientsFrom=[
            {"namespaceSelector": {"matchLabels": {NAMESPACE_LABEL: "shop"}}, "podSelector": {"matchLabels": web}},
            {"ipBlock": {"cidr": "192.0.2.0/24", "except": ["192.0.2.0/28"]}},
        ],
        metricsFrom=[{"namespaceSelector": {}, "podSelector": {"matchLabels": PROMETHEUS}}],
    )
    assert open_ports(policy, ("shop", web)) == open_ports(policy, OUTSIDE) == {2379}
    assert open_ports(policy, ("shop", PROMETHEUS)) == {2381}
    assert open_ports(policy, (NAMESPACE, web)) == open_ports(policy, "192.0.2.1") == set()


def test_empty_list_admits_nobody() -> None:
    assert open_ports(policy_for(clientsFrom=[]), (NAMESPACE, {})) == {2381}
    assert open_ports(policy_for(metricsFrom=[]), (NAMESPACE, {})) == {2379}


async def test_disabling_deletes_only_the_operators_policy() -> None:
    sim, reconciler = await running(1)
    sim.edit(networkPolicy={"enabled": False})
    await sim.run(2, reconciler)
    assert POLICY not in sim.objects
    sim.put({"apiVersion": "networking.k8s.io/v1", "kind": POLICY[0], "metadata": {"name": POLICY[1]}, "spec": {}})
    await sim.run(2, reconciler)
    assert POLICY in sim.objects
    assert condition_text(sim, "Available").startswith("True")
    sim.edit(networkPolicy=None)
    await sim.run(2, reconciler)
    assert "NameTaken" in condition_text(sim, "Available")
    assert (sim.objects[POLICY]["spec"], disruptions(sim)) == ({}, [])


@pytest.mark.long
@pytest.mark.parametrize(("verb", "settings"), [("apply", {"clientsFrom": []}), ("delete", {"enabled": False})])
async def test_rejected_policy_change_is_reported_and_blocks_nothing(verb: str, settings: dict[str, Any]) -> None:
    sim = AuthSim()
    reconciler = await sim.run(30)
    sim.refuses[(verb, *POLICY)] = 403
    sim.edit(networkPolicy=settings)
    await sim.grows(reconciler)
    assert sim.progressing().reason == "ReconcileError"


async def test_new_cluster_does_not_start_without_its_policy() -> None:
    sim = AuthSim()
    sim.refuses[("apply", *POLICY)] = 422
    sim.edit(networkPolicy={"clientsFrom": []})
    await sim.run(5)
    assert (sim.seen_all("Pod"), sim.progressing().reason) == ([], "ReconcileError")


@pytest.mark.parametrize("settings", [None, {}])
async def test_sources_that_were_added_by_hand_are_kept_only_in_the_default_policy(settings: Any) -> None:
    sim, reconciler = await running(1)
    sim.edit(networkPolicy=settings)
    await sim.run(2, reconciler)
    sim.objects[POLICY]["spec"]["ingress"][0]["from"] = [{"podSelector": {}}]
    await sim.run(2, reconciler)
    assert open_ports(sim.objects[POLICY], OUTSIDE) == (set() if settings is None else {2379})
