"""Posts Kubernetes events for a RaftCluster. This is best effort: a failure to post never fails a reconcile."""

import hashlib
from datetime import datetime

import structlog

from .. import names
from ..api.base import Manifest
from ..api.common_metadata import with_common
from ..k8s.client import Kube, KubeError
from ..planner import action_descriptions
from ..planner.actions import (
    Action,
    ReconcileAuth,
    RemovePod,
    TakeSnapshot,
    WriteBootstrap,
    WriteOperation,
    WriteRecovery,
    WriteRollout,
)
from ..state.observed import Cluster
from ..status.cluster_status import StatusChange

log = structlog.get_logger(__name__)


def build_event(cluster: Cluster, change: StatusChange, now: datetime) -> Manifest:
    """Returns the manifest of the Event.

    The name is a hash of the Event's content and time. An identical Event in the same second therefore has the same
    name, and is dropped.
    """
    stamp = now.strftime("%Y-%m-%dT%H:%M:%SZ")
    digest = hashlib.sha256(f"{cluster.uid} {change.reason} {change.message} {stamp}".encode()).hexdigest()[:16]
    meta = {"name": f"{cluster.name}.{digest}", "namespace": cluster.namespace}
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": with_common(meta, cluster.spec.common_metadata),
        "involvedObject": {
            "apiVersion": names.API_VERSION,
            "kind": names.KIND,
            "name": cluster.name,
            "namespace": cluster.namespace,
            "uid": cluster.uid,
        },
        "reason": change.reason,
        "message": change.message,
        "type": change.type,
        "count": 1,
        "firstTimestamp": stamp,
        "lastTimestamp": stamp,
        "reportingComponent": names.MANAGER,
        "source": {"component": names.MANAGER},
    }


def describe_action(action: Action | TakeSnapshot | ReconcileAuth) -> list[StatusChange]:
    """Returns the events for a completed action. Status change events come from `list_status_changes`."""
    match action:
        case WriteOperation(operation=None, before=before) if before is not None:
            return [StatusChange(f"{before.type}Finished", action_descriptions.describe_action(action))]
        case WriteOperation(operation=operation) if operation is not None:
            return [StatusChange(f"{operation.type}Started", action_descriptions.describe_action(action))]
        case WriteRollout(rollout=record) if record.failed_hash:
            return [StatusChange("RolledBack", f"The rolling update failed: {action.why}.", type="Warning")]
        case WriteRecovery(recovery=record) if record is not None and record.outcome:
            return [StatusChange("RecoveryFinished", f"The recovery has finished: {action.why}.")]
        case WriteRecovery(recovery=record) if record is not None:
            lost = f" The disks of {', '.join(record.lost)} are lost." if record.lost else ""
            return [StatusChange("RecoveryStarted", f"The recovery has started: {action.why}.{lost}", type="Warning")]
        case WriteBootstrap(intent=bootstrap) if bootstrap.recovered_from:
            return [StatusChange("ClusterRecovered", f"{action.why}.", type="Warning")]
        case RemovePod(force=True):
            return [StatusChange("PodForceDeleted", f"{action.why}.", type="Warning")]
        case RemovePod(warning=""):
            return [StatusChange("PodRestarted", f"{action.why}.")]
        case RemovePod(warning=warning):
            return [StatusChange("NoFaultTolerance", warning, type="Warning")]
        case _:
            return []


async def post(kube: Kube, cluster: Cluster, changes: list[StatusChange], now: datetime) -> None:
    for change in changes:
        try:
            await kube.create(build_event(cluster, change, now))
        except KubeError as error:
            if error.status != 409:
                log.warning("event_not_posted", cluster=cluster.name, reason=change.reason, why=error.why)
