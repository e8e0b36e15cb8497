"""Formats the state of a cluster as JSON and as a tree, both with the same information. This module is pure."""

from datetime import UTC, datetime
from typing import Any

from rich.table import Column, Table
from rich.text import Text
from rich.tree import Tree

from oarlock.base.stdio import printable
from oarlock.wire.admin_models import Role
from oarlock.wire.machine_summary import MachineSummary, describe_machine, summarize_machine
from oarlock_kubectl.doctor.report import UNPROTECTED
from oarlock_kubectl.observed_state import EXEC, ObservedCluster, count_lag, explain_pod_absence
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.status import read_machine
from oarlock_operator.state.pod_status import split_status

COLORS = {
    "Available": {"True": "green", "False": "bold red"},
    "Degraded": {"True": "yellow"},
    "Archiving": {"False": "yellow", "Unknown": "yellow"},
    "Stalled": {"True": "bold red"},
}


def summarize_cluster(observed: ObservedCluster) -> dict[str, Any]:
    """Returns the data that `status -o json` prints."""
    leader, operation, was_queried = observed.leader, observed.status.operation, EXEC not in observed.denied
    known = leader or observed.unreachable_leader
    return {
        "name": observed.name,
        "namespace": observed.namespace,
        "cluster_id": (leader.cluster_id if leader else None) or observed.status.cluster_id or None,
        "leader": names.member_name(known.node_id)
        if known
        else None
        if was_queried
        else observed.status.leader or None,
        "term": known.term if known else None if was_queried else observed.status.term,
        "failures_tolerated": count_tolerated_failures(observed),
        "paused": observed.paused,
        "machine": machine.model_dump() if (machine := find_machine(observed)) else None,
        "operator_renewed": _format_timestamp(observed.renewed),
        "conditions": [
            condition.model_dump(mode="json", include={"type", "status", "reason", "message"})
            for condition in observed.status.conditions
        ],
        "operation": operation.model_dump(mode="json") if operation else None,
        "last_backup": observed.status.last_backup.model_dump(mode="json") if observed.status.last_backup else None,
        "archive": observed.status.archive.model_dump(mode="json") if observed.status.archive else None,
        "blocked_by": describe_blocker(observed) or None,
        "members": [summarize_member(observed, pod) for pod in observed.list_pod_names()],
        "missing_rights": sorted(observed.denied.values()),
    }


def find_machine(observed: ObservedCluster) -> MachineSummary | None:
    """Returns the summary of a custom state machine. It comes from the RaftCluster if no member can be queried."""
    return summarize_machine(observed.statuses.values()) or read_machine(observed.status)


def summarize_member(observed: ObservedCluster, pod: str) -> dict[str, Any]:
    """Returns the summary of one Pod, its volume, and the member that runs in the Pod."""
    status, pod_manifest, claim = observed.statuses.get(pod), observed.pod(pod), observed.claim(pod)
    hidden = "pods" in observed.denied
    why = "" if hidden else explain_pod_absence(pod_manifest)
    reason = status.reason if status else why or observed.query_errors.get(pod, "")
    if EXEC in observed.denied and (
        member := next((candidate for candidate in observed.status.members if candidate.pod == pod), None)
    ):
        recorded_fields: dict[str, object] = {
            "role": member.role or None,
            "state": member.state,
            "version": member.version,
            "class_version": member.class_version,
            "reason": why or None,
        }
    else:
        recorded_fields = {
            "role": status.role.value if status else None,
            "state": status.state.value if status else "Unreachable",
            "version": status.version if status else None,
            "class_version": (status.member_class_version or None) if status else None,
            "reason": reason or None,
        }
    return {
        "pod": pod,
        "node_id": status.node_id
        if status
        else next((voter for voter in observed.voters() if names.member_name(voter) == pod), None),
        "kind": find_suffrage(observed, pod),
        **recorded_fields,
        "lag": count_lag(observed, status) if status and observed.leader else None,
        "node": pod_manifest["spec"].get("nodeName") if pod_manifest else None,
        "restarts": sum(
            container.get("restartCount", 0)
            for container in split_status(pod_manifest.get("status", {}))[0].get("containerStatuses", ())
        )
        if pod_manifest
        else None,
        "volume": describe_volume(claim),
        "free_bytes": status.storage.free_bytes if status else None,
    }


