"""Partitions a member from its peers, with firewall rules in the network namespace of its Pod."""

import contextlib
import pathlib
import subprocess
from collections.abc import Iterator

from tests.e2e.cluster import Kubernetes

PEER_PORT = 2380


def isolate(kube: Kubernetes, pod: str, spared_namespace: str = "") -> pathlib.Path:
    """Drops the peer port's packets between this Pod and all existing Pods, and returns its network namespace.

    The test and its Prometheus still reach every port. With `spared_namespace`, only the Pods of that namespace do,
    and future Pods are cut off too.
    """
    pods = [other for other in kube.get("pods", "-A")["items"] if not other["spec"].get("hostNetwork")]
    if spared_namespace:
        pods = [other for other in pods if other["metadata"]["namespace"] == spared_namespace]
    relation = "!=" if spared_namespace else "=="
    others = ", ".join({other["status"]["podIP"] for other in pods if other["status"].get("podIP")})
    found = kube.get("pod", pod, "-n", "default")
    n = int(found["spec"]["nodeName"].removeprefix("kt-"))
    netns = pod_netns(kube, n, found["status"]["podIP"])
    rules = ["add table inet cut"]
    for hook, remote in (("input", "saddr"), ("output", "daddr")):
        rules.append(f"add chain inet cut {hook} {{ type filter hook {hook} priority 0; }}")
        rules += [
            f"add rule inet cut {hook} ip {remote} {relation} {{ {others} }} tcp {side} {PEER_PORT} drop"
            for side in ("dport", "sport")
        ]
    subprocess.run(["nsenter", f"--net={netns}", "nft", "-f", "-"], input="\n".join(rules), text=True, check=True)
    return netns


@contextlib.contextmanager
def cut_off(kube: Kubernetes, pod: str, spared_namespace: str = "") -> Iterator[None]:
    """Isolates a member for the duration of the context."""
    netns = isolate(kube, pod, spared_namespace)
    try:
        yield
    finally:
        subprocess.run(["nsenter", f"--net={netns}", "nft", "delete", "table", "inet", "cut"], check=True)


def pod_netns(kube: Kubernetes, node: int, address: str) -> pathlib.Path:
    init = int((kube.state / f"node-{node}/pid").read_text())
    for path in pathlib.Path(f"/proc/{init}/root/run/netns").iterdir():
        shown = subprocess.run(["nsenter", f"--net={path}", "ip", "-o", "addr"], capture_output=True, text=True)
        if f" {address}/" in shown.stdout:
            return path
    raise LookupError(f"no network namespace on node {node} has {address}")
