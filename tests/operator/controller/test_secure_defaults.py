"""A new cluster is secure without being asked, and an existing cluster never changes by omission (safety rule 64)."""

import base64
import json

import pytest
from tests.operator.controller.support import (
    ADMIN,
    assert_quiet,
    authority,
    condition_text,
    disruptions,
    erase_records,
    pods,
    status,
)
from tests.operator.fake import tls as fake_tls
from tests.operator.fake.cluster import NAME, OPT_OUTS, Crash, Sim

from oarlock_operator import names
from oarlock_operator.api.security import effective_spec
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.resources.client_secrets import token_in
from oarlock_operator.resources.statefulset import mounts_credentials
from oarlock_operator.state.tls_stage import TlsStage, stage_of_template

CLUSTER = (names.KIND, NAME)
CLIENT_CA = {"clientCA": {"configMapName": "clients"}}
OWN_NAMESPACE = {"clientsFrom": [{"podSelector": {}}], "metricsFrom": []}


def stages(sim: Sim) -> set[TlsStage]:
    return set(map(stage_of_template, sim.pods().values()))


def add_client_ca(sim: Sim) -> None:
    data = {"ca.crt": authority(sim).certificate.decode()}
    sim.put({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "clients"}, "data": data})


def forbid_exposure(sim: Sim) -> None:
    """Fails at the first side effect after which a member has data, and accepts plaintext or anonymous clients."""

    def check(what: str) -> None:
        if any(disk.cluster_id for _, disk in sim.running()):
            assert sim.auth_state.on, what
            assert stages(sim) == {TlsStage.REQUIRED}, what

    sim.watch.append(check)


async def start_open_cluster() -> Sim:
    """Returns a cluster whose spec has never mentioned TLS or authentication."""
    sim = Sim(spec=OPT_OUTS)
    await (await sim.run(30)).close()
    sim.edit(tls=None, auth=None)
    sim.auth_state.is_opted_out = False
    erase_records(sim)
    return sim


# ---- a new cluster


@pytest.mark.parametrize("replicas", [1, 3])
async def test_bare_spec_is_never_open(replicas: int) -> None:
    sim = Sim(replicas)
    forbid_exposure(sim)
    operator = sim.reconciler()
    for _ in range(30):
        await sim.run(1, operator)
        if sim.pods():
            assert set(sim.objects[ADMIN]["data"]) >= {"token", "ca.crt"}, "a Pod started without its credentials"
        if condition_text(sim, "Available").startswith("True"):
            assert sim.auth_state.authenticate(token_in(sim.objects[ADMIN], None))
    assert condition_text(sim, "Available").startswith("True")
    assert condition_text(sim, "Secure") == "True Secured: Every client needs TLS and a credential."
    assert {"tls", "auth"} <= set(sim.objects[CLUSTER]["spec"])
    assert base64.b64decode(sim.objects[ADMIN]["data"]["endpoint"]) == b"https://demo.default.svc:2379"
    assert all(map(mounts_credentials, sim.pods().values()))
    assert disruptions(sim) == []
    await assert_quiet(sim, operator)


async def test_cluster_is_never_open_wherever_the_operator_crashes() -> None:
    sim, crashes = Sim(), 0
    forbid_exposure(sim)
    operator = sim.reconciler()
    for number in range(50):
        sim.fail_after = None if number % 3 == 2 else 1  # A status is written only after its Events.
        try:
            await sim.run(1, operator)
        except Crash:
            operator, crashes = sim.reconciler(), crashes + 1
    assert crashes > 10
    assert condition_text(sim, "Secure").startswith("True")
    assert sim.auth_state.authenticate(token_in(sim.objects[ADMIN], None))


async def test_cluster_stays_closed_if_the_administrators_secret_is_taken() -> None:
    sim = Sim()
    forbid_exposure(sim)
    sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": ADMIN[1]}, "data": {"note": "eA=="}})
    await sim.run(30)
    assert condition_text(sim, "Progressing").startswith("False SecretTaken")
    assert sim.auth_state.on


