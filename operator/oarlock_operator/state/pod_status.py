"""Reads the containers and the `status` of a Pod, for both the operator and `kubectl raft`. This module is pure.

A Pod may have sidecars, from `spec.pod.extraContainers` or a service mesh. The member's container is therefore found by
name. The failure of a sidecar makes the Pod unready, but does not show that the member has failed.
"""

import re
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime

from oarlock.base.stdio import printable
from oarlock.cluster import problems
from oarlock.cluster.problems import Problem

from .. import names
from ..api.base import ReadOnlyManifest

RECENT_SECONDS = 600.0
RESTART_SECONDS = 60.0  # A planned restart that takes longer is reported as a problem.
OUTPUT_CHARACTERS = 400
IMAGE_ERRORS = ("ErrImagePull", "ImagePullBackOff", "InvalidImageName", "ErrImageNeverPull")
_PULL_PREFIX = re.compile(r'^(Back-off pulling|Failed to pull) image "[^"]*"(: )?(ErrImagePull: )?')
_SIGKILL_EXIT, _SIGTERM_EXITS = 137, (0, 143)  # The code is 143 before the process has installed its signal handler.
KEEP_OUTPUT = {"terminationMessagePolicy": "FallbackToLogsOnError"}
"""With this field, the kubelet copies the end of a crashed container's log into the Pod's status."""


@dataclass(frozen=True, slots=True)
class Crash:
    """The last crash of a container. A termination caused by a Node restart or an eviction does not count."""

    restarts: int
    at: float  # Unix seconds, from the kubelet's clock
    why: str  # for example "exit code 137 (OOMKilled)"
    output: str = ""  # the end of the container's log, on one line
    exit_code: int = 1
    has_disk_failed: bool = False  # whether the end of the log shows an I/O error or a hung disk
    memory_limit: str = ""  # set only for the member's container
    has_failed_probe: bool = False  # whether the Pod's Events show that the liveness probe failed before the exit

    @property
    def problem(self) -> Problem:
        if "OOMKilled" in self.why:
            return problems.OUT_OF_MEMORY if self.memory_limit else problems.NODE_OUT_OF_MEMORY
        if self.has_failed_probe or self.exit_code == _SIGKILL_EXIT:
            return problems.MEMBER_KILLED
        return problems.MEMBER_STOPPED if self.exit_code in _SIGTERM_EXITS else problems.MEMBER_CRASHED

    @property
    def is_clean(self) -> bool:
        return self.problem is problems.MEMBER_STOPPED

    @property
    def is_from_signal(self) -> bool:
        """Whether another process, such as the kubelet, has ended the container."""
        return self.problem in (problems.MEMBER_STOPPED, problems.MEMBER_KILLED)

    @property
    def description(self) -> str:
        """The log does not explain a signal or an out-of-memory kill, so it is omitted in those cases."""
        if self.problem is problems.MEMBER_CRASHED:
            return f'{self.why} and the output "{self.output}"' if self.output else self.why
        probe = " following a failed liveness probe" if self.has_failed_probe else ""
        return f"{self.why}{probe}{' while its disk was failing' if self.has_disk_failed else ''}"

    @property
    def clause(self) -> str:
        return f"it {'stopped' if self.is_clean else 'crashed'} with {self.description}"

    def is_recent(self, now: float) -> bool:
        return now - self.at < RECENT_SECONDS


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


def is_member_ready(status: ReadOnlyManifest) -> bool:
    """Returns True if the kubelet last reported that the member passes its readiness probe."""
    containers = split_status(status)[0].get("containerStatuses", ())
    return bool(containers and containers[0].get("ready"))


def describe_unready_sidecar(status: ReadOnlyManifest) -> str:
    """Returns a clause that names an unready sidecar, or an empty string unless the member's container is ready."""
    if not is_member_ready(status):
        return ""
    _, sidecars = split_status(status)
    for name, sidecar in (sidecars | _split_unfinished_init_containers(status)).items():
        if not sidecar["containerStatuses"][0].get("ready"):
            return ": ".join(filter(None, (f"its container {name} is not ready", find_container_error(sidecar))))
    return ""


def _split_unfinished_init_containers(status: ReadOnlyManifest) -> dict[str, ReadOnlyManifest]:
    """Works like `split_status`. Once the member has started, these containers are native sidecars."""
    return {
        container["name"]: {**status, "containerStatuses": [container]}
        for container in status.get("initContainerStatuses", ())
        if container.get("state", {}).get("terminated", {}).get("exitCode") != 0
    }


def describe_failing_init_container(status: ReadOnlyManifest) -> str:
    """Returns a clause that names an init container which keeps the member from starting, or an empty string."""
    if status.get("phase") != "Pending":
        return ""
    for name, container in _split_unfinished_init_containers(status).items():
        if crash := find_last_crash(container):
            return f"its init container {name} has failed with {crash.description}"
        if error := _describe_container_error(container):
            return f"its init container {name} is waiting: {error}"
    return ""


