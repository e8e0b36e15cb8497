"""Derives `status.archive` and the condition Archiving from the archiver's Pod and its response. It is pure."""

from collections.abc import Iterable

from oarlock.cluster.timelines import split_timeline, timeline_name
from oarlock.wire.archive_models import ArchiverStatus

from .. import names
from ..api.archive import ArchiveStatus
from ..api.base import Manifest
from ..backups.job_protocol import format_location
from ..state.archiver import ArchiveReport
from ..state.observed import Cluster
from ..state.pod_status import find_container_obstacle, find_scheduling_obstacle

LAG_SECONDS = 30  # how far the lag may exceed the upload interval
BRIEF_PROBLEMS = ("ClusterUnavailable", "StorageFailed")  # An election or one failed request also causes these.
LASTING_PROBLEMS = ("SpoolFull", "BaseFailed", "ReadBackFailed", "PruneFailed", "ClockSkew")
MAX_MESSAGE_LENGTH = 1500


def build_report(cluster: Cluster, is_archiving: bool | None, reason: str, message: str) -> ArchiveReport:
    """Returns a report with the last known times of this location, which matter most when no archiver responds."""
    status, archive = cluster.status.archive or ArchiveStatus(location=""), cluster.spec.archive
    if archive is not None and status.location != (location := format_location(archive.destination)):
        status = ArchiveStatus(location=location)
    return ArchiveReport(status, is_archiving, reason, message[:MAX_MESSAGE_LENGTH])


def report_response(cluster: Cluster, response: ArchiverStatus) -> ArchiveReport:
    assert cluster.spec.archive is not None
    limit_seconds = cluster.spec.archive.interval_seconds + LAG_SECONDS
    # An archiver starts with the times of the previous timeline, which do not protect a restored cluster.
    is_own_timeline = split_timeline(response.timeline)[0] == timeline_name(cluster.status.cluster_id)
    has_base = response.latest_time is not None and is_own_timeline
    is_current = has_base and response.lag_seconds is not None and response.lag_seconds <= limit_seconds
    if response.problem == "NotOwner":
        command = f"kubectl raft take-over-archive {cluster.name} -n {cluster.namespace}"
        cause = response.message.partition(". ")[0]  # The rest is the advice for hosts.
        advice = f"Use another prefix, or, only if that owner is permanently gone, run: {command}"
        report = build_report(cluster, False, response.problem, f"The archiver reports: {cause}. {advice}")
    elif response.problem in LASTING_PROBLEMS or (response.problem in BRIEF_PROBLEMS and not is_current):
        report = build_report(cluster, False, response.problem, f"The archiver reports: {response.message}.")
    elif not has_base:
        report = build_report(cluster, False, "Starting", "The archiver is storing the first base of this cluster.")
    elif response.problem == "NoBase":
        report = build_report(cluster, False, "NoBase", f"The archiver reports: {response.message}.")
    elif not is_current:
        report = build_report(cluster, False, "Lagging", f"The archive is more than {limit_seconds} seconds behind.")
    else:
        report = build_report(cluster, True, "UpToDate", "New writes are being archived.")
    if response.latest_time is None:
        return report
    fields = response.model_dump(include={"timeline", "earliest_time", "latest_time", "gaps"})
    return ArchiveReport(report.status.model_copy(update=fields), report.is_archiving, report.reason, report.message)


def find_current_pod(deployment: Manifest, pods: Iterable[Manifest]) -> Manifest | None:
    """Returns the newest Pod with the Deployment's template. An older template may name a different archive."""

    def template_of(manifest: Manifest) -> object:
        return manifest["metadata"].get("annotations", {}).get(names.TEMPLATE_ANNOTATION)

    wanted = template_of(deployment["spec"]["template"])
    current = (pod for pod in pods if template_of(pod) == wanted and "deletionTimestamp" not in pod["metadata"])
    return max(current, key=lambda pod: str(pod["metadata"].get("creationTimestamp")), default=None)


def report_no_response(cluster: Cluster, deployment: Manifest, pod: Manifest | None) -> ArchiveReport:
    if pod is None:
        for condition in deployment.get("status", {}).get("conditions", ()):
            if (condition["type"], condition["status"]) == ("ReplicaFailure", "True"):
                message = f"Kubernetes rejects the archiver's Pod: {condition.get('message')}."
                return build_report(cluster, False, "NotRunning", message)
        return build_report(cluster, False, "Starting", "The archiver's Pod does not exist yet.")
    name, status = pod["metadata"]["name"], pod.get("status", {})
    starting = ("ContainerCreating", "PodInitializing")
    if obstacle := find_container_obstacle(status, starting) or find_scheduling_obstacle(status):
        ended = obstacle.last_exit or {}
        last_line = ended.get("message", "").strip().rpartition("\n")[2]
        cause = ": ".join(filter(None, (ended.get("reason"), last_line))) or obstacle.message
        return build_report(cluster, False, "NotRunning", f"The Pod {name} cannot run ({obstacle.reason}): {cause}")
    if not any((one["type"], one["status"]) == ("Ready", "True") for one in status.get("conditions", ())):
        return build_report(cluster, False, "Starting", f"The Pod {name} is not Ready.")
    message = (
        f"The Pod {name} is Ready, but does not respond to the operator. Check that your NetworkPolicies let the "
        f"operator connect to its port {names.PROGRESS_PORT}."
    )
    return build_report(cluster, None, "Unreachable", message)
