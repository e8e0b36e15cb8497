"""`spec.tls`: a cluster goes over to TLS and back, and its certificates are replaced, while members reach each other.

What the scenarios never may do is judged in `oracles` after every effect: N23 that a member does not reach another.
"""

import base64
from collections.abc import Callable
from dataclasses import replace
from datetime import timedelta
from typing import Any

import pytest
from tests.operator import oracles
from tests.operator.controller.support import DAY, HOSTS, authority, condition_text, give, pods, shown
from tests.operator.fake import tls as simtls
from tests.operator.fake.cluster import NAME, NAMESPACE, Crash, FakeKube, InvariantViolation, OpenSim, Sim
from tests.operator.fuzzer import quiet_logs

from oarlock.tls import certificate_infos
from oarlock.tls.ca import new_ca
from oarlock_operator import names
from oarlock_operator.api.status import Status
from oarlock_operator.controller import observe
from oarlock_operator.planner.certificates import OLD_UNTIL, WriteCertificate, plan_step
from oarlock_operator.state.observed import read_key_pair
from oarlock_operator.state.tls_stage import TlsStage, stage_of_template


@pytest.fixture(autouse=True)
def _quiet() -> None:
    quiet_logs()


def stages(sim: Sim) -> set[str]:
    return {stage_of_template(pod).value for (kind, _), pod in sim.objects.items() if kind == "Pod"}


def urls(sim: Sim) -> set[str]:
    group = sim.group()
    assert group is not None
    return {member.peer_url.partition(":")[0] for member in group.voters}


def tls(sim: Sim) -> Any:
    return Status.model_validate(sim.objects[(names.KIND, NAME)]["status"]).tls


def believed(sim: Sim) -> list[str]:
    """Ids in what applications read."""
    data = sim.objects[("ConfigMap", names.ca_config_map(NAME))]["data"]["ca.crt"]
    return [one.id for one in certificate_infos(data.encode())]


async def test_new_cluster_uses_tls_from_the_start() -> None:
    sim = OpenSim(3, spec={"tls": {}})
    await sim.run(40)
    assert (stages(sim), urls(sim), tls(sim).mode) == ({"Required"}, {"https"}, "Required")
    sim.scale(5)
    await sim.run(40)
    assert (len(pods(sim)), urls(sim)) == (5, {"https"})


@pytest.mark.long
@pytest.mark.parametrize("mode", ["Permissive", "Required"])
async def test_running_cluster_switches_to_tls_and_back(mode: str) -> None:
    sim = OpenSim(3)
    await sim.run(40)
    sim.edit(tls={"mode": mode})
    await sim.run(150)
    assert (stages(sim), urls(sim), tls(sim).mode) == ({mode}, {"https"}, mode)
    sim.writes.clear()
    await sim.run(10)
    assert sim.writes == [], "a quiet cluster causes no writes"
    sim.edit(tls={"mode": "Off"})
    await sim.run(150)
    assert (stages(sim), urls(sim), tls(sim).mode) == ({""}, {"http"}, "Off")


async def test_an_operator_that_dies_after_each_effect_finishes_the_change() -> None:
    sim = OpenSim(3)
    await sim.run(40)
    sim.edit(tls={})
    deaths = 0
    while tls(sim) is None or tls(sim).mode != "Required":
        sim.fail_after = 1
        try:
            await sim.run(60)
        except Crash:
            deaths += 1
        assert deaths < 200, condition_text(sim, "Progressing")
    assert (stages(sim), urls(sim)) == ({"Required"}, {"https"})
    assert deaths > 20