def describe_deletion(finalizers: Sequence[str]) -> str:
    """Returns a clause that says what a terminating Pod waits for."""
    if finalizers:
        return f"its Pod is being deleted, and waits for the finalizers {', '.join(finalizers)}"
    return "its Pod is being deleted"


def blames_volume(scheduler_message: str) -> bool:
    return any(word in scheduler_message.lower() for word in ("volume", "storage"))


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


def find_pull_error(status: ReadOnlyManifest) -> str | None:
    """Returns why an image cannot be pulled, or None. During a back-off, older kubelets leave the cause empty."""
    obstacle = find_container_obstacle(status)
    if obstacle is None or obstacle.reason not in IMAGE_ERRORS:
        return None
    return "" if obstacle.message == "no message" else parse_pull_error(obstacle.message)


def parse_pull_error(message: str) -> str:
    """Returns the part that a failed pull, its back-off and its Event have in common, so that no status flaps."""
    return _shorten(_PULL_PREFIX.sub("", message))


def _describe_container_error(status: ReadOnlyManifest) -> str:
    """Adds Kubernetes' message if it names a cause, such as a missing Secret. That of a crash loop keeps changing."""
    error, obstacle = find_container_error(status), find_container_obstacle(status)
    if (response := find_pull_error(status)) is not None:
        image = status["containerStatuses"][0].get("image")
        return error + (f" for the image {image}" if image else "") + (f" ({response})" if response else "")
    return f"{error} ({obstacle.message})" if obstacle is not None and error.startswith("CreateContainer") else error


def explain_not_running(status: ReadOnlyManifest) -> str:
    """Returns a clause that explains why a Pod is not running, or an empty string if it is running."""
    if error := _describe_container_error(status):
        return f"its container is waiting: {error}"
    if clause := describe_failing_init_container(status):
        return clause
    if status.get("phase") == "Failed" and status.get("reason"):
        return f"its Pod is Failed: {status['reason']} ({status.get('message', 'no message').strip(' .')})"
    if obstacle := find_scheduling_obstacle(status):
        return f"its Pod is not scheduled: {obstacle.message}"
    return "" if status.get("phase") == "Running" else f"its Pod is {status.get('phase', 'Unknown')}"


def parse_timestamp(stamp: str | None) -> float:
    """Converts a Kubernetes timestamp to Unix seconds. Returns 0 if it is absent."""
    return datetime.fromisoformat(stamp).timestamp() if stamp else 0.0


def find_start_time(status: ReadOnlyManifest) -> float:
    """Returns when the last of the running containers started, in Unix seconds. Returns 0 if none is running."""
    running = (container.get("state", {}).get("running", {}) for container in status.get("containerStatuses", ()))
    return max((parse_timestamp(state.get("startedAt")) for state in running), default=0.0)


def find_last_crash(status: ReadOnlyManifest) -> Crash | None:
    """Returns the Pod's last crash. Evictions (phase Failed) and Node restarts (reason Unknown) do not count."""
    if status.get("phase") == "Failed":
        return None
    for container in status.get("containerStatuses", []):
        now, last = (container.get(state, {}).get("terminated") for state in ("state", "lastState"))
        ended = now or last
        if ended and ended.get("reason") not in ("Unknown", "ContainerStatusUnknown"):
            restarts = int(container.get("restartCount", 0)) + bool(now)
            at, log = parse_timestamp(ended.get("finishedAt")), str(ended.get("message", ""))
            code = ended.get("exitCode", 1)
            was_hung = code == _SIGKILL_EXIT and "disk_hung" in log.rpartition("member_impairment_ended")[2]
            has_disk_failed = was_hung or "Input/output error" in _shorten(log)
            return Crash(restarts, at, describe_exit(ended), _shorten(log), code, has_disk_failed)
    return None


def find_member_crash(pod: ReadOnlyManifest) -> Crash | None:
    """Returns the last crash of the member's container, unless the Pod is being deleted."""
    crash = find_last_crash(split_status(pod.get("status", {}))[0])
    if crash is None or "deletionTimestamp" in pod["metadata"]:
        return None
    limits = find_member_container(pod).get("resources", {}).get("limits", {})
    return replace(crash, memory_limit=str(limits.get("memory", "")))


def _shorten(text: str) -> str:
    """Returns the end of a text, on one line."""
    line = printable(" ".join(text.split()))
    return line if len(line) <= OUTPUT_CHARACTERS else f"...{line[-OUTPUT_CHARACTERS:]}"


def describe_exit(ended: ReadOnlyManifest) -> str:
    """Describes how a container terminated, such as "exit code 137 (OOMKilled)"."""
    reason = f" ({ended['reason']})" if ended.get("reason") not in (None, "Error", "Completed") else ""
    return f"exit code {ended.get('exitCode')}{reason}"
