"""Plans the Job that restores a backup into a new cluster, and reports the status of the restore.

The Job sends the backup to the seed member, which is the first member of the new cluster. This module is pure.

* `planner/rules/bootstrap.py` has already verified that every member is empty. It has also recorded the seed member and
  the bootstrap request in `status.bootstrap`. The Job sends that request to the seed member. Even if the request is
  repeated, the cluster is bootstrapped only once.
* If the spec is changed to a different backup or ServiceAccount, the first Job is deleted before the second Job is
  created.
"""

from .. import names
from ..api.status import RestoreStatus
from ..state.observed import Cluster
from ..state.tls_stage import TlsStage
from .job_protocol import ORDER_VARIABLE, BootstrapParameters, JobOrder, MemberAddress
from .jobs.manifest import build_restore_job
from .jobs.pod import CONTAINER
from .jobs.stalls import detect_stall
from .observed_state import Job, ObservedBackups, find_pending_restore
from .plan import BackupStep, EndJob, plan_job

UNFINISHED_REASONS = ("Restoring", "RestoreFailed", "JobStalled")


def awaits_restore(cluster: Cluster) -> bool:
    """Returns True if the cluster should bootstrap from a backup and has not done so yet."""
    return find_pending_restore(cluster) is not None


def is_unfinished(cluster: Cluster) -> bool:
    """Returns True until `status.restore` reports the final result of the restore.

    The function can return True even after the bootstrap, because the RaftCluster's reconciler may record the bootstrap
    while the restore Job is still running.
    """
    restore_status = cluster.status.restore
    return awaits_restore(cluster) or (restore_status is not None and restore_status.reason in UNFINISHED_REASONS)


def plan_step(view: ObservedBackups, cluster: Cluster, image: str) -> BackupStep | None:
    bootstrap, job = cluster.status.bootstrap, _find_job(view, cluster)
    if bootstrap is None or cluster.deleting or cluster.paused or (job is not None and job.deleting):
        return None
    if not awaits_restore(cluster):
        return EndJob(job) if job is not None and not bootstrap.cluster_id else None
    order = _build_order(view, cluster)
    if job is not None and (order is None or _identify_restore(order) != _identify_restore(_parse_order(job))):
        return EndJob(job)
    if job is not None and _has_outdated_account(job, cluster):
        return EndJob(job)
    return (
        None
        if order is None
        else plan_job(view, build_restore_job(cluster, order, image, _find_service_account(cluster)))
    )


def build_status(view: ObservedBackups, cluster: Cluster) -> RestoreStatus | None:
    """Returns the new `status.restore`, or None if there is nothing new to report."""
    job, name = _find_job(view, cluster), names.restore_job(cluster.name)
    stalled, restore_status = detect_stall(view, name, job), cluster.status.restore
    last = job.outcome if job is not None else None
    if last is not None and last.restored is not None:
        result, point = last.restored, last.restored.point
        source = "the backup" if point is None else f"revision {point.revision} of the archive, at {point.time}"
        return RestoreStatus(
            reason="Restored",
            message=f"{result.keys} keys were restored, and their content hash matches {source}.",
            location=last.location,
            keys=result.keys,
            revision=result.revision,
            content_hash=result.content_hash,
        )
    if not awaits_restore(cluster):
        running = job is not None and not job.ended and stalled is None
        return _build_status_without_result(cluster, running=running) if is_unfinished(cluster) else None
    if stalled is not None:
        return RestoreStatus(reason="JobStalled", message=stalled.message)
    if job is None:
        stale = restore_status is not None and restore_status.reason not in ("Restoring", "RestoreFailed")
        return RestoreStatus(reason="Restoring", message=f"The Job {name} is about to start.") if stale else None
    why = last.message.rstrip(".") if last is not None and last.reason else ""
    if job.ended == "Failed":
        why = why or (job.refused or job.why).rstrip(".") or "no reason given"
        again = "The operator retries after 10 minutes, or when spec.bootstrap changes."
        return RestoreStatus(reason="RestoreFailed", message=f"The backup cannot be restored: {why}. {again}")
    if job.why_waiting:
        return RestoreStatus(
            reason="Restoring", message=f"The Pod of the Job {name} is not running: {job.why_waiting}."
        )
    again = f" The previous attempt failed: {why}." if why else ""
    return RestoreStatus(reason="Restoring", message=f"The Job {name} is restoring the backup.{again}")