async def test_nothing_is_created_while_the_defaults_cannot_be_written() -> None:
    def reject(manifest: dict) -> None:
        if manifest["kind"] == names.KIND:
            raise KubeError(403, "the policy forbids changes")

    sim = Sim()
    sim.policies.append(reject)
    await sim.run(10)
    assert {kind for kind, _ in sim.objects} <= {names.KIND, "Node", "Lease", "Event"}
    assert "the policy forbids changes" in condition_text(sim, "Progressing")


@pytest.mark.parametrize(
    ("spec", "stage", "authenticates", "secure"),
    [
        ({"tls": {"mode": "Off"}}, TlsStage.PLAIN, True, "False OptedOut"),
        ({"auth": {"enabled": False}}, TlsStage.REQUIRED, False, "False OptedOut"),
        (OPT_OUTS, TlsStage.PLAIN, False, "False OptedOut"),
        ({"tls": {}}, TlsStage.REQUIRED, True, "True Secured"),
        ({"tls": CLIENT_CA}, TlsStage.REQUIRED, False, "True Secured"),
    ],
)
async def test_each_default_is_chosen_separately(spec: dict, stage: TlsStage, authenticates: bool, secure: str) -> None:
    sim = Sim(1, spec=spec)
    add_client_ca(sim)
    await sim.run(20)
    assert (stages(sim), sim.auth_state.on) == ({stage}, authenticates)
    assert condition_text(sim, "Secure").startswith(secure)


@pytest.mark.parametrize("mode", ["Off", "Permissive"])
async def test_unused_volumes_of_an_open_predecessor_get_a_secure_cluster(mode: str) -> None:
    sim = Sim(spec=OPT_OUTS | {"tls": {"mode": mode}, "image": "a:bad"})
    await sim.run(5)
    assert sim.seen_all("PersistentVolumeClaim")
    sim.delete_cluster()
    sim.make_cluster(3)
    forbid_exposure(sim)
    await sim.run(60)
    assert condition_text(sim, "Secure").startswith("True")


async def test_previous_release_waits_for_a_new_image() -> None:
    sim = Sim(spec={"image": "a:0.7.0"})
    forbid_exposure(sim)
    operator = await sim.run(15)
    assert condition_text(sim, "Progressing").startswith("False ImageTooOld")
    assert sim.group() is None
    sim.edit(image="a:0.8.0")
    await sim.run(50, operator)
    assert condition_text(sim, "Available").startswith("True")


async def test_previous_release_starts_if_authentication_is_enabled_later() -> None:
    sim = Sim(1, spec={"image": "a:0.7.0", "auth": {"enabled": False}})
    sim.cluster_version = 5
    operator = await sim.run(20)
    sim.edit(auth={"enabled": True})
    await sim.run(5, operator)
    assert condition_text(sim, "Secure").startswith("True")


# ---- omissions


def describe_protections(sim: Sim) -> object:
    templates = {(stage_of_template(pod), *pod["spec"]["containers"][0]["args"]) for pod in sim.pods().values()}
    return templates, sim.auth_state.on, sim.objects["NetworkPolicy", "demo-members"]["spec"]


PROTECTED = {"tls": CLIENT_CA | {"opsPort": True}, "auth": {}, "networkPolicy": OWN_NAMESPACE}


async def start_protected_cluster() -> Sim:
    sim = Sim(spec=PROTECTED)
    add_client_ca(sim)
    await (await sim.run(30)).close()
    assert condition_text(sim, "Secure").startswith("True")
    return sim


