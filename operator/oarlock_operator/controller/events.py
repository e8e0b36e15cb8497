"""Posts Kubernetes events for a RaftCluster. This is best effort: a failure to post never fails a reconcile."""

from __future__ import annotations

import hashlib
from datetime import datetime

import structlog

from .. import names
from ..api.base import Manifest
from ..k8s.client import Kube, KubeError
from ..planner import action_descriptions
from ..planner.actions import (
    Action,
    KeepRights,
    RemovePod,
    TakeSnapshot,
    WriteLatch,
    WriteOperation,
    WriteRecovery,
    WriteRollout,
)
from ..state.observed import Cluster
from ..status.cluster_status import StatusChange

log = structlog.get_logger(__name__)


def event(cluster: Cluster, happening: StatusChange, now: datetime) -> Manifest:
    """Returns the manifest of the Event.

    The name is a hash of the Event's content and time. An identical Event in the same second therefore has the same
    name, and is dropped.
    """
    stamp = now.strftime("%Y-%m-%dT%H:%M:%SZ")
    digest = hashlib.sha256(f"{cluster.uid} {happening.reason} {happening.message} {stamp}".encode()).hexdigest()[:16]
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": f"{cluster.name}.{digest}", "namespace": cluster.namespace},
        "involvedObject": {
            "apiVersion": names.API_VERSION,
            "kind": names.KIND,
            "name": cluster.name,
            "namespace": cluster.namespace,
            "uid": cluster.uid,
        },
        "reason": happening.reason,
        "message": happening.message,
        "type": happening.type,
        "count": 1,
        "firstTimestamp": stamp,
        "lastTimestamp": stamp,
        "reportingComponent": names.MANAGER,
        "source": {"component": names.MANAGER},
    }


def of(action: Action | TakeSnapshot | KeepRights) -> list[StatusChange]:
    """Returns the events for a completed action. Status change events come from `cluster_status.status_changes`."""
    match action:
        case WriteOperation(operation=None, before=before) if before is not None:
            return [StatusChange(f"{before.type}Finished", action_descriptions.sentence(action))]
        case WriteOperation(operation=begun) if begun is not None:
            return [StatusChange(f"{begun.type}Started", action_descriptions.sentence(action))]
        case WriteRollout(rollout=latch) if latch.failed_hash:
            return [StatusChange("RolledBack", f"The rolling update failed: {action.why}.", type="Warning")]
        case WriteRecovery(recovery=latch) if latch is not None and latch.outcome:
            return [StatusChange("RecoveryFinished", f"The recovery has finished: {action.why}.")]
        case WriteRecovery(recovery=latch) if latch is not None:
            lost = f" The disks of {', '.join(latch.lost)} are lost." if latch.lost else ""
            return [StatusChange("RecoveryStarted", f"The recovery has started: {action.why}.{lost}", type="Warning")]
        case WriteLatch(latch=founded) if founded.recovered_from:
            return [StatusChange("ClusterRecovered", f"{action.why}.", type="Warning")]
        case RemovePod(warning=""):
            return [StatusChange("PodRestarted", f"{action.why}.")]
        case RemovePod(warning=warning):
            return [StatusChange("NoFaultTolerance", warning, type="Warning")]
        case _:
            return []


async def post(kube: Kube, cluster: Cluster, happenings: list[StatusChange], now: datetime) -> None:
    for happening in happenings:
        try:
            await kube.create(event(cluster, happening, now))
        except KubeError as error:
            if error.status != 409:
                log.warning("event_not_posted", cluster=cluster.name, reason=happening.reason, why=error.why)
