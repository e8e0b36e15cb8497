"""Requests snapshots while the operator has no other step to take.

The members take their snapshots one after another, and the leader goes last.

Members take snapshots automatically as their logs grow. This rule requests additional snapshots after a time interval,
after a number of log entries, or when a user asks for them.
"""

from oarlock.wire.admin_models import Role, StatusResponse

from ...api.status import LastSnapshot
from ...diagnosis.diagnose import Diagnosis, iter_statuses
from ...diagnosis.snapshots import collect_records, compute_age, read_request
from ...state.observed import Cluster, ObservedState
from ..actions import TakeSnapshot, Wait

RETRY_SECONDS = 60.0  # after a failure
SPACING_SECONDS = 30.0  # the minimum interval for `spec.snapshots.entries`, since a snapshot copies the entire state


def plan_snapshot(world: ObservedState, diagnosis: Diagnosis, wait: Wait) -> TakeSnapshot | None:
    """Returns an action that asks the next member for a snapshot, or None if none is due.

    This rule runs only if no gate is closed, and no operation can take a step. `wait` is their `Wait`.
    """
    taking_part = [
        (observation, status)
        for observation, status in iter_statuses(world)
        if status.node_id in diagnosis.participating
    ]
    if any(status.taking_snapshot for _, status in taking_part):
        return None
    snapshots = collect_records(world)
    for observation, status in sorted(taking_part, key=lambda pair: (pair[1].role is Role.LEADER, pair[0].pod.ordinal)):
        record = snapshots.get(status.node_id)
        since = float("inf") if record is None else compute_age(record, world.now)
        if record is not None and record.failure and since < RETRY_SECONDS:
            continue
        request = read_request(world.cluster)
        if _is_requested(request, record, world.cluster):
            return TakeSnapshot(observation.pod, status.node_id, request, f"a snapshot was requested ({request})", wait)
        if why := _explain_due(world.cluster, status, record, since):
            return TakeSnapshot(observation.pod, status.node_id, "", why, wait)
    return None


def _is_requested(request: str, record: LastSnapshot | None, cluster: Cluster) -> bool:
    if request in ("", cluster.status.snapshot_now):
        return False
    return record is None or record.request != request or bool(record.failure)


def _explain_due(cluster: Cluster, status: StatusResponse, record: LastSnapshot | None, since: float) -> str:
    """Returns why a snapshot is due under `spec.snapshots`, or an empty string. `since` is the last snapshot's age."""
    desired = cluster.spec.snapshots
    # After a restart, a member no longer reports a temporary snapshot that it has deleted.
    last = status.snapshot or (None if status.retains_snapshots else record)
    new = status.applied_index - (last.index if last is not None else 0)
    if desired is None or new <= 0:
        return ""
    if desired.entries is not None and new >= desired.entries and since >= SPACING_SECONDS:
        return f"{new} log entries were applied since the last snapshot"
    if desired.interval_seconds is not None and since >= desired.interval_seconds:
        return f"the last snapshot is older than {desired.interval_seconds} s"
    return ""
