"""Reads the Warning events that explain what the status of a Pod leaves out.

Events expire and are rate limited, so a missing Event proves nothing. A healthy Pod costs no request.
"""

from dataclasses import replace

import structlog

from ..api.base import Manifest
from ..k8s.client import Kube, KubeError
from ..names import MEMBER_CONTAINER
from ..state.observed import Cluster, ObservedState, Pod
from ..state.pod_status import parse_pull_error, parse_timestamp

log = structlog.get_logger(__name__)

KILL_SECONDS = 120.0  # This covers the failures that a liveness probe tolerates, and the grace period.
MIN_PROBE_FAILURES = 3  # Single probes also fail while a member stops for a different reason.


async def read_warnings(kube: Kube, cluster: Cluster, kind: str, name: str, uid: str) -> list[Manifest] | None:
    """Returns an object's Warning events, newest first, or None if they cannot be read.

    `uid` excludes the events of an earlier object with this name, which remain for an hour.
    """
    fields = f"type=Warning,involvedObject.kind={kind},involvedObject.name={name}"
    try:
        events = await kube.list("v1", "Event", cluster.namespace, fields=fields)
    except KubeError as error:
        log.warning("events_not_read", cluster=cluster.name, why=error.why)
        return None
    own = [event for event in events if event["involvedObject"].get("uid") == uid]
    return sorted(own, key=_read_time, reverse=True)


async def explain_pods(kube: Kube, world: ObservedState, now: float) -> ObservedState:
    """Adds failed liveness probes and the responses of registries to the Pods. `now` is in Unix seconds."""
    pods = list(world.pods)
    for position, pod in enumerate(pods):
        if pod.pull_error == "" or (pod.crash is not None and pod.crash.is_from_signal and pod.crash.is_recent(now)):
            if (events := await read_warnings(kube, world.cluster, "Pod", pod.name, pod.uid)) is None:
                break
            pods[position] = _with_probe_failure(_with_pull_error(pod, events), events)
    return replace(world, pods=tuple(pods))


def _with_pull_error(pod: Pod, events: list[Manifest]) -> Pod:
    failures = _select(events, "Failed to pull image")
    if pod.pull_error != "" or not failures:
        return pod
    error = parse_pull_error(failures[0]["message"])
    return replace(pod, pull_error=error, why=f"{pod.why} ({error})")


def _with_probe_failure(pod: Pod, events: list[Manifest]) -> Pod:
    """The startup probe is ignored, because it fails a few times in every start."""
    if pod.crash is None or not pod.crash.is_from_signal:
        return pod
    failures = sum(
        event.get("count") or 1
        for event in _select(events, "Liveness probe failed")
        if parse_timestamp(event.get("firstTimestamp")) <= pod.crash.at <= _read_time(event) + KILL_SECONDS
    )
    return replace(pod, crash=replace(pod.crash, has_failed_probe=failures >= MIN_PROBE_FAILURES))


def _select(events: list[Manifest], text: str) -> list[Manifest]:
    """Returns the events of the member's container whose message contains `text`."""
    path = f"spec.containers{{{MEMBER_CONTAINER}}}"
    return [e for e in events if e["involvedObject"].get("fieldPath", path) == path and text in e.get("message", "")]


def _read_time(event: Manifest) -> float:
    return parse_timestamp(event.get("lastTimestamp") or event.get("eventTime"))
