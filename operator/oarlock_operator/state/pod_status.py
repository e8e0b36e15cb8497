"""Reads the containers and the `status` of a Pod, for both the operator and `kubectl raft`. This module is pure.

A Pod may have sidecars, from `spec.pod.extraContainers` or a service mesh. The member's container is therefore found by
name. The failure of a sidecar makes the Pod unready, but does not show that the member has failed.
"""

from __future__ import annotations

from dataclasses import dataclass

from .. import names
from ..api.base import ReadOnlyManifest


@dataclass(frozen=True, slots=True)
class StartObstacle:
    """The reason and the message with which Kubernetes explains why a Pod is not running."""

    reason: str
    message: str
    last_exit: ReadOnlyManifest | None = None  # how the waiting container last terminated


def find_member_container(pod: ReadOnlyManifest) -> ReadOnlyManifest:
    """Returns the member's container in a Pod or a Pod template, or an empty mapping."""
    containers = pod.get("spec", {}).get("containers", ())
    return next((container for container in containers if container["name"] == names.MEMBER_CONTAINER), {})


def split_status(status: ReadOnlyManifest) -> tuple[ReadOnlyManifest, dict[str, ReadOnlyManifest]]:
    """Returns the Pod's status as if the member were its only container, and the same for each sidecar by name."""
    containers = {container.get("name"): container for container in status.get("containerStatuses", ())}
    if names.MEMBER_CONTAINER not in containers:
        return status, {}
    member = containers.pop(names.MEMBER_CONTAINER)
    own = {**status, "containerStatuses": [member]}
    if status.get("phase") == "Pending" and "running" in member.get("state", {}):
        own["phase"] = "Running"  # A Pod is Pending until all of its containers have started.
    return own, {name: {**status, "containerStatuses": [sidecar]} for name, sidecar in containers.items()}


def describe_unready_sidecar(status: ReadOnlyManifest) -> str:
    """Returns a clause that names an unready sidecar, or an empty string unless the member's container is ready."""
    member, sidecars = split_status(status)
    for name, sidecar in sidecars.items():
        if member["containerStatuses"][0].get("ready") and not sidecar["containerStatuses"][0].get("ready"):
            return ": ".join(filter(None, (f"its container {name} is not ready", find_container_error(sidecar))))
    return ""


def find_scheduling_obstacle(status: ReadOnlyManifest) -> StartObstacle | None:
    for condition in status.get("conditions", ()):
        if condition["type"] == "PodScheduled" and condition["status"] != "True":
            return StartObstacle(condition.get("reason", "Unschedulable"), condition.get("message", "no reason given"))
    return None


def find_container_obstacle(status: ReadOnlyManifest, ignored_reasons: tuple[str, ...] = ()) -> StartObstacle | None:
    """Returns why the first waiting container is waiting."""
    for container in status.get("containerStatuses", ()):
        waiting = container.get("state", {}).get("waiting")
        if waiting and (reason := waiting.get("reason", "Waiting")) not in ignored_reasons:
            last_exit = container.get("lastState", {}).get("terminated")
            return StartObstacle(reason, waiting.get("message", "no message"), last_exit)
    return None


def find_container_error(status: ReadOnlyManifest) -> str:
    """Returns the error that keeps a container from starting, such as ImagePullBackOff, or an empty string."""
    obstacle = find_container_obstacle(status, ("Waiting", "ContainerCreating", "PodInitializing"))
    if obstacle is None:
        return ""
    # Kubernetes alternates between these two reasons. Reporting only one keeps the status from flapping.
    return "ImagePullBackOff" if obstacle.reason == "ErrImagePull" else obstacle.reason


def explain_not_running(status: ReadOnlyManifest) -> str:
    """Returns a clause that explains why a Pod is not running, or an empty string if it is running."""
    if reason := find_container_error(status):
        return f"its container is waiting: {reason}"
    if obstacle := find_scheduling_obstacle(status):
        return f"its Pod is not scheduled: {obstacle.message}"
    return "" if status.get("phase") == "Running" else f"its Pod is {status.get('phase', 'Unknown')}"
