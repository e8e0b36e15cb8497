"""Derives the state of a Job from the Job, its Pods and their Events. This module is pure.

* Kubernetes reports a rejected Pod only in an Event of the Job.
* A Job counts as finished as soon as its backup container has exited. The Pod itself may never finish, because an
  injected sidecar can keep it running.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta

from pydantic import ValidationError

from ..api.base import Manifest
from ..controller import observe
from ..state.pod_status import explain_not_running
from .job_manifest import CONTAINER
from .job_protocol import JobOutcome, JobProgress
from .observed_state import Job, moment

SLOW_START = timedelta(minutes=1)
_NEVER = datetime.min.replace(tzinfo=UTC)
_POD_EVENTS = ("FailedMount", "FailedAttachVolume", "FailedCreatePodSandBox")


def pods_of(raw: Manifest, pods: Iterable[Manifest]) -> list[Manifest]:
    """Returns the Pods of a Job, oldest first."""
    uid = raw["metadata"]["uid"]
    mine = [pod for pod in pods if any(one["uid"] == uid for one in pod["metadata"].get("ownerReferences", []))]
    return sorted(mine, key=_created)


def explained_by(raw: Manifest, pods: Sequence[Manifest]) -> str:
    """Returns the UID of the object whose Events explain why the Job is not running: either the Job or its Pod.

    Returns an empty string if no Events are needed.
    """
    if (end := _end(raw)) is not None:
        return str(raw["metadata"]["uid"]) if end["type"] == "Failed" and not pods else ""
    if not pods or _phase(pods[-1]) == "Failed":
        return str(raw["metadata"]["uid"])
    return str(pods[-1]["metadata"]["uid"]) if _phase(pods[-1]) == "Pending" else ""


def job(
    raw: Manifest,
    pods: Sequence[Manifest],
    events: Sequence[Manifest],
    progress: Mapping[str, JobProgress | None],
    now: datetime,
) -> Job:
    """Returns the Job's state.

    `pods` are the Job's Pods, oldest first. `events` are the Events of either the Job or its Pod, as chosen by
    `explained_by`.
    """
    meta, newest, end = raw["metadata"], pods[-1] if pods else None, _end(raw)
    ended = end["type"] if end is not None else ""
    why = ": ".join(filter(None, (end.get("reason"), end.get("message")))) if end is not None else ""
    outcomes = [found for pod in pods if (found := last_words(pod)) is not None]
    lingers_since, failed_pod = None, None
    if newest is not None and not ended and (exited := _exited_beside_sidecar(newest)) is not None:
        if exited.get("exitCode") != 0 and raw.get("status", {}).get("failed", 0) < raw["spec"]["backoffLimit"]:
            failed_pod = newest
        else:
            ended = "Complete" if exited.get("exitCode") == 0 else "Failed"
            lingers_since = moment(exited.get("finishedAt")) or _created(newest)
    starting = newest is not None and not ended and _phase(newest) not in ("Succeeded", "Failed")
    waits = _why(newest, events) if newest is not None and starting else ""
    return Job(
        manifest=raw,
        owner=next((one["uid"] for one in meta.get("ownerReferences", [])), ""),
        ended=ended,
        why=why,
        waits=waits,
        slow=newest is not None and bool(waits) and now - _created(newest) > SLOW_START,
        refused=_refusal(events, _created(newest) if newest is not None else _NEVER),
        has_pod=newest is not None,
        outcome=outcomes[-1] if outcomes else None,
        progress=progress.get(newest["metadata"]["uid"]) if newest is not None else None,
        deleting="deletionTimestamp" in meta,
        lingers_since=lingers_since,
        failed_pod=failed_pod,
    )


def last_words(pod: Manifest) -> JobOutcome | None:
    """Returns the result that a Job's container wrote to its termination message, or None if it has not exited.

    If the container failed without writing a result, the function returns a failure with the exit code and reason that
    Kubernetes reports.
    """
    ended = _state(pod).get("terminated")
    if ended is None:
        return None
    try:
        return JobOutcome.model_validate_json(ended.get("message") or "")
    except ValidationError:
        if ended.get("exitCode") == 0:
            return None
        return JobOutcome(reason="Killed", message=f"the Job's Pod terminated with {observe.exit_of(ended)}")


def _end(raw: Manifest) -> Manifest | None:
    conditions = raw.get("status", {}).get("conditions") or []
    return next((one for one in conditions if one["type"] in ("Complete", "Failed") and one["status"] == "True"), None)


def _phase(pod: Manifest) -> str:
    return str(pod.get("status", {}).get("phase", "Pending"))


def _created(pod: Manifest) -> datetime:
    return moment(pod["metadata"].get("creationTimestamp")) or _NEVER


def _state(pod: Manifest) -> Manifest:
    statuses = pod.get("status", {}).get("containerStatuses") or []
    return next((one.get("state", {}) for one in statuses if one["name"] == CONTAINER), {})


def _exited_beside_sidecar(pod: Manifest) -> Manifest | None:
    """Returns the state of the backup container if that container has exited but a sidecar keeps the Pod running."""
    if _phase(pod) in ("Succeeded", "Failed") or len(pod.get("spec", {}).get("containers", ())) < 2:
        return None
    ended: Manifest | None = _state(pod).get("terminated")
    return None if "deletionTimestamp" in pod["metadata"] and ended and ended.get("exitCode") else ended


def _why(pod: Manifest, events: Sequence[Manifest]) -> str:
    """Returns why the Pod is not running, or an empty string if it is."""
    if "deletionTimestamp" in pod["metadata"]:
        node = pod.get("spec", {}).get("nodeName", "")
        return (
            f"it is terminating on Node {node}, and the Job starts a new Pod only after this Pod is gone. If the Node "
            f"is permanently lost, run: kubectl delete node {node}"
        )
    why = explain_not_running(pod.get("status", {}))
    detail = _state(pod).get("waiting", {}).get("message") or _newest(events, _POD_EVENTS, _NEVER)
    return f"{why}: {detail}" if why and detail and detail not in why else why


def _refusal(events: Sequence[Manifest], since: datetime) -> str:
    """Returns why the Job's Pod was rejected.

    The Pod's random name is omitted, so that the status does not change with each attempt to create the Pod.
    """
    message = _newest(events, ("FailedCreate",), since)
    return re.sub(r'^.*?Error creating: (pods "[^"]*" is forbidden: )?', "", message)


def _newest(events: Sequence[Manifest], reasons: tuple[str, ...], since: datetime) -> str:
    found = [
        (moment(one.get("lastTimestamp") or one.get("eventTime")) or _created(one), str(one.get("message", "")))
        for one in events
        if one.get("reason") in reasons
    ]
    at, message = max(found, default=(since, ""))
    return message if at >= since else ""