@pytest.mark.parametrize(
    ("omission", "reported"),
    [
        (dict.fromkeys(PROTECTED), "spec.tls, spec.auth, spec.networkPolicy,"),
        ({"tls": {}, "networkPolicy": {}}, "spec.tls.opsPort, spec.tls.clientCA, spec.networkPolicy.clientsFrom, "),
    ],
)
async def test_omitted_fields_change_nothing(omission: dict, reported: str) -> None:
    sim = await start_protected_cluster()
    before = describe_protections(sim), pods(sim)
    sim.edit(**omission)
    await sim.run(20)
    assert (describe_protections(sim), pods(sim)) == before
    assert f"The spec omits {reported}" in condition_text(sim, "Secure")
    assert effective_spec(sim.objects[CLUSTER])["tls"]["clientCA"]["configMapName"] == "clients"


async def test_cluster_that_is_created_again_keeps_its_protections() -> None:
    sim = await start_protected_cluster()
    before = describe_protections(sim)
    sim.delete_cluster()
    sim.make_cluster(3)
    forbid_exposure(sim)
    await sim.run(30)
    assert describe_protections(sim) == before
    assert sim.auth_state.authenticate(token_in(sim.objects[ADMIN], None))


async def test_existing_data_is_served_although_the_administrators_secret_is_rejected() -> None:
    def reject(manifest: dict) -> None:
        if (manifest["kind"], manifest["metadata"]["name"]) == ADMIN:
            raise KubeError(403, "exceeded quota")

    sim = Sim(1)
    await (await sim.run(20)).close()
    sim.delete_cluster()
    sim.make_cluster(1)
    sim.policies.append(reject)
    forbid_exposure(sim)
    operator = await sim.run(15)
    assert sim.is_ready("demo-0")
    assert "exceeded quota" in condition_text(sim, "Progressing")
    sim.policies.clear()
    sim.now += 60
    await sim.run(5, operator)
    assert condition_text(sim, "Available").startswith("True")


async def test_omitted_permissive_mode_stays_in_a_cluster_that_is_created_again() -> None:
    sim = Sim(1, spec={"tls": {"mode": "Permissive"}})
    await (await sim.run(20)).close()
    sim.delete_cluster()
    sim.make_cluster(1)
    await sim.run(20)
    assert stages(sim) == {TlsStage.PERMISSIVE}


async def test_damaged_records_on_some_volumes_weaken_nothing() -> None:
    sim = await start_protected_cluster()
    before = describe_protections(sim)
    for claim, text in zip(sim.seen_all("PersistentVolumeClaim"), ["{}", "nonsense"], strict=False):
        claim["metadata"]["annotations"][names.SECURITY_ANNOTATION] = text
    sim.delete_cluster()
    sim.make_cluster(3)
    await sim.run(30)
    assert describe_protections(sim) == before


async def test_pods_replace_a_missing_record() -> None:
    sim = await start_protected_cluster()
    before = describe_protections(sim), pods(sim)
    erase_records(sim)
    sim.edit(tls=None)
    await sim.run(20)
    assert (describe_protections(sim), pods(sim)) == before


async def test_certificate_replaces_a_missing_record_if_there_are_no_pods() -> None:
    sim = Sim()
    await sim.run(30)
    sim.delete_cluster()
    erase_records(sim)
    sim.make_cluster(3)
    forbid_exposure(sim)
    await sim.run(30)
    assert condition_text(sim, "Available").startswith("True")


async def test_explicit_values_remove_protections_permanently() -> None:
    sim = await start_protected_cluster()
    everyone = [{"everyone": True}]
    sim.edit(
        tls={"clientCA": {"enabled": False}, "opsPort": False},
        auth={"enabled": False},
        networkPolicy={"clientsFrom": everyone, "metricsFrom": everyone},
    )
    operator = await sim.run(60)
    assert not any(map(fake_tls.has_client_ca, sim.pods().values()))
    assert not sim.auth_state.on
    assert "from" not in sim.objects["NetworkPolicy", "demo-members"]["spec"]["ingress"][0]
    before = describe_protections(sim), pods(sim)
    sim.edit(tls=None, auth=None, networkPolicy=None)
    await sim.run(10, operator)
    assert (describe_protections(sim), pods(sim)) == before


