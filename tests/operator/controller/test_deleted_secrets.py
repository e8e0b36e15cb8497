"""A deleted Secret locks out no client without a warning."""

import base64
import itertools
import re

import pytest
from tests.operator.controller.support import (
    DAY,
    HOSTS,
    AuthSim,
    authority,
    condition_text,
    count_working_voters,
    disruptions,
    give,
    pods,
    status,
)
from tests.operator.fake.cluster import NAMESPACE, OpenSim, Sim
from tests.operator.fake.controllers import copied
from tests.operator.fake.tls import trusts

from oarlock_operator import names

SECRETS = ("admin", "admin-copy", "certificate", "authority", "users-ca", "client-admin")
SUBSETS = [subset for size in range(1, 7) for subset in itertools.combinations(SECRETS, size)]
CONFIG_MAP = ("ConfigMap", "demo-ca")


class Production(AuthSim):
    """A cluster with a client that never reloads its Secret. Each `run` starts the operator again."""

    async def start(self) -> Production:
        self.edit(tls={"userCertificates": True})
        self.add_user("web", read=["a/"], clientCertificate=True)
        await self.run(22)
        self.client, self.saved = self.secret("web"), copied(self.objects)
        assert self.admits(self.client)
        assert not list_warnings(self)
        return self

    def admits(self, client: dict[str, str]) -> bool:
        mounted = [self.certificates[pod["metadata"]["uid"]] for pod, _ in self.running()]
        assert mounted
        return self.auth_state.authenticate(client["token"]) is not None and all(
            trusts(client["ca.crt"].encode(), files.certificate) and trusts(files.user_cas, client["tls.crt"].encode())
            for files in mounted
        )

    def delete_secrets(self, *suffixes: str) -> None:
        for suffix in suffixes:
            del self.objects["Secret", f"demo-{suffix}"]
            self.managed.pop(("Secret", f"demo-{suffix}", names.MANAGER), None)

    def restore(self, name: str) -> None:
        """Does what the command in the condition does. The shell drops the last newline of each file."""
        annotations = dict(re.findall(r"(oarlock\.dev/\S+)=(\S+)", condition_text(self, "Degraded")))
        saved = self.saved["Secret", name]["data"]
        data = {key: base64.b64encode(base64.b64decode(text).rstrip()).decode() for key, text in saved.items()}
        meta = {"name": name, "namespace": NAMESPACE, "annotations": annotations if "tls.crt" in data else {}}
        self.put({"apiVersion": "v1", "kind": "Secret", "metadata": meta, "data": data})


def list_warnings(sim: Sim) -> list[str]:
    """Returns the Secret that each Event names."""
    return sorted(event["message"].split()[1] for event in sim.seen_all("Event") if event["reason"] == "SecretMissing")


def degraded(sim: Sim) -> str:
    return condition_text(sim, "Degraded").partition(":")[0]


@pytest.mark.parametrize(
    "deleted",
    [pytest.param(subset, marks=() if len(subset) in (1, 6) else pytest.mark.long) for subset in SUBSETS],
    ids="+".join,
)
async def test_deleted_secrets_are_reported_and_keep_clients_working(deleted: tuple[str, ...]) -> None:
    sim = await Production(1).start()
    before, admitted = pods(sim), set()
    sim.watch.append(lambda _: admitted.add(sim.admits(sim.client) and sim.admits(sim.secret("web"))))
    sim.delete_secrets(*deleted)
    operator = await sim.run(6)
    if {"admin", "admin-copy"} <= set(deleted):
        assert "AdminTokenMissing" in condition_text(sim, "Progressing")
        sim.restore("demo-admin")
        await sim.run(6, operator)
    if {"certificate", "authority"} <= set(deleted):
        assert degraded(sim) == "True CertificateMissing"
        assert condition_text(sim, "Available").startswith("True")
        sim.restore("demo-certificate")
        await sim.run(6, operator)
    assert (admitted, sim.admits(sim.client), pods(sim)) == ({True}, True, before)
    assert degraded(sim) == ("True CAReplaced" if "authority" in deleted else "False AllHealthy")
    assert sorted(name.partition("demo-")[2] for name in list_warnings(sim)) == sorted({*deleted} - {"admin-copy"})
    assert all(("Secret", f"demo-{suffix}") in sim.objects for suffix in SECRETS)


