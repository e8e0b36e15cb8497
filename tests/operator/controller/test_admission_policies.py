"""A rejected or mutated child object is reported, and delays only the actions that need it."""

import pytest
from tests.operator.controller.support import (
    assert_quiet,
    condition_text,
    count_working_voters,
    disruptions,
    pods,
    progressing,
    running,
    status,
)
from tests.operator.fake.cluster import NAME, OpenSim, Sim
from tests.operator.fake.controllers import MIRROR
from tests.operator.fake.policies import CLAIM, add_item, complete_cluster, override, reject, rewrite_pods

from oarlock import __version__
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.k8s.client import KubeError

STATEFULSET, BUDGET = ("StatefulSet", NAME), "PodDisruptionBudget"


def images(sim: Sim) -> set[str]:
    return {pod["spec"]["containers"][0]["image"] for pod in sim.seen_all("Pod")}


def replace_volume(sim: Sim) -> None:
    sim.delete_claim(2)
    sim.delete_pod(2)


def edit_template(sim: Sim) -> Manifest:
    sim.objects[STATEFULSET]["metadata"]["generation"] += 1
    return dict(sim.objects[STATEFULSET]["spec"]["template"])


# ---- rejections


@pytest.mark.parametrize(
    "key",
    [
        *("Service/demo", "Service/demo-peers", "Service/demo-2", "StatefulSet/demo", f"{BUDGET}/demo"),
        *("NetworkPolicy/demo-members", "ConfigMap/demo-ca", "Deployment/demo-archiver", "Secret/demo-admin-copy"),
    ],
)
async def test_rejected_object_is_reported_and_blocks_no_repair(key: str) -> None:
    sim, (kind, name) = complete_cluster(), key.split("/")
    operator = await sim.run(25)
    sim.objects[kind, name]["metadata"]["annotations"]["argocd.argoproj.io/sync-options"] = "edited"
    sim.policies.append(reject(kind, name))
    lost = set(sim.group().ids())
    sim.delete_claim(2)
    await sim.run(22, operator)
    assert (count_working_voters(sim), len(lost - set(sim.group().ids()))) == (3, 1)
    assert f"Writing {key} (metadata.annotations.argocd" in condition_text(sim, "Progressing")
    sim.policies.clear()
    await sim.run(4, operator)
    assert progressing(sim) == ("False", "Idle")


async def test_rejected_certificate_blocks_no_repair_of_a_plaintext_cluster() -> None:
    sim, operator = await running(3)
    sim.policies.append(reject("Secret"))
    sim.edit(tls={})
    replace_volume(sim)
    await sim.run(15, operator)
    assert count_working_voters(sim) == 3
    assert "Writing Secret/demo-authority failed" in condition_text(sim, "Progressing")


@pytest.mark.parametrize(
    ("kind", "name", "started", "voters"),
    [
        ("Service", "demo", 3, 3),
        ("ConfigMap", "demo-ca", 3, 3),
        (BUDGET, "demo", 3, 1),
        ("Service", "demo-peers", 3, 0),
        ("NetworkPolicy", "demo-members", 0, 0),
        ("Secret", "demo-admin", 0, 0),
        ("Secret", "demo-authority", 0, 0),
    ],
)
async def test_new_cluster_waits_only_for_its_prerequisites(kind: str, name: str, started: int, voters: int) -> None:
    sim = OpenSim(3, spec={"tls": {}})
    sim.policies.append(reject(kind, name))
    await sim.run(20)
    assert (len(pods(sim)), count_working_voters(sim)) == (started, voters)
    assert f"Writing {kind}/{name} failed" in condition_text(sim, "Progressing")


@pytest.mark.parametrize(("ordinal", "voters"), [(0, 0), (1, 1)])
async def test_no_member_stores_data_before_its_pvc_is_annotated(ordinal: int, voters: int) -> None:
    sim = OpenSim(3)
    operator = await sim.run(1)
    sim.policies.append(reject(CLAIM, names.claim(NAME, ordinal)))
    await sim.run(20, operator)
    assert (count_working_voters(sim), sim.disk_of(f"demo-{ordinal}").cluster_id) == (voters, "")


