"""Plans the Job that restores a backup into a new cluster, and reports the status of the restore.

The Job sends the backup to the seed member, which is the first member of the new cluster. This module is pure.

* `planner/rules/bootstrap.py` has already verified that every member is empty. It has also recorded the seed member and
  the bootstrap request in `status.bootstrap`. The Job sends that request to the seed member. Even if the request is
  repeated, the cluster is bootstrapped only once.
* If the spec is changed to a different backup, the first Job is deleted before the second Job is created.
"""

from __future__ import annotations

from .. import names
from ..api.destination import Destination
from ..api.status import RestoreStatus
from ..state.observed import Cluster
from ..state.tls_stage import TlsStage
from .job_manifest import CONTAINER, restore_job
from .job_protocol import ORDER_VARIABLE, BootstrapParameters, JobOrder, MemberAddress
from .job_stalls import stall
from .observed_state import Job, ObservedBackups, beginning
from .plan import BackupStep, EndJob, run

OPEN = ("Restoring", "RestoreFailed", "JobStalled")


def begins(cluster: Cluster) -> bool:
    """Returns True if the cluster should bootstrap from a backup and has not done so yet."""
    return beginning(cluster) is not None


def unsettled(cluster: Cluster) -> bool:
    """Returns True until `status.restore` reports the final result of the restore.

    The function can return True even after the bootstrap, because the RaftCluster's reconciler may record the bootstrap
    while the restore Job is still running.
    """
    said = cluster.status.restore
    return begins(cluster) or (said is not None and said.reason in OPEN)


def step(view: ObservedBackups, cluster: Cluster, image: str) -> BackupStep | None:
    latch, there = cluster.status.bootstrap, _job(view, cluster)
    if latch is None or cluster.deleting or cluster.paused or (there is not None and there.deleting):
        return None
    if not begins(cluster):
        return EndJob(there) if there is not None and not latch.cluster_id else None
    order = _order(view, cluster)
    if there is not None and (order is None or _essence(order) != _essence(_told(there))):
        return EndJob(there)
    return None if order is None else run(view, restore_job(cluster, order, image, _account(cluster)))


def status(view: ObservedBackups, cluster: Cluster) -> RestoreStatus | None:
    """Returns the new `status.restore`, or None if there is nothing new to report."""
    there, name = _job(view, cluster), names.restore_job(cluster.name)
    stalled, said = stall(view, name, there), cluster.status.restore
    last = there.outcome if there is not None else None
    if last is not None and last.restored is not None:
        done = last.restored
        return RestoreStatus(
            reason="Restored",
            message=f"{done.keys} keys were restored, and their content hash matches the backup.",
            location=last.location,
            keys=done.keys,
            revision=done.revision,
            content_hash=done.content_hash,
        )
    if not begins(cluster):
        running = there is not None and not there.ended and stalled is None
        return _without_result(cluster, running=running) if unsettled(cluster) else None
    if stalled is not None:
        return RestoreStatus(reason="JobStalled", message=stalled.message)
    if there is None:
        stale = said is not None and said.reason not in ("Restoring", "RestoreFailed")
        return RestoreStatus(reason="Restoring", message=f"The Job {name} is about to start.") if stale else None
    why = last.message.rstrip(".") if last is not None and last.reason else ""
    if there.ended == "Failed":
        why = why or (there.refused or there.why).rstrip(".") or "no reason given"
        again = "The operator retries after 10 minutes, or when spec.bootstrap changes."
        return RestoreStatus(reason="RestoreFailed", message=f"The backup cannot be restored: {why}. {again}")
    if there.waits:
        return RestoreStatus(reason="Restoring", message=f"The Pod of the Job {name} is not running: {there.waits}.")
    again = f" The previous attempt failed: {why}." if why else ""
    return RestoreStatus(reason="Restoring", message=f"The Job {name} is restoring the backup.{again}")


def _without_result(cluster: Cluster, *, running: bool) -> RestoreStatus:
    """Returns `status.restore` for a restore whose Job has not reported success.

    This function handles two cases: the cluster has bootstrapped anyway, or the restore was removed from the spec.
    """
    latch, wanted = cluster.status.bootstrap, cluster.spec.bootstrap
    if latch is None or not latch.cluster_id:
        return RestoreStatus(
            reason="Cancelled", message="spec.bootstrap.restore was removed before the restore finished."
        )
    if running:
        return RestoreStatus(
            reason="Restoring", message="The cluster has started, and the restore Job is verifying the data."
        )
    why = "The cluster started from the backup, but the Job's result was lost. The restored data was not verified."
    if wanted is None or wanted.restore is None:
        why = "spec.bootstrap.restore was removed before its Job reported a result. The cluster may have started empty."
    return RestoreStatus(reason="ResultLost", message=why)


def _essence(order: JobOrder) -> object:
    """Returns the `JobOrder` fields that identify a restore. If these fields change, the restore starts over.

    Fields that were added in later releases are omitted, so that an operator upgrade does not restart a restore.
    """
    return order.destination, order.members, order.beginning


def _order(view: ObservedBackups, cluster: Cluster) -> JobOrder | None:
    """Returns the instructions for the restore Job, or None while the seed member's Pod does not exist."""
    latch, wanted = cluster.status.bootstrap, cluster.spec.bootstrap
    assert latch is not None
    assert wanted is not None
    assert wanted.restore is not None
    stage = dict(view.members.get(cluster.name, ())).get(latch.seed)
    if stage is None:
        return None
    host = names.host(cluster.name, cluster.namespace, latch.seed)
    return JobOrder(
        action="restore",
        cluster=cluster.name,
        namespace=cluster.namespace,
        destination=Destination(persistent_volume_claim=wanted.restore.persistent_volume_claim, s3=wanted.restore.s3),
        members=(MemberAddress(host=host, tls=stage is not TlsStage.PLAIN),),
        known_revision=max(
            (one.status.revision for one in view.backups if one.spec.cluster.name == cluster.name), default=0
        ),
        beginning=BootstrapParameters(
            node_id=latch.node_id,
            request_id=latch.request_id,
            cluster_id=latch.requested_cluster_id,
            min_voters=latch.min_voters,
            key_prefix=wanted.restore.key_prefix,
            keep_tokens=wanted.restore.keep_tokens,
            keep_revision=wanted.restore.keep_revision,
            bump_revision=wanted.restore.bump_revision or 0,
            min_revision=wanted.restore.min_revision or 0,
            file=wanted.restore.file,
        ),
    )


def _account(cluster: Cluster) -> str | None:
    wanted = cluster.spec.bootstrap
    return wanted.restore.service_account_name if wanted is not None and wanted.restore is not None else None


def _job(view: ObservedBackups, cluster: Cluster) -> Job | None:
    found = view.jobs.get(names.restore_job(cluster.name))
    return found if found is not None and found.owner == cluster.uid else None


def _told(job: Job) -> JobOrder:
    container = next(one for one in job.manifest["spec"]["template"]["spec"]["containers"] if one["name"] == CONTAINER)
    return JobOrder.model_validate_json(next(one["value"] for one in container["env"] if one["name"] == ORDER_VARIABLE))
