"""`spec.commonLabels` and `spec.commonAnnotations` reach every object, so that a policy can require them."""

from unittest.mock import Mock

import pytest
from tests.operator.backups import support as backups
from tests.operator.controller.support import assert_quiet, condition_text, count_working_voters, disruptions, running
from tests.operator.fake.backups import BackupSim
from tests.operator.fake.cluster import NAME, OpenSim, Sim
from tests.operator.fake.controllers import MIRROR
from tests.operator.fake.policies import CLAIM, complete_cluster, override, require_label, rewrite_pods

from oarlock_kubectl.create_backup import build_backup
from oarlock_kubectl.kubectl import FoundObjects
from oarlock_kubectl.listing_pod import ListingPod, build_pod
from oarlock_kubectl.restore.spec import build_cluster_manifest
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.spec import Spec
from oarlock_operator.k8s.client import KubeError

COMMON = {"commonLabels": {"team": "a"}, "commonAnnotations": {"owner": "b"}}
KINDS = (
    *("Service", "Secret", "ConfigMap", "NetworkPolicy", "PodDisruptionBudget", "StatefulSet", "Deployment"),
    *("Pod", "Lease", CLAIM),
)


def read_values(*objects: Manifest) -> set[tuple[str | None, str | None]]:
    """Returns the values of the common label and annotation in these objects and in their templates."""
    specs = [manifest.get("spec", {}) for manifest in objects]
    templates = [spec["template"] for spec in specs if "template" in spec]
    claims = [claim for spec in specs for claim in spec.get("volumeClaimTemplates", ())]
    metas = [manifest["metadata"] for manifest in (*objects, *templates, *claims)]
    return {(meta.get("labels", {}).get("team"), meta.get("annotations", {}).get("owner")) for meta in metas}


def assert_everywhere(sim: Sim, label: str | None, annotation: str | None) -> None:
    assert {kind: read_values(*sim.seen_all(kind)) for kind in KINDS} == {kind: {(label, annotation)} for kind in KINDS}


def claims(sim: Sim) -> set[str]:
    return {claim["metadata"]["uid"] for claim in sim.seen_all(CLAIM) if "deletionTimestamp" not in claim["metadata"]}


async def test_new_cluster_satisfies_a_policy_for_all_kinds_and_can_drop_the_labels() -> None:
    sim = complete_cluster(require_label(), **COMMON)
    operator = await sim.run(30)
    assert (count_working_voters(sim), sim.ready("web")[0], disruptions(sim)) == (3, "True", [])
    assert_everywhere(sim, "a", "b")
    assert read_values(*sim.seen_all("Event")) == {("a", "b")}
    await assert_quiet(sim, operator)
    sim.policies.clear()
    sim.edit(commonLabels=None, commonAnnotations=None)
    await sim.run(35, operator)
    assert_everywhere(sim, None, None)


async def test_existing_objects_follow_the_spec_and_keep_their_volumes() -> None:
    sim = complete_cluster(storage={"size": "1Gi", "retention": {"whenDeleted": "Delete", "whenScaled": "Delete"}})
    operator = await sim.run(25)
    volumes, token = claims(sim), sim.secret("web")["token"]
    sim.objects[CLAIM, "data-demo-0"]["metadata"]["labels"]["manual"] = "kept"
    sim.policies.append(require_label())
    for spec, values in ((COMMON, ("a", "b")), ({"commonLabels": {"team": ""}, "commonAnnotations": None}, ("", None))):
        sim.writes.clear()
        sim.edit(**spec)
        await sim.run(35, operator)
        assert_everywhere(sim, *values)
        assert (claims(sim), sim.secret("web")["token"], len(disruptions(sim))) == (volumes, token, 3)
        await assert_quiet(sim, operator)
    assert sim.objects[CLAIM, "data-demo-0"]["metadata"]["labels"]["manual"] == "kept"


async def test_labels_keep_a_volume_whose_class_a_policy_has_changed() -> None:
    sim = OpenSim(1, spec={"storage": {"size": "1Gi", "storageClassName": "fast"}})
    sim.policies.append(override(CLAIM, storageClassName="slow"))
    operator = await sim.run(12)
    volumes = claims(sim)
    sim.edit(**COMMON)
    await sim.run(20, operator)
    assert (claims(sim), read_values(*sim.seen_all("StatefulSet"))) == (volumes, {("a", "b")})


@pytest.mark.parametrize("is_new", [True, False])
async def test_labels_release_a_cluster_that_waits_for_a_rejected_pvc(is_new: bool) -> None:
    sim = OpenSim(3)
    operator = await sim.run(0 if is_new else 18)
    sim.policies.append(require_label(CLAIM))
    sim.delete_claim(2)
    sim.delete_pod(2)
    await sim.run(8, operator)
    volumes = claims(sim)
    assert len(volumes) == (0 if is_new else 2)
    sim.edit(**COMMON)
    await sim.run(40, operator)
    assert (count_working_voters(sim), volumes < claims(sim)) == (3, True)
    await assert_quiet(sim, operator)