def _build_status_without_result(cluster: Cluster, *, running: bool) -> RestoreStatus:
    """Returns `status.restore` for a restore whose Job has not reported success.

    This function handles two cases: the cluster has bootstrapped anyway, or the restore was removed from the spec.
    """
    bootstrap, desired = cluster.status.bootstrap, cluster.spec.bootstrap
    if bootstrap is None or not bootstrap.cluster_id:
        return RestoreStatus(
            reason="Cancelled", message="spec.bootstrap.restore was removed before the restore finished."
        )
    if running:
        return RestoreStatus(
            reason="Restoring", message="The cluster has started, and the restore Job is verifying the data."
        )
    why = "The cluster started from the backup, but the Job's result was lost. The restored data was not verified."
    if desired is None or desired.restore is None:
        why = "spec.bootstrap.restore was removed before its Job reported a result. The cluster may have started empty."
    return RestoreStatus(reason="ResultLost", message=why)


def _identify_restore(order: JobOrder) -> object:
    """Returns the `JobOrder` fields that identify a restore. If these fields change, the restore starts over.

    Fields that were added in later releases are omitted, so that an operator upgrade does not restart a restore.
    """
    return order.destination, order.members, order.beginning, order.target


def _build_order(view: ObservedBackups, cluster: Cluster) -> JobOrder | None:
    """Returns the instructions for the restore Job, or None while the seed member's Pod does not exist."""
    bootstrap, desired = cluster.status.bootstrap, cluster.spec.bootstrap
    assert bootstrap is not None
    assert desired is not None
    assert desired.restore is not None
    stage = dict(view.members.get(cluster.name, ())).get(bootstrap.seed)
    if stage is None:
        return None
    host = names.host(cluster.name, cluster.namespace, bootstrap.seed)
    return JobOrder(
        action="restore",
        cluster=cluster.name,
        namespace=cluster.namespace,
        destination=desired.restore.as_destination(),
        members=(MemberAddress(host=host, tls=stage is not TlsStage.PLAIN),),
        target=desired.restore.target,
        known_revision=max(
            (backup.status.revision for backup in view.backups if backup.spec.cluster.name == cluster.name), default=0
        ),
        beginning=BootstrapParameters(
            node_id=bootstrap.node_id,
            request_id=bootstrap.request_id,
            cluster_id=bootstrap.requested_cluster_id,
            min_voters=bootstrap.min_voters,
            key_prefix=desired.restore.key_prefix,
            keep_tokens=desired.restore.keep_tokens,
            keep_revision=desired.restore.keep_revision,
            bump_revision=desired.restore.bump_revision or 0,
            min_revision=desired.restore.min_revision or 0,
            file=desired.restore.file,
            authentication=cluster.spec.authenticates,
        ),
    )


def _find_service_account(cluster: Cluster) -> str | None:
    desired = cluster.spec.bootstrap
    return desired.restore.service_account_name if desired is not None and desired.restore is not None else None


def _has_outdated_account(job: Job, cluster: Cluster) -> bool:
    """Returns True if the spec names a different ServiceAccount now. A Job of an earlier release records none."""
    recorded = (job.manifest["metadata"].get("annotations") or {}).get(names.ACCOUNT_ANNOTATION)
    return recorded not in (None, _find_service_account(cluster) or "")


def _find_job(view: ObservedBackups, cluster: Cluster) -> Job | None:
    job = view.jobs.get(names.restore_job(cluster.name))
    return job if job is not None and job.owner == cluster.uid else None


def _parse_order(job: Job) -> JobOrder:
    container = next(
        container
        for container in job.manifest["spec"]["template"]["spec"]["containers"]
        if container["name"] == CONTAINER
    )
    return JobOrder.model_validate_json(
        next(variable["value"] for variable in container["env"] if variable["name"] == ORDER_VARIABLE)
    )
