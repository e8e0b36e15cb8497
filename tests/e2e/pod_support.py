"""Runs a command in a Pod that meets the restricted security standard."""

from tests.e2e.cluster import IMAGES, Kubernetes, until

CREDENTIALS = "/var/run/secrets/oarlock"  # Clients read this directory without being told.
RESTRICTED = {
    "allowPrivilegeEscalation": False,
    "readOnlyRootFilesystem": True,
    "capabilities": {"drop": ["ALL"]},
}


def pod(name: str, namespace: str, *command: str, secret: str = "") -> dict:
    """A pod of the member's image that runs `command` once, allowed under Pod Security "restricted".

    `secret` names the Secret of a RaftUser or of the administrator, which is mounted as in an application's Pod.
    """
    container = {
        "name": "main",
        "image": IMAGES["node"],
        "command": list(command),
        "volumeMounts": [{"name": "oarlock", "mountPath": CREDENTIALS, "readOnly": True}] if secret else [],
        "securityContext": RESTRICTED,
    }
    spec = {
        "restartPolicy": "Never",
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
        "containers": [container],
        "volumes": [{"name": "oarlock", "secret": {"secretName": secret}}] if secret else [],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "namespace": namespace}, "spec": spec}


def run_pod(kube: Kubernetes, name: str, namespace: str, *command: str, seconds: float = 30, secret: str = "") -> str:
    """What the pod wrote; raises AssertionError with it if the command failed."""
    kube.apply(pod(name, namespace, *command, secret=secret))

    def phase() -> str | None:
        reached: str = kube.get("pod", name, "-n", namespace)["status"]["phase"]
        return reached if reached in ("Succeeded", "Failed") else None

    reached = until(f"pod {name} ends", phase, seconds)
    logs = kube.kubectl("logs", "-n", namespace, name)
    kube.kubectl("delete", "pod", "-n", namespace, name, "--wait=false")
    assert reached == "Succeeded", logs
    return logs
