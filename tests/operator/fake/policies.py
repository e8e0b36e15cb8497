"""Admission policies for `Sim.policies`, and a cluster that has every kind of child object."""

from collections.abc import Callable
from typing import Any

from tests.operator.controller.support import AuthSim
from tests.operator.fake.controllers import MIRROR

from oarlock_operator.api.base import Manifest
from oarlock_operator.k8s.client import KubeError

Policy = Callable[[Manifest], None]
CLAIM = "PersistentVolumeClaim"


def reject(kind: str, name: str = "") -> Policy:
    def policy(manifest: Manifest) -> None:
        if manifest["kind"] == kind and name in ("", manifest["metadata"].get("name")):
            raise KubeError(403, "denied by a policy")

    return policy


def require_label(*kinds: str) -> Policy:
    """Requires the label `team` on these kinds, or on all kinds, and in their Pod templates."""

    def policy(manifest: Manifest) -> None:
        parts = (manifest, manifest.get("spec", {}).get("template", manifest))
        is_labeled = all("team" in part["metadata"].get("labels", {}) for part in parts)
        if (not kinds or manifest["kind"] in kinds) and not is_labeled:
            raise KubeError(422, "the label team is required")

    return policy


def rewrite_pods(*kinds: str) -> Policy:
    """Moves the images to a mirror, and adds a variable and a toleration."""

    def policy(manifest: Manifest) -> None:
        if manifest["kind"] in kinds:
            spec = manifest["spec"].get("template", manifest)["spec"]
            add_item(spec.setdefault("tolerations", []), {"key": "company", "operator": "Exists"})
            for container in spec["containers"]:
                container["image"] = MIRROR + container["image"].removeprefix(MIRROR)
                add_item(container["env"], {"name": "REGION", "value": "north"})

    return policy


def override(kind: str, **spec: Any) -> Policy:
    def policy(manifest: Manifest) -> None:
        if manifest["kind"] == kind:
            manifest["spec"] |= spec

    return policy


def add_item(items: list[Manifest], item: Manifest) -> None:
    if item not in items:
        items.append(item)


def complete_cluster(*policies: Policy, **spec: Any) -> AuthSim:
    sim = AuthSim(3, enabled=True)
    archive = {"destination": {"persistentVolumeClaim": {"claimName": "archive"}}}
    sim.edit(tls={"userCertificates": True}, service={"perPod": {}}, networkPolicy={}, archive=archive, **spec)
    sim.add_user("web", read=[""])
    sim.policies += policies
    return sim
