"""Cleans up the RaftCluster once the restored cluster is available.

Without this cleanup, `kubectl raft restore` would leave two problems behind:

* `spec.bootstrap` would restore the old backup again if the cluster were exported and re-created.
* Some fields would stay owned by the field manager of `kubectl create`, so a later server-side apply would report
  conflicts. After a restore in place, the earlier field managers take its place. The operator has normally
  reinstated them already, but an older operator does not.
"""

from __future__ import annotations

import json
from typing import Any

from oarlock.cli.output import CommandError, print_note
from oarlock_kubectl.kubectl import CLUSTERS, Kubectl
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.planner.saved_field_managers import CREATOR, RESTORER, build_managers_patch

ATTEMPTS = 5


def clean_up(kubectl: Kubectl, name: str, uid: str) -> None:
    """Patches the RaftCluster. A failure only prints a warning, because the restore itself has succeeded."""
    for left in reversed(range(ATTEMPTS)):  # The operator's status updates can reorder the field managers.
        try:
            for cluster in kubectl.get(CLUSTERS, name, "--show-managed-fields").items:
                kubectl.change(
                    "patch", f"{CLUSTERS}/{name}", "--type=json", "-p", json.dumps(build_patch(cluster, uid))
                )
        except CommandError as e:
            if not left:
                print_note(
                    f"warning: spec.bootstrap was not removed ({e}). Remove it with: {format_cleanup_command(name)}"
                )
        else:
            return


def format_cleanup_command(name: str) -> str:
    return f"""kubectl patch raft/{name} --type=merge -p '{{"spec": {{"bootstrap": null}}}}'"""


def build_patch(cluster: ReadOnlyManifest, uid: str) -> list[dict[str, Any]]:
    steps: list[dict[str, Any]] = [{"op": "test", "path": "/metadata/uid", "value": uid}]
    if "bootstrap" in cluster["spec"]:
        steps.append({"op": "remove", "path": "/spec/bootstrap"})
    if (saved := build_managers_patch(cluster["metadata"])) is not None:
        merged = cluster["metadata"]["annotations"] | saved["metadata"]["annotations"]
        meta = saved["metadata"] | {"annotations": {key: value for key, value in merged.items() if value is not None}}
        return steps + [{"op": "replace", "path": f"/metadata/{key}", "value": value} for key, value in meta.items()]
    if any(entry["manager"] == RESTORER for entry in cluster["metadata"].get("managedFields", ())):
        return steps  # An entry of `kubectl create` is now one of the earlier managers.
    for index, entry in reversed(list(enumerate(cluster["metadata"].get("managedFields", ())))):
        if entry["manager"] == CREATOR:
            path = f"/metadata/managedFields/{index}"
            steps += [{"op": "test", "path": f"{path}/manager", "value": CREATOR}, {"op": "remove", "path": path}]
    return steps
