"""Tests `spec.tls.clientCA`: it is either enforced by every member, or the status says why it is not."""

import base64

import pytest
from tests.operator.controller.support import condition_text, pods
from tests.operator.fake.cluster import NAME, OpenSim, Sim
from tests.operator.fake.tls import has_client_ca
from tests.operator.fuzzer import quiet_logs

from oarlock.tls.ca import new_ca
from oarlock_operator import names

TLS = {"clientCA": {"configMapName": "clients"}}


@pytest.fixture(autouse=True)
def _quiet() -> None:
    quiet_logs()


def publish(sim: Sim, content: str | None = None, kind: str = "ConfigMap", key: str = "ca.crt") -> None:
    text = new_ca("clients", sim.wall(), 365).certificate.decode() if content is None else content
    data = {key: base64.b64encode(text.encode()).decode() if kind == "Secret" else text}
    sim.put({"apiVersion": "v1", "kind": kind, "metadata": {"name": "clients", "namespace": "default"}, "data": data})


def enforcing(sim: Sim) -> list[bool]:
    return [has_client_ca(pod) for pod, _ in sim.running()]


@pytest.mark.long
async def test_client_ca_is_rolled_out_and_then_replaced_without_a_restart() -> None:
    sim = OpenSim(3, spec={"tls": {}})
    reconciler = await sim.run(40)
    publish(sim, kind="Secret", key="bundle.pem")
    sim.edit(tls={"clientCA": {"secretName": "clients", "key": "bundle.pem"}})
    await sim.run(1, reconciler)
    assert condition_text(sim, "Degraded").startswith(
        "True ClientCANotEnforced: Client certificates are not verified by demo-0"
    )
    await sim.run(90, reconciler)
    assert enforcing(sim) == [True] * 3
    assert condition_text(sim, "Degraded").startswith("False AllHealthy")
    mounted = {"secretName": "clients", "items": [{"key": "bundle.pem", "path": "ca.crt"}]}
    assert mounted in [one.get("secret") for one in sim.objects[("Pod", f"{NAME}-0")]["spec"]["volumes"]]
    before = pods(sim)
    publish(sim, kind="Secret", key="bundle.pem")
    await sim.run(10, reconciler)
    assert pods(sim) == before


@pytest.mark.long
async def test_unusable_client_ca_is_reported_and_restarts_no_member() -> None:
    sim = OpenSim(3, spec={"tls": {}})
    reconciler = await sim.run(40)
    before, members_ca = pods(sim), sim.objects[("ConfigMap", names.ca_config_map(NAME))]["data"]["ca.crt"]
    sim.edit(tls=TLS)
    for change, expected in [
        (lambda: None, "ConfigMap clients (spec.tls.clientCA) does not exist"),
        (lambda: publish(sim, key="other"), "has no key ca.crt"),
        (lambda: publish(sim, "text"), "does not contain a PEM certificate"),
        (lambda: publish(sim, "-----BEGIN CERTIFICATE-----\nMAMCAQE=\n-----END CERTIFICATE-----\n"), "damaged"),
        (lambda: publish(sim, members_ca), "use a separate CA for clients"),
    ]:
        change()
        await sim.run(8, reconciler)
        assert condition_text(sim, "Degraded").startswith("True ClientCAUnusable")
        assert condition_text(sim, "Progressing").startswith("False TemplateRefused")
        assert expected in condition_text(sim, "Degraded")
        assert expected in condition_text(sim, "Progressing")
        assert pods(sim) == before
    publish(sim)
    await sim.run(90, reconciler)
    assert enforcing(sim) == [True] * 3