async def test_a_certificate_is_renewed_without_a_restart() -> None:
    sim = OpenSim(3, spec={"tls": {"alternativeNames": ["db.example.com", "FD00::1"]}})
    reconciler = await sim.run(40)
    there, before, signer = pods(sim), shown(sim), tls(sim).authority
    sim.now += 61 * DAY
    await sim.run(10, reconciler)
    assert (pods(sim), tls(sim).authority) == (there, signer)
    assert len(shown(sim) - before) == 1
    files = simtls.files_of(sim, NAME)
    assert files is not None
    assert {"db.example.com", "fd00::1", "localhost"} <= set(certificate_infos(files.certificate)[0].names)


@pytest.mark.long
@pytest.mark.parametrize("is_notified", [True, False], ids=["by word", "after a day"])
async def test_new_ca_is_trusted_before_it_signs(is_notified: bool) -> None:
    sim = OpenSim(3, spec={"tls": {}})
    reconciler = await sim.run(40)
    there, certificate, old = pods(sim), shown(sim), tls(sim).authority
    sim.old_files = {f"{NAME}-2"}
    sim.annotate(names.ROTATE_CA_ANNOTATION, "2026-12")
    await sim.run(10, reconciler)
    new = tls(sim).next_authority
    assert set(believed(sim)) == {old, new}
    assert shown(sim) == certificate
    assert "All 3 voters participate" in condition_text(sim, "Degraded"), (
        "who does not believe the new one answers still"
    )
    if is_notified:
        sim.annotate(names.TRUSTED_ANNOTATION, new)
    else:
        sim.now += DAY
    await sim.run(10, reconciler)
    assert tls(sim).authority == old, "one member does not believe the new one yet"
    sim.old_files.clear()
    await sim.run(10, reconciler)
    assert (tls(sim).authority, tls(sim).next_authority, pods(sim)) == (new, "", there)
    assert shown(sim).isdisjoint(certificate)
    assert set(believed(sim)) == {old, new}, "what the old one has signed is valid still"
    sim.now += 91 * DAY
    await sim.run(10, reconciler)
    assert believed(sim) == [new]


@pytest.mark.long
async def test_new_ca_does_not_sign_immediately_after_a_rotation_request() -> None:
    sim = OpenSim(3, spec={"tls": {}})
    reconciler = await sim.run(40)
    old = tls(sim).authority
    sim.annotate(names.ROTATE_CA_ANNOTATION, "2026-12")
    await sim.run(100, reconciler)
    assert tls(sim).authority == old
    assert tls(sim).next_authority


@pytest.mark.long
async def test_ca_is_replaced_a_year_before_it_expires() -> None:
    sim = OpenSim(1, spec={"tls": {}})
    reconciler = await sim.run(40)
    old = tls(sim).authority
    for _ in range(12):
        sim.now += 61 * DAY
        await sim.run(10, reconciler)
        assert tls(sim).authority == old
    sim.now += 10 * DAY
    await sim.run(10, reconciler)
    sim.now += DAY
    await sim.run(10, reconciler)
    assert tls(sim).authority != old


@pytest.mark.long
async def test_cert_manager_certificate_is_validated_and_follows_a_ca_change() -> None:
    """It replaces the authority and the certificate together: members see the one before the other."""
    sim = OpenSim(3, spec={"tls": {"secretName": "mine"}})
    reconciler = await sim.run(20)
    assert sim.group() is None
    assert "CertificateMissing: Secret mine (spec.tls.secretName) does not exist yet" in condition_text(sim, "Degraded")
    give(sim, authority(sim), ["somebody.example"])
    await sim.run(5, reconciler)
    assert f"members need *.{NAME}-peers.default.svc among its names" in condition_text(sim, "Degraded")
    first = give(sim, authority(sim), HOSTS)
    await sim.run(40, reconciler)
    assert (urls(sim), shown(sim)) == ({"https"}, {first})
    there = pods(sim)
    sim.old_files = {f"{NAME}-1"}
    second = give(sim, authority(sim), HOSTS)
    await sim.run(10, reconciler)
    assert shown(sim) == {first}
    sim.old_files.clear()
    await sim.run(10, reconciler)
    assert (shown(sim), pods(sim)) == ({second}, there)
    sim.now += 80 * DAY
    await sim.run(5, reconciler)
    assert "CertificateExpires: The members' certificate is valid until" in condition_text(sim, "Degraded")
    assert "Renew Secret mine" in condition_text(sim, "Degraded")


