"""Tracks each member's last snapshot, and the snapshots that a user has requested. This module is pure.

The status has a record of each member's last snapshot. A record changes only when a snapshot succeeds or fails. It does
not matter whether the operator or the member started the snapshot. Each reconcile compares the member's report with the
record. If they differ, the reconcile updates the record, and uses the current time as the time of the snapshot.
"""

from collections.abc import Iterator
from datetime import UTC, datetime

from oarlock.wire.admin_models import StatusResponse

from .. import names
from ..api.status import LastSnapshot
from ..state.observed import Cluster, ObservedState, SnapshotAttempt
from .diagnose import Diagnosis, iter_statuses

FAILURE_SECONDS = 120.0  # longer than the delay before the operator repeats a failed request
REQUEST_LENGTH = 128


def read_request(cluster: Cluster) -> str:
    """Returns the value of the snapshot-now annotation.

    A long value is truncated, because the status repeats the value for each member.
    """
    return cluster.annotations.get(names.SNAPSHOT_ANNOTATION, "")[:REQUEST_LENGTH]


def collect_records(world: ObservedState) -> dict[str, LastSnapshot]:
    """Returns each member's last snapshot, by node ID.

    The result starts from the RaftCluster's status, and adds the snapshots that this reconcile observed or requested.
    """
    snapshots = {m.node_id: m.last_snapshot for m in world.cluster.status.members if m.last_snapshot is not None}
    for _, status in iter_statuses(world):
        if (record := _record_observation(snapshots.get(status.node_id), status, world.now)) is not None:
            snapshots[status.node_id] = record
    if world.snapshot_attempt is not None:
        snapshots[world.snapshot_attempt.node_id] = _record_attempt(
            snapshots.get(world.snapshot_attempt.node_id), world.snapshot_attempt, world.now
        )
    return snapshots


def find_completed_request(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Returns `status.snapshotNow`, which is the last completed snapshot request.

    A request is complete when every participating member has taken a snapshot for it.
    """
    request, last = read_request(world.cluster), world.cluster.status.snapshot_now
    snapshots = collect_records(world)
    is_complete = bool(diagnosis.participating) and all(
        (record := snapshots.get(id_)) is not None and record.request == request and not record.failure
        for id_ in diagnosis.participating
    )
    return request if request and is_complete else last


def describe_failures(world: ObservedState) -> Iterator[str]:
    """Yields a sentence for each member whose last snapshot attempt failed."""
    for node_id, record in sorted(collect_records(world).items()):
        if record.failure:
            yield f"{node_id} could not take a snapshot: {record.failure}."


def compute_age(record: LastSnapshot, now: float) -> float:
    """Returns the seconds since the last snapshot attempt.

    If the clock was set back, the attempt may appear to be in the future. The result is then infinity, so that the
    wrong time does not delay the next snapshot.
    """
    seconds = now - datetime.fromisoformat(record.time).timestamp()
    return seconds if seconds >= 0 else float("inf")


def _record_observation(before: LastSnapshot | None, status: StatusResponse, now: float) -> LastSnapshot | None:
    snapshot = status.snapshot
    if before is not None and before.pending_request and not status.taking_snapshot:
        has_succeeded = snapshot is not None and snapshot.index > before.index
        request = before.pending_request if has_succeeded else before.request
        before = before.model_copy(update={"request": request, "pending_request": None})
    if before is not None and before.failure and _has_forgotten_failure(before, status, now):
        before = before.model_copy(update={"failure": "", "request": ""})
    if snapshot is None:
        return before
    failure = _trim_clause(snapshot.failure or "")
    if before is None or before.index != snapshot.index:
        request = before.request if before is not None else ""
        return LastSnapshot(index=snapshot.index, time=_format_timestamp(now), failure=failure, request=request)
    if failure and not before.failure:
        return before.model_copy(update={"failure": failure, "time": _format_timestamp(now)})
    return before  # The first failure message is kept until a snapshot succeeds.


def _has_forgotten_failure(record: LastSnapshot, status: StatusResponse, now: float) -> bool:
    """Returns whether a failure is over, on a member that may never take the snapshot that would clear it."""
    is_reported = status.snapshot is not None and bool(status.snapshot.failure)
    return not status.retains_snapshots and not is_reported and compute_age(record, now) > FAILURE_SECONDS


def _record_attempt(before: LastSnapshot | None, attempt: SnapshotAttempt, now: float) -> LastSnapshot:
    if attempt.is_in_progress:
        record = before or LastSnapshot(time=_format_timestamp(now))
        return record.model_copy(update={"pending_request": attempt.request or None})
    request = attempt.request or (before.request if before is not None else "")
    if attempt.failure:
        index = before.index if before is not None else 0
        return LastSnapshot(
            index=index, time=_format_timestamp(now), failure=_trim_clause(attempt.failure), request=request
        )
    if before is not None and before.index == attempt.index:  # The existing snapshot was already up to date.
        return before.model_copy(update={"failure": "", "request": request})
    return LastSnapshot(index=attempt.index, time=_format_timestamp(now), request=request)


def _trim_clause(why: str) -> str:
    return why[:1024].rstrip(". ")


def _format_timestamp(now: float) -> str:
    return datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