@pytest.mark.parametrize("end", ["a day", "confirmation", "quorum"])
async def test_new_ca_is_published_before_it_replaces_a_deleted_certificate(end: str) -> None:
    sim = await Production(1).start()
    sim.delete_secrets("certificate", "authority")
    await sim.run(6)
    sim.writes.clear()
    await sim.run(2)
    assert [write for write in sim.writes if "Event" not in write] == []
    assert sim.admits(sim.client)
    reloaded, new = sim.secret("web"), status(sim).tls.next_authority
    if end == "a day":
        sim.now += DAY
    elif end == "quorum":
        sim.delete_pod(0)
    else:
        sim.annotate(names.TRUSTED_ANNOTATION, new)
    await sim.run(5)
    assert (sim.admits(reloaded), sim.admits(sim.client)) == (True, False)
    assert ("old CA cannot connect" in condition_text(sim, "Degraded")) == (end != "confirmation")
    assert [event["reason"] for event in sim.seen_all("Event")].count("CAChanged") == 1
    sim.annotate(names.TRUSTED_ANNOTATION, new)
    await sim.run(1)
    assert degraded(sim) == "False AllHealthy"


@pytest.mark.slow
async def test_postponed_certificate_stops_updates_and_outlasts_one_pod() -> None:
    sim = await Production(3).start()
    before = pods(sim)
    sim.delete_secrets("certificate", "authority")
    sim.edit(image="a:2")
    await sim.run(12)
    assert pods(sim) == before
    sim.edit(image=None)
    sim.delete_pod(2)
    await sim.run(3)
    assert sim.admits(sim.client)
    assert "CertificateMissing" in condition_text(sim, "Progressing")


async def test_certificate_that_is_deleted_during_a_rotation_does_not_skip_the_wait() -> None:
    sim = await Production(1).start()
    sim.annotate(names.ROTATE_CA_ANNOTATION, "now")
    await sim.run(4)
    assert (degraded(sim), list_warnings(sim)) == ("False AllHealthy", [])
    sim.delete_secrets("certificate")
    await sim.run(3)
    assert sim.admits(sim.client)
    sim.delete_pod(0)
    await sim.run(4)
    assert degraded(sim) == "True CAReplaced"


async def test_without_the_published_ca_the_certificate_is_kept_until_it_nearly_expires() -> None:
    sim = await Production(1).start()
    sim.delete_secrets("certificate", "authority")
    del sim.objects[CONFIG_MAP]
    await sim.run(2)
    sim.now += 2 * DAY
    await sim.run(2)
    assert (sim.admits(sim.client), sim.secret("web"), CONFIG_MAP in sim.objects) == (True, sim.client, False)
    assert degraded(sim) == "True CertificateMissing"
    sim.now += 87 * DAY
    await sim.run(3)
    assert degraded(sim) == "True CAReplaced"


async def test_unrelated_ca_in_the_config_map_is_not_trusted() -> None:
    sim = await Production(1).start()
    sim.objects[CONFIG_MAP]["data"]["ca.crt"] += authority(sim).certificate.decode()
    sim.delete_secrets("certificate")
    await sim.run(2)
    assert sim.secret("demo-certificate")["ca.crt"] == sim.client["ca.crt"]


async def test_deleted_secret_of_a_user_is_reported() -> None:
    sim = await Production(1).start()
    del sim.objects["Secret", "web"]
    await sim.run(5)
    assert list_warnings(sim) == ["default/web"]


async def test_switch_from_another_issuer_is_not_a_loss() -> None:
    sim = OpenSim(1, spec={"tls": {"secretName": "mine"}})
    give(sim, authority(sim), HOSTS)
    await sim.run(12)
    sim.edit(tls={})
    await sim.run(4)
    assert status(sim).tls.next_authority
    assert (degraded(sim), list_warnings(sim)) == ("False AllHealthy", [])


@pytest.mark.parametrize("procedure", ["update", "volume replacement"])
async def test_procedure_in_progress_removes_no_pod_until_the_certificate_is_back(procedure: str) -> None:
    sim = await Production(3).start()
    if procedure == "update":
        sim.edit(image="a:2")
        await sim.run(5)
        assert len(disruptions(sim)) == 1
    else:
        sim.delete_claim(2)
    before = pods(sim)
    sim.delete_secrets("certificate", "authority")
    await sim.run(12)
    assert (pods(sim), count_working_voters(sim)) == (before, 3)
    sim.restore("demo-certificate")
    await sim.run(12)
    assert pods(sim) != before


@pytest.mark.parametrize("loses_volume", [False, True])
async def test_pod_that_cannot_start_does_not_hide_the_deleted_certificate(loses_volume: bool) -> None:
    sim = await Production(3).start()
    sim.delete_secrets("certificate", "authority")
    if loses_volume:
        sim.delete_claim(2)
    sim.delete_pod(2)
    await sim.run(8)
    assert condition_text(sim, "Degraded").endswith("kubectl create -n default -f -")