async def test_running_cluster_reports_a_missing_certificate_secret() -> None:
    sim = OpenSim(3)
    reconciler = await sim.run(40)
    sim.edit(tls={"secretName": "nope"})
    await sim.run(10, reconciler)
    assert condition_text(sim, "Progressing").startswith(
        "False CertificateMissing: Secret nope (spec.tls.secretName) does not"
    )
    assert (stages(sim), urls(sim)) == ({""}, {"http"})


async def test_deleted_tls_objects_are_recreated() -> None:
    sim = OpenSim(3, spec={"tls": {}})
    reconciler = await sim.run(40)
    for kind, name in (
        ("ConfigMap", names.ca_config_map(NAME)),
        ("Secret", names.certificate_secret(NAME)),
        ("Secret", names.ca_secret(NAME)),
    ):
        del sim.objects[(kind, name)]
        sim.managed.pop((kind, name, names.MANAGER), None)
        await sim.run(10, reconciler)
        assert (kind, name) in sim.objects
        assert condition_text(sim, "Available").startswith("True")


@pytest.mark.long
@pytest.mark.parametrize("naming", [names.certificate_secret, names.ca_secret])
@pytest.mark.parametrize("spoilt", ["tls.crt", "tls.key", "ca.crt", "annotations"])
async def test_corrupted_tls_secrets_are_regenerated(naming: Callable[[str], str], spoilt: str) -> None:
    sim = OpenSim(3, spec={"tls": {}})
    reconciler = await sim.run(30)
    there, live = pods(sim), sim.objects[("Secret", naming(NAME))]
    live["data"] |= {spoilt: base64.b64encode(b"x").decode()} if spoilt != "annotations" else {}
    if spoilt == "annotations":
        live["metadata"]["annotations"] = dict.fromkeys(live["metadata"]["annotations"], "x")
    sim.touch(live)
    await sim.run(10, reconciler)
    is_ca_lost = naming is names.ca_secret and spoilt.startswith("tls.")
    assert ("CAReplaced" if is_ca_lost else "All 3 voters participate") in condition_text(sim, "Degraded")
    assert pods(sim) == there
    assert simtls.files_of(sim, NAME) is not None
    for secret in (names.certificate_secret, names.ca_secret):
        assert read_key_pair(sim.objects[("Secret", secret(NAME))]) is not None


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "naming"),
    [
        ("Secret", names.certificate_secret),
        ("Secret", names.ca_secret),
        ("ConfigMap", names.ca_config_map),
    ],
)
async def test_foreign_objects_with_the_names_of_tls_objects_are_left_unchanged(
    kind: str, naming: Callable[[str], str]
) -> None:
    """Someone's `demo-certificate` may be cert-manager's, and `demo-ca` may be another application's."""
    sim = OpenSim(3)
    reconciler = await sim.run(30)
    owner = {"apiVersion": "cert-manager.io/v1", "kind": "Certificate", "name": "other", "uid": "another"}
    meta = {"name": naming(NAME), "namespace": "default", "ownerReferences": [owner]}
    data = {"ca.crt": base64.b64encode(b"x").decode()}
    sim.put({"apiVersion": "v1", "kind": kind, "metadata": meta, "data": dict(data)})
    sim.edit(tls={})
    await sim.run(60, reconciler)
    assert sim.objects[(kind, naming(NAME))]["data"] == data
    assert f"NameTaken: {kind}/{naming(NAME)} belongs to Certificate other" in condition_text(sim, "Available")
    assert stages(sim) == ({""} if kind == "Secret" else {"Required"})