@pytest.mark.parametrize("key", [STATEFULSET, ("Service", "demo-peers"), ("Secret", "demo-admin")], ids=str)
async def test_no_member_is_disrupted_while_it_could_not_return(key: tuple[str, str]) -> None:
    sim, operator = await running(3)
    sim.policies.append(reject(*key))
    sim.delete(key, orphan=True)
    sim.delete_claim(2)
    await sim.run(12, operator)
    assert (disruptions(sim), count_working_voters(sim)) == ([], 3)


async def test_edited_template_that_cannot_be_reverted_is_not_rolled_out() -> None:
    sim, operator = await running(3)
    sim.policies.append(reject("StatefulSet"))
    edit_template(sim)["spec"]["containers"][0]["image"] = "edited:1"
    await sim.run(8, operator)
    assert (disruptions(sim), status(sim).operation) == ([], None)


async def test_members_keep_their_budget_if_the_hibernation_is_rejected() -> None:
    sim, operator = await running(3)
    sim.policies.append(reject("StatefulSet"))
    sim.edit(hibernated=True)
    await sim.run(4, operator)
    assert (BUDGET, NAME) in sim.objects


async def test_statefulset_is_kept_if_its_replacement_would_be_rejected() -> None:
    sim, operator = await running(1)
    sim.policies.append(reject("StatefulSet"))
    sim.edit(storage={"size": "2Gi"})
    await sim.run(5, operator)
    assert STATEFULSET in sim.objects
    assert "Re-creating StatefulSet/demo failed" in condition_text(sim, "Progressing")


async def test_rejected_write_backs_off_while_the_members_are_polled_as_usual() -> None:
    sim, operator = await running(1)
    attempts: list[str] = []
    sim.policies += [lambda manifest: attempts.append(manifest["kind"]), reject("Service")]
    sim.edit(service={"type": "LoadBalancer"})
    for number in range(30):
        assert await operator.reconcile(woken=number == 0) == 5
        assert "Writing Service/demo (spec.type) failed" in condition_text(sim, "Progressing")
        sim.now += 5
    assert 5 < attempts.count("Service") < 10


async def test_unreachable_webhook_costs_a_reconcile_only_one_timeout() -> None:
    sim, operator = await running(3)

    def time_out(manifest: Manifest) -> None:
        if manifest["kind"] == "Service":
            sim.now += 3
            raise KubeError(500, "failed calling webhook")

    sim.policies.append(time_out)
    sim.edit(service={"perPod": {}})
    await sim.run(2, operator)
    replace_volume(sim)
    for _ in range(15):
        began = sim.now
        await sim.run(1, operator)
        assert sim.now - began <= 4
    assert count_working_voters(sim) == 3


async def test_write_that_another_controller_keeps_undoing_blocks_no_repair() -> None:
    sim, operator = await running(3)
    replace_volume(sim)
    for _ in range(15):
        sim.objects["Service", NAME]["spec"]["type"] = "NodePort"
        await sim.run(1, operator)
    assert count_working_voters(sim) == 3


# ---- mutations


def add_defaults(manifest: Manifest) -> None:
    manifest["metadata"].setdefault("labels", {}).update({"team": "company", "cost-center": "7"})
    match manifest["kind"]:
        case "Service":
            add_item(manifest["spec"]["ports"], {"name": "mesh", "port": 15000})
        case "NetworkPolicy":
            add_item(manifest["spec"]["ingress"], {"ports": [{"port": 15000}]})
        case "StatefulSet":
            manifest["spec"]["volumeClaimTemplates"][0]["spec"].setdefault("storageClassName", "fast")


async def test_mutated_objects_are_reported_and_cause_no_writes() -> None:
    sim = complete_cluster(rewrite_pods("StatefulSet", "Deployment", "Pod"), add_defaults, commonLabels={"team": "a"})
    operator = await sim.run(30)
    assert (count_working_voters(sim), disruptions(sim), sim.ready("web")[0]) == (3, [], "True")
    assert "delete StatefulSet/demo" not in sim.writes
    for part in ("StatefulSet/demo (", "Deployment/demo-archiver (", "containers[0].image", "spec.ingress"):
        assert part in condition_text(sim, "Progressing")
    assert "does not match" not in condition_text(sim, "Archiving")
    await assert_quiet(sim, operator)


