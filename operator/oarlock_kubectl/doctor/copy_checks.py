"""Checks for copied clusters, restored volumes and duplicate members. Each check is pure and yields its findings."""

from __future__ import annotations

from collections.abc import Iterator

from oarlock_kubectl.doctor.finding import Finding, format_kubectl, format_kubectl_raft
from oarlock_kubectl.observed_state import ObservedCluster


def check_copied(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports a cluster that runs on copied data.

    For such a cluster, `doctor` skips the other member checks, because the copied data already explains why there is no
    leader.
    """
    condition = observed.condition("Degraded")
    if condition is not None and condition.reason == "Copied":
        what = f"{observed.name} is a copy of another cluster."
        yield Finding(
            "Copied",
            what,
            condition.message,
            (format_kubectl_raft(observed, "detach"),),
            "docs/guides/velero.md#copy-a-namespace",
        )


def check_restored(observed: ObservedCluster) -> Iterator[Finding]:
    condition = observed.condition("Degraded")
    if condition is not None and condition.reason == "VolumesRestored":
        what = f"{observed.name} is running on restored volumes."
        section = "docs/guides/velero.md#restore-a-namespace"
        yield Finding("VolumesRestored", what, condition.message, (format_kubectl_raft(observed, "recover"),), section)


def check_duplicates(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports a second process that uses a member's node ID.

    The members themselves detect the duplicate, so this check works even if the operator is down.
    """
    reporting = {pod: status.duplicates for pod, status in sorted(observed.statuses.items()) if status.duplicates}
    if reporting:
        ids = ", ".join(sorted({node_id for node_ids in reporting.values() for node_id in node_ids}))
        why = (
            "The process probably runs on a copy of a member's volume. The members reject the process, and their logs "
            "show its address."
        )
        logs = format_kubectl(observed, f"logs {next(iter(reporting))}")
        yield Finding(
            "DuplicateMember",
            f"A second process uses the node ID {ids}.",
            why,
            (logs,),
            "docs/guides/velero.md#duplicate-members",
        )
