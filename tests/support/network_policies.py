"""Evaluates a NetworkPolicy as an enforcing network plugin would. The plugin of the test cluster enforces none."""

from ipaddress import ip_address, ip_network

from oarlock_operator.api.base import Manifest
from oarlock_operator.label_selectors import selects

Source = tuple[str, dict[str, str]] | str
"""The namespace and labels of a Pod, or an IP address outside Kubernetes."""


def open_ports(policy: Manifest, source: Source) -> set[int]:
    """Returns the ports that the source may connect to. A missing or empty `from` list admits every source."""
    namespace = policy["metadata"]["namespace"]
    assert all(rule["ports"] for rule in policy["spec"]["ingress"]), "a rule without ports opens every port"
    return {
        port["port"]
        for rule in policy["spec"]["ingress"]
        if not rule.get("from") or any(_matches(peer, namespace, source) for peer in rule["from"])
        for port in rule["ports"]
    }


def _matches(peer: Manifest, namespace: str, source: Source) -> bool:
    if isinstance(source, str):
        block, address = peer.get("ipBlock"), ip_address(source)
        if block is None or any(address in ip_network(cidr) for cidr in block.get("except", ())):
            return False
        return address in ip_network(block["cidr"])
    key = "kubernetes.io/metadata.name"
    namespaces = peer.get("namespaceSelector", {"matchLabels": {key: namespace}})
    pods = peer.get("podSelector", {})
    return "ipBlock" not in peer and selects(namespaces, {key: source[0]}) and selects(pods, source[1])
