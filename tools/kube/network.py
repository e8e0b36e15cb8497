"""The addresses of the test Kubernetes for each IP family, and the `ip` commands that set them up.

All addresses are private, and host.sh makes their ranges unreachable outside the bridge.
"""

from collections.abc import Sequence
from typing import NamedTuple

MAX_NODES = 5


class Family(NamedTuple):
    """`{}` stands for the last part of an address on the bridge, and for the node number in a pod range."""

    on_bridge: str
    bridge_options: str  # follows an address in `ip address add`
    pods: str
    pods_of_node: str
    services: str
    api_service: str
    everything: str

    @property
    def host(self) -> str:
        return self.on_bridge.format(1)

    def node(self, n: int) -> str:
        return self.on_bridge.format(n + 2)


FAMILIES = {
    "ipv4": Family(
        on_bridge="10.213.0.{}",
        bridge_options="/24",
        pods="10.244.0.0/16",
        pods_of_node="10.244.{}.0/24",
        services="10.96.0.0/16",
        api_service="10.96.0.1",
        everything="0.0.0.0/0",
    ),
    "ipv6": Family(
        on_bridge="fd6f:6172:6c6b:213::{}",
        bridge_options="/64 nodad",  # Without duplicate address detection, the address is usable at once.
        pods="fd6f:6172:6c6b:2440::/60",
        pods_of_node="fd6f:6172:6c6b:244{}::/64",
        services="fd6f:6172:6c6b:96::/112",
        api_service="fd6f:6172:6c6b:96::1",
        everything="::/0",
    ),
}


def parse(text: str) -> tuple[Family, ...]:
    """Parses `ipv4`, `ipv6`, or both with a comma and the primary family first."""
    return tuple(FAMILIES[name] for name in text.split(","))


def host_port(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def host_commands(families: Sequence[Family]) -> str:
    """Returns an `ip -batch` file with which the tests reach nodes, Services and pods through the bridge."""
    lines = []
    for one in families:
        lines.append(f"address replace {one.host}{one.bridge_options} dev kt")
        lines.append(f"route replace {one.services} via {one.node(0)}")
        lines += [f"route replace {one.pods_of_node.format(n)} via {one.node(n)}" for n in range(MAX_NODES)]
    return "\n".join(lines) + "\n"


def node_commands(families: Sequence[Family], n: int) -> str:
    """Returns an `ip -batch` file for the namespace of node `n`. Kubernetes needs the default route."""
    lines = []
    for one in families:
        lines.append(f"address add {one.node(n)}{one.bridge_options} dev eth0")
        lines.append(f"route add {one.everything} via {one.host}")
        lines += [f"route add {one.pods_of_node.format(m)} via {one.node(m)}" for m in range(MAX_NODES) if m != n]
    return "\n".join(lines) + "\n"
