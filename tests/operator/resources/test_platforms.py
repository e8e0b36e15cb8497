"""What service meshes and Argo CD read from the objects of a cluster."""

import pytest
from tests.operator.fake.cluster import NAME, OpenSim
from tests.operator.resources.support import cluster

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.resources import services
from oarlock_operator.state.tls_stage import TlsStage


def protocols(service: Manifest) -> set[str]:
    return {port["appProtocol"] for port in service["spec"]["ports"]}


@pytest.mark.parametrize(
    ("mode", "running", "protocol"),
    [
        ("Off", TlsStage.PLAIN, "tcp"),
        ("Off", TlsStage.BOTH, "tcp"),
        ("Off", TlsStage.REQUIRED, "tcp"),
        ("Permissive", TlsStage.PERMISSIVE, "tcp"),
        ("Required", TlsStage.PLAIN, "tcp"),
        ("Required", TlsStage.REQUIRED, "https"),
    ],
)
def test_services_declare_only_a_protocol_that_every_client_uses(mode: str, running: TlsStage, protocol: str) -> None:
    made = cluster(tls={"mode": mode}, service={"perPod": {}})
    for service in (services.build_client_service(made, [running]), *services.build_pod_services(made, [0], [running])):
        assert protocols(service) == {protocol}
    assert protocols(services.build_peers_service(made)) == {"tcp"}


def test_each_kind_of_service_can_declare_its_own_protocol() -> None:
    made = cluster(service={"appProtocol": "http", "perPod": {"appProtocol": "kubernetes.io/h2c"}})
    assert protocols(services.build_client_service(made)) == {"http"}
    assert protocols(*services.build_pod_services(made, [0])) == {"kubernetes.io/h2c"}
    assert protocols(services.build_peers_service(made)) == {"tcp"}


async def test_the_client_service_follows_a_change_to_tls() -> None:
    sim = OpenSim(1)
    reconciler = await sim.run(20)
    sim.edit(tls={})
    await sim.run(2, reconciler)
    assert protocols(sim.objects[("Service", NAME)]) == {"tcp"}
    await sim.run(90, reconciler)
    assert protocols(sim.objects[("Service", NAME)]) == {"https"}


async def test_argo_cd_may_prune_nothing_that_has_its_tracking_label() -> None:
    sim = OpenSim(1, spec={"tls": {}, "auth": {}, "service": {"perPod": {}}})
    await sim.run(30)
    tracked = [one for one in sim.objects.values() if "app.kubernetes.io/instance" in one["metadata"].get("labels", {})]
    assert {one["kind"] for one in tracked} >= {"PersistentVolumeClaim", "Pod", "Secret", "Service", "StatefulSet"}
    for one in tracked:
        assert one["metadata"]["annotations"].items() >= names.UNPRUNED.items(), one["metadata"]["name"]
