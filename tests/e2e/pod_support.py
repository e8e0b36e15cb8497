"""Runs a command in a Pod that meets the restricted security standard."""

from __future__ import annotations

from collections.abc import Sequence

from tests.e2e.cluster import IMAGES, Kubernetes, until

RESTRICTED = {
    "allowPrivilegeEscalation": False,
    "readOnlyRootFilesystem": True,
    "capabilities": {"drop": ["ALL"]},
}


def pod(name: str, namespace: str, *command: str, env: Sequence[dict] = ()) -> dict:
    """A pod of the member's image that runs `command` once, allowed under Pod Security "restricted"."""
    container = {
        "name": "main",
        "image": IMAGES["node"],
        "command": list(command),
        "env": list(env),
        "securityContext": RESTRICTED,
    }
    spec = {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": namespace}, "spec": spec}


def run_pod(
    kube: Kubernetes, name: str, namespace: str, *command: str, seconds: float = 30, env: Sequence[dict] = ()
) -> str:
    """What the pod wrote; raises AssertionError with it if the command failed."""
    kube.apply(pod(name, namespace, *command, env=env))

    def phase() -> str | None:
        reached: str = kube.get("pod", name, "-n", namespace)["status"]["phase"]
        return reached if reached in ("Succeeded", "Failed") else None

    reached = until(f"pod {name} ends", phase, seconds)
    logs = kube.kubectl("logs", "-n", namespace, name)
    kube.kubectl("delete", "pod", "-n", namespace, name, "--wait=false")
    assert reached == "Succeeded", logs
    return logs
