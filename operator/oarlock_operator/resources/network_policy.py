"""Builds the NetworkPolicy `<name>-members`, which restricts connections to the members.

The policy has an effect only if the Kubernetes network plugin enforces NetworkPolicies.

* The client port (2379) is open to every source, unless `spec.networkPolicy.clientsFrom` is set. The sources of the
  peer port are always admitted.
* The peer port (2380) is open to this cluster's members, the operator and the cluster's backup Jobs. The cluster token
  is the primary protection of this port, and the policy adds a second layer.
* The metrics port (2381) is open to Pods in all namespaces, unless `spec.networkPolicy.metricsFrom` is set.
* No rule has an empty `from` list, because Kubernetes would then admit every source.

The kubelet can always reach the Pods on its Node. NetworkPolicies are additive, so users can allow more with a policy
of their own. Egress is not restricted, because members only connect to DNS and to each other.
"""

from typing import Any

from .. import names
from ..api.base import Manifest
from ..api.network_policy import NetworkPolicySettings, Source
from ..state.observed import Cluster
from .common import build_child

NAMESPACE_LABEL = "kubernetes.io/metadata.name"  # set by Kubernetes and immutable
OPERATOR_LABELS = {"app.kubernetes.io/name": "oarlock-operator"}  # as the chart sets them on the operator's Pod


def build_policy(cluster: Cluster, operator_namespace: str) -> Manifest:
    """Returns the NetworkPolicy.

    `operator_namespace` is empty if the operator runs outside a Pod. The policy then admits a Pod from any namespace,
    provided that the Pod has the operator's label.
    """
    members = {"podSelector": {"matchLabels": names.selector(cluster.name)}}
    namespace_selector = {"matchLabels": {NAMESPACE_LABEL: operator_namespace}} if operator_namespace else {}
    operator = {"namespaceSelector": namespace_selector, "podSelector": {"matchLabels": OPERATOR_LABELS}}
    backups = {"podSelector": {"matchLabels": {names.BACKUP_OF_LABEL: cluster.name}}}
    settings = cluster.spec.network_policy or NetworkPolicySettings()
    clients: Manifest = {"ports": [_build_port(names.CLIENT_PORT)]}
    if settings.allowed_clients is not None:
        labeled = {"podSelector": {"matchLabels": {names.CLIENT_OF_LABEL: cluster.name}}}
        clients["from"] = [members, operator, backups, labeled, *_dump_sources(settings.allowed_clients)]
    ingress = [clients, {"ports": [_build_port(names.PEER_PORT)], "from": [members, operator, backups]}]
    allowed = settings.allowed_scrapers
    scrapers = [{"namespaceSelector": {}}] if allowed is None else _dump_sources(allowed)
    if scrapers:
        ingress.append({"ports": [_build_port(names.OPS_PORT)], "from": scrapers})
    spec = {**members, "policyTypes": ["Ingress"], "ingress": ingress}
    return build_child(cluster, "networking.k8s.io/v1", "NetworkPolicy", names.network_policy(cluster.name), spec=spec)


def list_changed_fields(live: Manifest, desired: Manifest) -> list[str]:
    """Returns the fields of the spec in which the live policy does not have exactly the desired value.

    Unlike in other objects, an additional field is not a harmless default. One more label in `podSelector` exempts the
    members from the policy, and an empty `namespaceSelector` in a source admits every namespace.
    """
    return [name for name, value in desired["spec"].items() if _normalize(live["spec"].get(name)) != _normalize(value)]


def _normalize(value: Any) -> Any:
    """Omits empty lists and an empty `matchLabels`, as the API server does. An empty selector is significant."""
    if isinstance(value, dict):
        return {
            key: _normalize(item) for key, item in value.items() if item != [] and (key, item) != ("matchLabels", {})
        }
    return [_normalize(item) for item in value] if isinstance(value, list) else value


def _dump_sources(sources: tuple[Source, ...]) -> list[Manifest]:
    return [source.model_dump(mode="json", by_alias=True, exclude_none=True) for source in sources]


def _build_port(number: int) -> dict[str, Any]:
    return {"port": number, "protocol": "TCP"}