def find_suffrage(observed: ObservedCluster, pod: str) -> str | None:
    """Returns "voter", "learner" or "leaving", or None if the Pod has no member in the configuration."""
    now = observed.configuration
    if now is None:
        return "voter" if any(names.member_name(voter) == pod for voter in observed.voters()) else None
    for what, group in (("voter", now.voters), ("learner", now.learners), ("leaving", now.outgoing)):
        if any(names.member_name(member.id) == pod for member in group):
            return what
    return None


def describe_volume(claim: ReadOnlyManifest | None) -> str | None:
    """Returns the size of the volume, or the state of the PVC if it is unbound or being deleted."""
    if claim is None:
        return None
    if claim["metadata"].get("deletionTimestamp"):
        return "Terminating"
    status = claim.get("status", {})
    size = str(status.get("capacity", {}).get("storage") or status.get("phase", "Pending"))
    return _format_size(int(size)) if size.isdecimal() else size


def _format_size(count: int) -> str:
    """Formats a number of bytes as a Kubernetes quantity."""
    if count < 2**30:
        return f"{count / 2**20:.0f}Mi"
    return f"{count / 2**30:.3g}Gi" if count < 100 * 2**30 else f"{count / 2**30:.0f}Gi"


def count_tolerated_failures(observed: ObservedCluster) -> int | None:
    """Returns how many more voters can fail without losing the quorum, or None if there is no leader."""
    return None if observed.leader is None else observed.standings.spare


def describe_blocker(observed: ObservedCluster) -> str:
    """Returns what is blocking or delaying the operator, or an empty string if the operator is not waiting."""
    if observed.paused:
        return f"the annotation {names.PAUSED_ANNOTATION} is set. To resume, run: kubectl raft resume {observed.name}"
    if not observed.managed:
        last = f"since {_format_timestamp(observed.renewed)}" if observed.renewed else "yet"
        return (
            f"no operator has reconciled this cluster {last}. To find the cause, run: kubectl raft doctor "
            f"{observed.name}"
        )
    condition = observed.condition("Progressing")
    if condition is None or condition.reason == "Idle":
        return ""
    operation = observed.status.operation
    acting = condition.status == "True" and operation is not None and condition.reason == operation.type
    return "" if acting else f"{condition.reason}: {condition.message}"


# -- tree output -------------------------------------------------------------------------------------------------------


def render_tree(observed: ObservedCluster) -> Tree:
    cluster_summary = summarize_cluster(observed)
    root = Tree(_render_plain(_format_headline(observed, cluster_summary)), guide_style="dim")
    root.add(_render_members(cluster_summary["members"]))
    if machine := find_machine(observed):
        root.add(_render_plain(f"state machine: {describe_machine(machine)}"))
    conditions = root.add(
        "conditions" if observed.managed else "conditions (may be stale, because no operator is active)"
    )
    for condition in cluster_summary["conditions"]:
        if condition["type"] in ("Reconciling", "Stalled") and condition["status"] == "False":
            continue
        colour = COLORS.get(condition["type"], {}).get(condition["status"], "")
        if condition["type"] == "Secure" and condition["reason"] in UNPROTECTED:
            colour = "yellow"
        line = Text(printable(f"{condition['type']} {condition['status']} "), style=colour)
        conditions.add(
            line.append(printable(f"{condition['reason']}: {condition['message']}"), style="default not bold")
        )
    if operation := observed.status.operation:
        began = _format_age(observed, datetime.fromisoformat(operation.started_time))
        root.add(
            _render_plain(
                f"in progress: {operation.type} ({operation.target}), started {began} ago, first step: {operation.step}"
            )
        )
    if cluster_summary["blocked_by"]:
        root.add(_render_plain(f"waiting: {cluster_summary['blocked_by']}"))
    if backup := observed.status.last_backup:
        root.add(
            _render_plain(
                f"last backup: {backup.name}, {_format_age(observed, datetime.fromisoformat(backup.time))} ago"
            )
        )
    if archive := observed.status.archive:
        span = f"restorable from {archive.earliest_time} to {archive.latest_time}"
        gaps = f", gaps: {archive.gaps}" if archive.gaps else ""
        root.add(_render_plain(f"archive: {archive.location}, {span if archive.latest_time else 'no base yet'}{gaps}"))
    for remark in cluster_summary["missing_rights"]:
        root.add(_render_plain(f"not shown: {remark}"))
    return root