async def test_keys_that_were_orphaned_get_an_owner_again() -> None:
    spec = {"tls": {}, "storage": {"size": "1Gi", "retention": {"whenDeleted": "Delete", "whenScaled": "Retain"}}}
    sim = OpenSim(3, spec=spec)
    await sim.run(30)
    sim.delete_cluster(orphan=True)
    sim.make_cluster(3, spec)
    await sim.run(40)
    for naming in (names.certificate_secret, names.ca_secret):
        (owner,) = sim.objects[("Secret", naming(NAME))]["metadata"]["ownerReferences"]
        assert owner["uid"] == sim.objects[(names.KIND, NAME)]["metadata"]["uid"]


@pytest.mark.long
@pytest.mark.parametrize("lost", ["RaftCluster", "StatefulSet"])
async def test_members_with_stored_https_urls_recover_without_spec_tls(
    lost: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Their disks hold https URLs: pods that speak plain HTTP do not reach each other, and need a certificate."""
    monkeypatch.setattr(oracles, "_check_connectivity", lambda *_: None)  # at first they do not
    sim = OpenSim(3, spec={"tls": {}})
    reconciler = await sim.run(30)
    if lost == "RaftCluster":
        sim.delete_cluster()
        sim.make_cluster(3)
        reconciler = sim.reconciler()
    else:
        sim.edit(tls={"mode": "Off"})
        for key in [key for key in sim.objects if key[0] in ("StatefulSet", "Pod")]:
            del sim.objects[key]
        sim.managed.pop(("StatefulSet", NAME, names.MANAGER))
    await sim.run(100, reconciler)
    assert (stages(sim), urls(sim)) == ({""}, {"http"})


async def test_provided_certificate_that_would_disconnect_members_is_rejected() -> None:
    sim = OpenSim(3, spec={"tls": {"secretName": "mine"}})
    mine = authority(sim)
    first = give(sim, mine, HOSTS)
    reconciler = await sim.run(40)
    give(sim, mine, HOSTS, tls_key=mine.key)
    await sim.run(5, reconciler)
    assert "does not contain a matching tls.crt and tls.key in PEM format" in condition_text(sim, "Degraded")
    give(sim, mine, HOSTS, ca_crt=authority(sim).certificate)
    await sim.run(5, reconciler)
    assert "has a tls.crt that was not signed by its ca.crt" in condition_text(sim, "Degraded")
    assert shown(sim) == {first}


async def test_provided_ca_bundle_may_contain_an_expired_ca() -> None:
    """No member says that it believes that one."""
    sim = OpenSim(3, spec={"tls": {"secretName": "mine"}})
    give(sim, authority(sim), HOSTS)
    reconciler = await sim.run(40)
    expired, new = new_ca("old", sim.wall() - timedelta(days=9), 8), authority(sim)
    second = give(sim, new, HOSTS, ca_crt=expired.certificate + new.certificate)
    await sim.run(10, reconciler)
    assert (shown(sim), tls(sim).next_authority) == ({second}, "")


async def test_ca_that_was_dropped_from_the_bundle_does_not_sign_again() -> None:
    """Applications had their day to believe it long ago, and have read the ConfigMap since."""
    sim = OpenSim(3, spec={"tls": {}})
    reconciler = await sim.run(40)
    old, there = tls(sim).authority, pods(sim)
    given = give(sim, authority(sim), HOSTS, days=900)
    sim.edit(tls={"secretName": "mine"})
    await sim.run(10, reconciler)
    sim.now += 100 * DAY
    await sim.run(10, reconciler)
    assert shown(sim) == {given}
    assert "All 3 voters participate" in condition_text(sim, "Degraded"), "the operator shows nothing of the old one"
    assert old not in believed(sim)
    sim.edit(tls={})
    await sim.run(10, reconciler)
    assert shown(sim) == {given}
    assert tls(sim).next_authority not in ("", old)
    assert "AllHealthy" in condition_text(sim, "Degraded")
    sim.now += DAY
    await sim.run(10, reconciler)
    assert shown(sim) != {given}
    assert pods(sim) == there


@pytest.mark.long
async def test_rollback_keeps_tls_once_the_peer_urls_are_https() -> None:
    """A bad image joins the last step of enabling TLS. The rollback undoes that step, but not the first one."""
    sim = OpenSim(3)
    reconciler = await sim.run(30)
    sim.edit(tls={})
    while urls(sim) != {"https"}:
        await sim.run(1, reconciler)
    sim.cut_off = {names.pod(NAME, ordinal) for ordinal in range(3)}
    group = sim.group()
    assert group is not None
    group.leader = ""
    sim.edit(image="oarlock/node:bad")
    await sim.run(150, reconciler)
    sim.cut_off.clear()
    await sim.run(150, reconciler)  # The update starts only when the cluster has a leader again.
    assert "RolledBack" in condition_text(sim, "Progressing")
    assert "All 3 voters participate" in condition_text(sim, "Degraded")
    assert (stages(sim), urls(sim)) == ({"Both"}, {"https"})
    sim.edit(image="oarlock/node:corrected")
    await sim.run(60, reconciler)
    assert (stages(sim), urls(sim)) == ({"Required"}, {"https"})


async def test_ca_of_the_current_certificate_stays_trusted_despite_a_stale_annotation() -> None:
    sim = OpenSim(3, spec={"tls": {}})
    reconciler = await sim.run(30)
    live = sim.objects[("Secret", names.certificate_secret(NAME))]
    live["metadata"]["annotations"][OLD_UNTIL] = sim.wall().isoformat()
    sim.touch(live)
    sim.now += DAY
    await sim.run(5, reconciler)
    old = tls(sim).authority
    sim.annotate(names.ROTATE_CA_ANNOTATION, "2026-12")
    await sim.run(10, reconciler)
    assert set(believed(sim)) == {old, tls(sim).next_authority}


async def test_private_key_is_absent_from_the_repr_of_observed_state_and_steps() -> None:
    """It would stand in a log, as soon as somebody writes such a value there."""
    sim = OpenSim(1, spec={"tls": {"secretName": "mine"}})
    give(sim, authority(sim), HOSTS)
    world = await observe.read_objects(
        FakeKube(sim), NAMESPACE, NAME, sim.objects[(names.KIND, NAME)]["metadata"]["uid"]
    )
    assert world is not None
    step = plan_step(replace(world, now=sim.wall().timestamp()))
    assert isinstance(step, WriteCertificate)
    assert step.key_pair is not None
    for key in (step.key_pair.key.splitlines()[1].decode(), base64.b64encode(step.key_pair.key).decode()[:60]):
        assert key not in f"{world}{step}"


async def test_cluster_without_tls_gets_no_tls_objects_or_settings() -> None:
    sim = OpenSim(3)
    await sim.run(40)
    assert not any("certificate" in str(key) or "-ca" in str(key) for key in sim.objects)
    template = sim.objects[("StatefulSet", NAME)]["spec"]["template"]
    assert stage_of_template(template) is TlsStage.PLAIN
    assert "tls" not in str(template)


async def test_oracle_detects_a_tls_only_member_with_an_http_url() -> None:
    """N23 can fail: a member that speaks TLS alone, at an address of plain HTTP."""
    sim = OpenSim(3)
    reconciler = await sim.run(40)
    sim.edit(tls={"mode": "Permissive"})
    await sim.run(150, reconciler)
    group = sim.group()
    assert group is not None
    group.voters = [one.model_copy(update={"peer_url": one.peer_url.replace("https", "http")}) for one in group.voters]
    with pytest.raises(
        InvariantViolation, match=r"N23: demo-0 does not reach demo-1 at http://.*: the server requires TLS"
    ):
        await sim.run(10, reconciler)