async def test_rejected_lease_is_reported_until_the_spec_has_the_label() -> None:
    sim = OpenSim(1)
    sim.policies.append(require_label())
    operator = sim.reconciler()
    for _ in range(2):
        sim.now += 20
        with pytest.raises(KubeError):
            await operator.reconcile(woken=True)
    assert "the label team is required" in condition_text(sim, "Progressing")
    sim.edit(**COMMON)
    await sim.run(12, operator)
    assert count_working_voters(sim) == 1


async def test_label_that_every_object_rejects_blocks_no_repair() -> None:
    def forbid_label(manifest: Manifest) -> None:
        if "team" in manifest["metadata"].get("labels", {}):
            raise KubeError(422, "there is no such team")

    sim, operator = await running(3)
    sim.policies.append(forbid_label)
    sim.edit(**COMMON)
    await sim.run(20, operator)
    sim.empty_disk(2)
    await sim.run(15, operator)
    assert (count_working_voters(sim), disruptions(sim)) == (3, [])
    assert "metadata.labels.team" in condition_text(sim, "Progressing")
    assert "delete StatefulSet/demo" not in sim.writes


async def test_own_and_specific_keys_take_precedence() -> None:
    labels = {"team": "a", **dict.fromkeys((*names.selector(NAME), names.CLUSTER_UID_LABEL), "other")}
    sim, operator = await running(1)
    sim.edit(
        commonLabels=labels, commonAnnotations=dict.fromkeys(names.UNPRUNED, "other"), pod={"labels": {"team": "b"}}
    )
    await sim.run(15, operator)
    for kind, team in (("Pod", "b"), (CLAIM, "a")):
        (meta,) = (manifest["metadata"] for manifest in sim.seen_all(kind))
        assert meta["labels"]["team"] == team
        assert "other" not in (*meta["labels"].values(), *meta["annotations"].values())


# ---- backups and the plugin


def record_creations(sim: BackupSim) -> list[Manifest]:
    """Returns the list that collects the created objects, including dry runs. A policy rewrites the Jobs."""
    created, create = [], sim.create

    async def record(manifest: Manifest, *, dry_run: bool = False) -> Manifest:
        rewrite_pods("Job")(manifest)
        created.append(manifest)
        return await create(manifest, dry_run=dry_run)

    sim.create = record
    return created


async def test_jobs_and_backups_have_the_metadata_even_after_the_cluster_is_gone() -> None:
    sim = backups.kubernetes()
    backups.settled(sim, **COMMON)
    created = record_creations(sim)
    sim.put(names.BACKUP_KIND, "one", {**backups.DELETE, "job": {"labels": {"other": "c"}}})
    sim.put(names.SCHEDULE_KIND, "hourly", backups.HOURLY)
    await backups.hours(sim, 1)
    sim.remove(backups.CLUSTER)
    await backups.live(sim, 30, until=lambda: backups.CLUSTER not in sim.objects)
    await backups.delete(sim)
    named = [manifest["metadata"].get("name", "") for manifest in created]
    assert (named.count("one-take"), named.count("one-delete")) == (1, 1)
    assert {"hourly", "demo-last"} <= {name.rpartition("-")[0] for name in named}
    assert read_values(*created) == {("a", "b")}


async def test_restore_job_and_its_scratch_volume_have_the_metadata() -> None:
    sim = backups.kubernetes()
    created, scratch = record_creations(sim), {"size": "1Gi", "storageClassName": "fast"}
    sim.objects[backups.CLUSTER] |= {
        "spec": {"bootstrap": {"restore": backups.DESTINATION}, "job": {"scratch": scratch}, **COMMON},
        "status": {"bootstrap": {"seed": "demo-0", "nodeID": "demo-0-a", "requestID": "r", "requestedClusterID": "c"}},
    }
    for _ in range(4):
        await sim.reconciler().reconcile(woken=True)
    (pod,) = (manifest["spec"]["template"]["spec"] for manifest in created if manifest["kind"] == "Job")
    assert pod["containers"][0]["image"].startswith(MIRROR)
    assert read_values(*created, pod["volumes"][0]["ephemeral"]["volumeClaimTemplate"]) == {("a", "b")}


def test_objects_of_the_plugin_have_the_metadata() -> None:
    cluster = {"metadata": {"name": NAME}, "spec": COMMON}
    copy, _ = build_cluster_manifest("copy", backups.DESTINATION, cluster, None)
    rehearsal = build_pod(backups.DESTINATION, "operator:1", 60, rehearse_for=Spec.model_validate(copy["spec"]))
    assert read_values(copy, rehearsal, build_backup(cluster, backups.DESTINATION)) == {("a", "b")}


@pytest.mark.parametrize(("clusters", "values"), [(({"spec": COMMON},), ("a", "b")), ((), (None, None))])
def test_listing_pod_has_the_metadata_of_an_existing_cluster(clusters: tuple[Manifest, ...], values: object) -> None:
    kubectl = Mock(get=Mock(return_value=FoundObjects(clusters)), create=Mock(side_effect=InterruptedError))
    with pytest.raises(InterruptedError):
        ListingPod(kubectl, 0, "operator:1", cluster=NAME).list(backups.DESTINATION)
    assert read_values(*kubectl.create.call_args.args) == {values}