@pytest.mark.parametrize(("removal", "needs_token"), [({}, True), ({"clientCA": {"enabled": False}}, False)])
async def test_turning_tls_off_does_not_also_waive_the_credential(removal: dict, needs_token: bool) -> None:
    sim = Sim(1, spec={"tls": CLIENT_CA})
    add_client_ca(sim)
    operator = await sim.run(20)
    sim.edit(tls={"mode": "Off", **removal})
    await sim.run(60, operator)
    assert (stages(sim), sim.auth_state.on) == ({TlsStage.PLAIN}, needs_token)


async def test_opt_outs_that_are_removed_just_before_the_bootstrap_do_not_count() -> None:
    sim = Sim(1, spec=OPT_OUTS)
    operator = sim.reconciler()
    while status(sim).bootstrap is None:
        await sim.run(1, operator)
    sim.edit(tls=None, auth=None)
    forbid_exposure(sim)
    await sim.run(40, operator)
    assert condition_text(sim, "Secure").startswith("True")


async def test_omitted_opt_out_does_not_disable_authentication_that_was_enabled_by_hand() -> None:
    sim = Sim(1, spec=OPT_OUTS)
    operator = await sim.run(20)
    sim.edit(tls=None, auth=None)
    sim.auth_state.on = True
    await sim.run(5, operator)
    assert sim.auth_state.on
    assert condition_text(sim, "Secure").startswith("False Plaintext")


async def test_new_cluster_inherits_nothing_from_volumes_that_are_being_deleted() -> None:
    sim = Sim(1, spec={"tls": CLIENT_CA, "storage": {"size": "1Gi", "retention": {"whenDeleted": "Delete"}}})
    add_client_ca(sim)
    await sim.run(20)
    (claim,) = sim.seen_all("PersistentVolumeClaim")
    sim.delete_cluster()
    sim.put(claim)  # Garbage collection has not reached it yet.
    sim.make_cluster(1)
    operator = await sim.run(3)
    assert status(sim).security.to_manifest() == {}
    sim.delete_claim(0)
    sim.delete_pod(0)
    sim.disks.clear()
    sim.groups.clear()
    await sim.run(40, operator)
    assert sim.auth_state.on
    assert not any(map(fake_tls.has_client_ca, sim.pods().values()))


# ---- existing open clusters


async def test_open_cluster_is_reported_and_left_alone() -> None:
    sim = await start_open_cluster()
    before = json.dumps(sim.objects[CLUSTER]["spec"]), pods(sim)
    operator = await sim.run(10)
    assert (json.dumps(sim.objects[CLUSTER]["spec"]), pods(sim), sim.auth_state.on) == (*before, False)
    assert condition_text(sim, "Secure").startswith("False Open: Anyone who can reach the client port")
    assert condition_text(sim, "Degraded").startswith("False AllHealthy")
    sim.edit(auth={"enabled": False})
    await sim.run(3, operator)
    assert condition_text(sim, "Secure").startswith("False OptedOut")
    assert sim.auth_state.is_opted_out


async def test_open_cluster_that_is_created_again_stays_open() -> None:
    sim = await start_open_cluster()
    sim.delete_cluster()
    sim.make_cluster(3)
    await sim.run(30)
    assert (stages(sim), sim.auth_state.on) == ({TlsStage.PLAIN}, False)
    assert condition_text(sim, "Available").startswith("True")


async def test_credentials_are_mounted_with_the_next_update() -> None:
    sim = Sim(spec={"tls": CLIENT_CA})
    add_client_ca(sim)
    operator = await sim.run(30)
    sim.edit(auth={})
    await sim.run(10, operator)
    assert sim.auth_state.on
    assert disruptions(sim) == []
    sim.edit(image="a:bad")
    await sim.run(10, operator)
    sim.edit(image=None)
    await sim.run(30, operator)
    assert len(disruptions(sim)) == 2, "the return to the earlier spec restarts only the failed Pod"
    sim.edit(image="a:2")
    await sim.run(50, operator)
    assert all(map(mounts_credentials, sim.pods().values()))
    await assert_quiet(sim, operator)