def _format_headline(observed: ObservedCluster, cluster_summary: dict[str, Any]) -> str:
    parts = [f"{observed.name} in namespace {observed.namespace}"]
    if cluster_summary["leader"] is None:
        parts.append("no leader" if observed.statuses else "no member responds")
    else:
        parts.append(f"{cluster_summary['leader']} is the leader in term {cluster_summary['term']}")
        if observed.unreachable_leader is not None:
            parts.append("but only its followers can reach it")
        if (more := cluster_summary["failures_tolerated"]) is not None:
            parts.append(f"can lose {more} more of its voters" if more > 0 else "cannot lose another voter")
    if observed.paused:
        parts.append("paused")
    return ", ".join(parts)


def _render_members(members: list[dict[str, Any]]) -> Table:
    headers = ("POD", "ROLE", "STATE", "LAG", "VERSION", "NODE", "VOLUME", "FREE", "RESTARTS")
    table = Table(*(Column(header, overflow="fold") for header in headers), box=None, pad_edge=False)
    for member in members:
        role = member["role"] if member["kind"] == "voter" and member["role"] else member["kind"]
        state = member["state"] + (f" ({member['reason']})" if member["reason"] else "")
        free = _format_size(member["free_bytes"]) if member["free_bytes"] is not None else None
        cells = (
            member["pod"],
            role,
            state,
            member["lag"],
            f"{member['version']}, class {member['class_version']}" if member["class_version"] else member["version"],
            member["node"],
            member["volume"],
            free,
            member["restarts"],
        )
        style = "bold" if member["role"] == Role.LEADER else "" if member["role"] else "red"
        table.add_row(*(_render_plain("-" if cell is None else str(cell)) for cell in cells), style=style)
    return table


def format_member_rows(observed: ObservedCluster) -> list[tuple[str, ...]]:
    """Returns the table for `kubectl raft members`. It includes node IDs, which other commands and annotations need."""
    rows: list[tuple[str, ...]] = [("POD", "KIND", "LEADER", "NODE ID", "PEER URL")]
    for member in summarize_members(observed):
        rows.append(
            (member["pod"], member["kind"], "yes" if member["leader"] else "", member["node_id"], member["peer_url"])
        )
    return rows


def summarize_members(observed: ObservedCluster) -> list[dict[str, Any]]:
    now = observed.configuration
    if now is None:
        return []
    leader = known.node_id if (known := observed.leader or observed.unreachable_leader) else None
    return [
        {
            "pod": names.member_name(member.id),
            "kind": what,
            "leader": member.id == leader,
            "node_id": member.id,
            "peer_url": member.peer_url,
            "client_url": member.client_url,
        }
        for what, group in (("voter", now.voters), ("leaving", now.leaving_voters), ("learner", now.learners))
        for member in group
    ]


def _render_plain(text: str) -> Text:
    return Text(printable(text))


def _format_timestamp(moment: datetime | None) -> str | None:
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ") if moment else None


def _format_age(observed: ObservedCluster, since: datetime) -> str:
    seconds = max(0, round((observed.now - since).total_seconds()))
    if seconds < 120:
        return f"{seconds} s"
    return f"{seconds // 60} min" if seconds < 7200 else f"{seconds // 3600} h"
