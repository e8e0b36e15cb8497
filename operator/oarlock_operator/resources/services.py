"""Builds the client Service `<name>`, the headless Service `<name>-peers`, and the optional Service for each Pod.

The headless Service gives each Pod its DNS name. It also publishes the addresses of unready Pods, because the members
must find each other in order to become ready.

The Services' selectors use only labels that a Pod has from the moment it is created. These are the labels of the Pod
template, and the Pod name label from Kubernetes. A label that the operator adds later would be missing from a new Pod
at first.

A service mesh parses traffic according to `appProtocol`. Members and the operator connect directly to Pod addresses,
and a mesh does not route such connections as HTTP. The headless Service therefore declares `tcp`.
"""

from collections.abc import Iterable
from typing import Any

from .. import names
from ..api.base import Manifest
from ..api.pod import ServiceSettings, ServiceShape
from ..state.observed import Cluster
from ..state.tls_stage import TlsStage, stage_of_spec
from .common import build_child

POD_NAME = "statefulset.kubernetes.io/pod-name"
"""The label that Kubernetes adds to each Pod of a StatefulSet."""


def _build_port(name: str, number: int, protocol: str = "tcp") -> dict[str, Any]:
    return {"name": name, "port": number, "targetPort": name, "protocol": "TCP", "appProtocol": protocol}


def choose_client_protocol(cluster: Cluster, stages: Iterable[TlsStage]) -> str:
    """Returns the client port's default `appProtocol`, which is `https` if TLS is required and `tcp` otherwise.

    Without TLS, the port carries both HTTP/1.1 and gRPC, and no `appProtocol` value stands for both. With `http`, a
    proxy speaks HTTP/1.1 to the member, which breaks gRPC. With `grpc` or `kubernetes.io/h2c`, a proxy speaks HTTP/2,
    which a sidecar may then also expect from clients. With `tcp`, a proxy forwards the bytes unchanged. A service
    mesh's sidecar also forwards the bytes unchanged if the value is `https`.

    `stages` are the TLS stages of the existing Pods. During a migration, these stages differ from the spec.
    """
    all_stages = {stage_of_spec(cluster.spec.tls), *stages}
    return "https" if all_stages == {TlsStage.REQUIRED} else "tcp"


def build_client_service(cluster: Cluster, stages: Iterable[TlsStage] = ()) -> Manifest:
    shape = cluster.spec.service or ServiceSettings()
    return _build_service(
        cluster, cluster.name, shape, names.selector(cluster.name), choose_client_protocol(cluster, stages)
    )


def build_pod_services(cluster: Cluster, pods: Iterable[int], stages: Iterable[TlsStage] = ()) -> list[Manifest]:
    """Returns a Service for each ordinal in `pods` if `spec.service.perPod` is set."""
    shape = cluster.spec.service.per_pod if cluster.spec.service is not None else None
    if shape is None:
        return []
    pod_names = [names.pod(cluster.name, ordinal) for ordinal in pods]
    selector, protocol = names.selector(cluster.name), choose_client_protocol(cluster, stages)
    return [_build_service(cluster, pod, shape, selector | {POD_NAME: pod}, protocol) for pod in pod_names]


def _build_service(
    cluster: Cluster, name: str, shape: ServiceShape, selector: dict[str, str], protocol: str
) -> Manifest:
    port = _build_port("client", names.CLIENT_PORT, shape.app_protocol or protocol)
    spec = {"type": shape.type, "selector": selector, "ports": [port]}
    return build_child(cluster, "v1", "Service", name, shape.annotations, spec=spec | _build_ip_families(shape))


def _build_ip_families(shape: ServiceShape | None) -> dict[str, str]:
    return {"ipFamilyPolicy": shape.ip_family_policy} if shape is not None and shape.ip_family_policy else {}


def reset_ip_families(manifest: Manifest, live: Manifest | None) -> Manifest:
    """Returns the manifest with an explicit SingleStack if it omits a dual-stack policy that the operator has set.

    The API server would otherwise keep the old policy. A policy that another field manager has set is left alone.
    """
    if live is None or live.get("spec", {}).get("ipFamilyPolicy") != "PreferDualStack":
        return manifest
    entries = (entry for entry in live["metadata"].get("managedFields", ()) if entry["manager"] == names.MANAGER)
    if not any("f:ipFamilyPolicy" in entry.get("fieldsV1", {}).get("f:spec", ()) for entry in entries):
        return manifest
    return {**manifest, "spec": {"ipFamilyPolicy": "SingleStack", **manifest["spec"]}}


def build_peers_service(cluster: Cluster) -> Manifest:
    spec = {
        "clusterIP": "None",
        "publishNotReadyAddresses": True,
        **_build_ip_families(cluster.spec.service),
        "selector": names.selector(cluster.name),
        "ports": [
            _build_port("client", names.CLIENT_PORT),
            _build_port("peer", names.PEER_PORT),
            _build_port("ops", names.OPS_PORT),
        ],
    }
    return build_child(cluster, "v1", "Service", names.peers_service(cluster.name), spec=spec)