@pytest.mark.parametrize(
    ("kind", "spec", "voters"),
    [
        ("Service", {"type": "NodePort"}, 3),
        (BUDGET, {"unhealthyPodEvictionPolicy": "AlwaysAllow"}, 3),
        (BUDGET, {"minAvailable": 1}, 1),
        ("NetworkPolicy", {"podSelector": {"matchLabels": {**names.selector(NAME), "a": "b"}}}, 0),
    ],
)
async def test_overridden_field_counts_as_a_failed_write(kind: str, spec: Manifest, voters: int) -> None:
    sim = OpenSim(3)
    sim.policies.append(override(kind, **spec))
    await sim.run(18)
    assert (count_working_voters(sim), progressing(sim)) == (voters, ("False", "ReconcileError"))
    assert f"an admission policy overrides spec.{next(iter(spec))}" in condition_text(sim, "Progressing")


@pytest.mark.parametrize("kind", ["StatefulSet", "Pod"])
async def test_update_restarts_each_member_once_and_a_rollback_only_the_first(kind: str) -> None:
    sim = OpenSim(3, spec={"image": "a:1"})
    sim.policies.append(rewrite_pods(kind))
    operator = await sim.run(18)
    sim.edit(image="a:2")
    await sim.run(25, operator)
    assert (images(sim), len(disruptions(sim))) == ({f"{MIRROR}a:2"}, 3)
    updated = pods(sim)
    sim.edit(image="broken:3")
    await sim.run(20, operator)
    assert (progressing(sim)[1], status(sim).rollout.good_image) == ("RolledBack", "a:2")
    sim.edit(image="a:2")
    await sim.run(5, operator)
    assert (images(sim), len(pods(sim) & updated)) == ({f"{MIRROR}a:2"}, 2)
    await assert_quiet(sim, operator)


async def test_policy_that_is_added_or_removed_restarts_no_member() -> None:
    sim, operator = await running(1)
    policy = rewrite_pods("StatefulSet")
    for policies, change in (([policy], {"replicas": 3}), ([], {"storage": {"size": "2Gi"}})):
        sim.policies[:] = policies
        sim.edit(**change)
        await sim.run(15, operator)
        assert (disruptions(sim), images(sim)) == ([], {"a:1", f"{MIRROR}a:1"})
    assert "delete StatefulSet/demo" in sim.writes
    assert "admission" not in condition_text(sim, "Progressing")
    await assert_quiet(sim, operator)
    edit_template(sim)["metadata"]["annotations"]["kubectl.kubernetes.io/restartedAt"] = "now"
    await sim.run(25, operator)
    assert len(disruptions(sim)) == 3


async def test_rollback_to_a_template_from_before_the_policy_spares_the_other_members() -> None:
    sim, operator = await running(3)
    before = pods(sim)
    sim.policies.append(rewrite_pods("StatefulSet"))
    sim.edit(image="broken:2")
    await sim.run(25, operator)
    assert (progressing(sim)[1], len(pods(sim) & before)) == ("RolledBack", 2)


async def test_manual_edit_is_not_mistaken_for_a_mutation() -> None:
    sim = OpenSim(3, spec={"image": "a:1"})
    sim.policies.append(rewrite_pods("StatefulSet"))
    operator = await sim.run(18)
    edit_template(sim)["spec"]["containers"][0]["image"] = f"{MIRROR}edited:1"
    sim.delete_pod(2)
    await sim.run(15, operator)
    assert (images(sim), disruptions(sim)) == ({f"{MIRROR}a:1"}, ["evict Pod/demo-2"])


@pytest.mark.parametrize("kind", ["StatefulSet", "Pod"])
async def test_rewritten_image_of_the_former_repository_is_kept(kind: str) -> None:
    sim = OpenSim(1)
    sim.policies.append(rewrite_pods(kind))
    await (await sim.run(12, sim.reconciler(image="oarlock/node:0.7.0"))).close()
    sim.edit(storage={"size": "2Gi"})  # The StatefulSet is re-created.
    await sim.run(12, sim.reconciler("next", f"localhost/oarlock/node:{__version__}", keeps_repositories=True))
    assert (images(sim), disruptions(sim)) == ({f"{MIRROR}oarlock/node:0.7.0"}, [])
    assert "keep the image oarlock/node:0.7.0" in condition_text(sim, "Degraded")
