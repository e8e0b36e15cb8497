"""Derives the state of a Job from the Job, its Pods and their Events. This module is pure.

* Kubernetes reports a rejected Pod only in an Event of the Job.
* A Job counts as finished as soon as its backup container has exited. The Pod itself may never finish, because an
  injected sidecar can keep it running.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta

from pydantic import ValidationError

from ...api.base import Manifest
from ...state.pod_status import describe_exit, explain_not_running
from ..job_protocol import JobOutcome, JobProgress
from ..observed_state import Job, parse_timestamp
from .pod import CONTAINER

SLOW_START = timedelta(minutes=1)
_NEVER = datetime.min.replace(tzinfo=UTC)
_POD_EVENTS = ("FailedMount", "FailedAttachVolume", "FailedCreatePodSandBox")


def pods_of(raw: Manifest, pods: Iterable[Manifest]) -> list[Manifest]:
    """Returns the Pods of a Job, oldest first."""
    uid = raw["metadata"]["uid"]
    job_pods = [pod for pod in pods if any(owner["uid"] == uid for owner in pod["metadata"].get("ownerReferences", []))]
    return sorted(job_pods, key=_read_creation_time)


def find_event_subject(raw: Manifest, pods: Sequence[Manifest]) -> str:
    """Returns the UID of the object whose Events explain why the Job is not running: either the Job or its Pod.

    Returns an empty string if no Events are needed.
    """
    if (end := _find_end_condition(raw)) is not None:
        return str(raw["metadata"]["uid"]) if end["type"] == "Failed" and not pods else ""
    if not pods or _read_phase(pods[-1]) == "Failed":
        return str(raw["metadata"]["uid"])
    return str(pods[-1]["metadata"]["uid"]) if _read_phase(pods[-1]) == "Pending" else ""


def parse_job(
    raw: Manifest,
    pods: Sequence[Manifest],
    events: Sequence[Manifest],
    progress: Mapping[str, JobProgress | None],
    now: datetime,
) -> Job:
    """Returns the Job's state.

    `pods` are the Job's Pods, oldest first. `events` are the Events of either the Job or its Pod, as chosen by
    `find_event_subject`.
    """
    meta, newest, end = raw["metadata"], pods[-1] if pods else None, _find_end_condition(raw)
    ended = end["type"] if end is not None else ""
    why = ": ".join(filter(None, (end.get("reason"), end.get("message")))) if end is not None else ""
    outcomes = [pod_outcome for pod in pods if (pod_outcome := parse_termination_message(pod)) is not None]
    lingers_since, failed_pod = None, None
    if newest is not None and not ended and (exited := _exited_beside_sidecar(newest)) is not None:
        if exited.get("exitCode") != 0 and raw.get("status", {}).get("failed", 0) < raw["spec"]["backoffLimit"]:
            failed_pod = newest
        else:
            ended = "Complete" if exited.get("exitCode") == 0 else "Failed"
            lingers_since = parse_timestamp(exited.get("finishedAt")) or _read_creation_time(newest)
    starting = newest is not None and not ended and _read_phase(newest) not in ("Succeeded", "Failed")
    why_waiting = _explain_waiting(newest, events) if newest is not None and starting else ""
    return Job(
        manifest=raw,
        owner=next((owner["uid"] for owner in meta.get("ownerReferences", [])), ""),
        ended=ended,
        why=why,
        why_waiting=why_waiting,
        slow=newest is not None and bool(why_waiting) and now - _read_creation_time(newest) > SLOW_START,
        refused=_explain_rejection(events, _read_creation_time(newest) if newest is not None else _NEVER),
        has_pod=newest is not None,
        outcome=outcomes[-1] if outcomes else None,
        progress=progress.get(newest["metadata"]["uid"]) if newest is not None else None,
        deleting="deletionTimestamp" in meta,
        lingers_since=lingers_since,
        failed_pod=failed_pod,
    )


def parse_termination_message(pod: Manifest) -> JobOutcome | None:
    """Returns the result that a Job's container wrote to its termination message, or None if it has not exited.

    If the container failed without writing a result, the function returns a failure with the exit code and reason that
    Kubernetes reports.
    """
    ended = _read_container_state(pod).get("terminated")
    if ended is None:
        return None
    try:
        return JobOutcome.model_validate_json(ended.get("message") or "")
    except ValidationError:
        if ended.get("exitCode") == 0:
            return None
        return JobOutcome(reason="Killed", message=f"the Job's Pod terminated with {describe_exit(ended)}")


def _find_end_condition(raw: Manifest) -> Manifest | None:
    conditions = raw.get("status", {}).get("conditions") or []
    return next(
        (
            condition
            for condition in conditions
            if condition["type"] in ("Complete", "Failed") and condition["status"] == "True"
        ),
        None,
    )


def _read_phase(pod: Manifest) -> str:
    return str(pod.get("status", {}).get("phase", "Pending"))


def _read_creation_time(pod: Manifest) -> datetime:
    return parse_timestamp(pod["metadata"].get("creationTimestamp")) or _NEVER


def _read_container_state(pod: Manifest) -> Manifest:
    statuses = pod.get("status", {}).get("containerStatuses") or []
    return next((container.get("state", {}) for container in statuses if container["name"] == CONTAINER), {})


def _exited_beside_sidecar(pod: Manifest) -> Manifest | None:
    """Returns the state of the backup container if that container has exited but a sidecar keeps the Pod running."""
    if _read_phase(pod) in ("Succeeded", "Failed") or len(pod.get("spec", {}).get("containers", ())) < 2:
        return None
    ended: Manifest | None = _read_container_state(pod).get("terminated")
    return None if "deletionTimestamp" in pod["metadata"] and ended and ended.get("exitCode") else ended


def _explain_waiting(pod: Manifest, events: Sequence[Manifest]) -> str:
    """Returns why the Pod is not running, or an empty string if it is."""
    if "deletionTimestamp" in pod["metadata"]:
        node = pod.get("spec", {}).get("nodeName", "")
        return (
            f"it is terminating on Node {node}, and the Job starts a new Pod only after this Pod is gone. If the Node "
            f"is permanently lost, run: kubectl delete node {node}"
        )
    why = explain_not_running(pod.get("status", {}))
    detail = _read_container_state(pod).get("waiting", {}).get("message") or _find_newest_message(
        events, _POD_EVENTS, _NEVER
    )
    return f"{why}: {detail}" if why and detail and detail not in why else why


def _explain_rejection(events: Sequence[Manifest], since: datetime) -> str:
    """Returns why the Job's Pod was rejected.

    The Pod's random name is omitted, so that the status does not change with each attempt to create the Pod.
    """
    message = _find_newest_message(events, ("FailedCreate",), since)
    return re.sub(r'^.*?Error creating: (pods "[^"]*" is forbidden: )?', "", message)


def _find_newest_message(events: Sequence[Manifest], reasons: tuple[str, ...], since: datetime) -> str:
    timed_messages = [
        (
            parse_timestamp(event.get("lastTimestamp") or event.get("eventTime")) or _read_creation_time(event),
            str(event.get("message", "")),
        )
        for event in events
        if event.get("reason") in reasons
    ]
    at, message = max(timed_messages, default=(since, ""))
    return message if at >= since else ""
