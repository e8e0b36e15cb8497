"""Formats the state of a cluster as JSON and as a tree, both with the same information. This module is pure."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

from rich.table import Column, Table
from rich.text import Text
from rich.tree import Tree

from oarlock.stdio import printable
from oarlock.wire.admin_models import Role
from oarlock_kubectl.observed_state import EXEC, ObservedCluster, lag, why_absent
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest

COLOURS = {"Available": {"True": "green", "False": "bold red"}, "Degraded": {"True": "yellow"}}


def summary(seen: ObservedCluster) -> dict[str, Any]:
    """Returns the data that `status -o json` prints."""
    leader, operation, asked = seen.leader, seen.status.operation, EXEC not in seen.denied
    return {
        "name": seen.name,
        "namespace": seen.namespace,
        "cluster_id": (leader.cluster_id if leader else None) or seen.status.cluster_id or None,
        "leader": names.member_name(leader.node_id) if leader else None if asked else seen.status.leader or None,
        "term": leader.term if leader else None if asked else seen.status.term,
        "failures_tolerated": tolerated(seen),
        "paused": seen.paused,
        "operator_renewed": _stamp(seen.renewed),
        "conditions": [
            one.model_dump(mode="json", include={"type", "status", "reason", "message"})
            for one in seen.status.conditions
        ],
        "operation": operation.model_dump(mode="json") if operation else None,
        "last_backup": seen.status.last_backup.model_dump(mode="json") if seen.status.last_backup else None,
        "blocked_by": blocked_by(seen) or None,
        "members": [member(seen, pod) for pod in seen.places()],
        "missing_rights": sorted(seen.denied.values()),
    }


def member(seen: ObservedCluster, pod: str) -> dict[str, Any]:
    """Returns the summary of one Pod, its volume, and the member that runs in the Pod."""
    said, there, claim = seen.statuses.get(pod), seen.pod(pod), seen.claim(pod)
    hidden = "pods" in seen.denied
    why = "" if hidden else why_absent(there)
    reason = said.reason if said else why or seen.silent.get(pod, "")
    if EXEC in seen.denied and (known := next((one for one in seen.status.members if one.pod == pod), None)):
        told = {"role": known.role or None, "state": known.state, "version": known.version, "reason": why or None}
    else:
        told = {
            "role": said.role.value if said else None,
            "state": said.state.value if said else "Unreachable",
            "version": said.version if said else None,
            "reason": reason or None,
        }
    return {
        "pod": pod,
        "node_id": said.node_id
        if said
        else next((one for one in seen.voters() if names.member_name(one) == pod), None),
        "kind": kind(seen, pod),
        **told,
        "lag": lag(seen, said) if said and seen.leader else None,
        "node": there["spec"].get("nodeName") if there else None,
        "restarts": sum(one.get("restartCount", 0) for one in there.get("status", {}).get("containerStatuses", ()))
        if there
        else None,
        "volume": volume(claim),
        "free_bytes": said.storage.free_bytes if said else None,
    }


def kind(seen: ObservedCluster, pod: str) -> str | None:
    """Returns "voter", "learner" or "leaving", or None if the Pod has no member in the configuration."""
    now = seen.configuration
    if now is None:
        return "voter" if any(names.member_name(one) == pod for one in seen.voters()) else None
    for what, group in (("voter", now.voters), ("learner", now.learners), ("leaving", now.outgoing)):
        if any(names.member_name(one.id) == pod for one in group):
            return what
    return None


def volume(claim: ReadOnlyManifest | None) -> str | None:
    """Returns the size of the volume, or the state of the PVC if it is unbound or being deleted."""
    if claim is None:
        return None
    if claim["metadata"].get("deletionTimestamp"):
        return "Terminating"
    status = claim.get("status", {})
    size = str(status.get("capacity", {}).get("storage") or status.get("phase", "Pending"))
    return _size(int(size)) if size.isdecimal() else size


def _size(count: int) -> str:
    """Formats a number of bytes as a Kubernetes quantity."""
    if count < 2**30:
        return f"{count / 2**20:.0f}Mi"
    return f"{count / 2**30:.3g}Gi" if count < 100 * 2**30 else f"{count / 2**30:.0f}Gi"


def tolerated(seen: ObservedCluster) -> int | None:
    """Returns how many more voters can fail without losing the quorum, or None if there is no leader."""
    if seen.leader is None:
        return None
    voters = seen.voters()
    return sum(seen.takes_part(one) for one in voters) - (len(voters) // 2 + 1)


def blocked_by(seen: ObservedCluster) -> str:
    """Returns what is blocking or delaying the operator, or an empty string if the operator is not waiting."""
    if seen.paused:
        return f"the annotation {names.PAUSED_ANNOTATION} is set. To resume, run: kubectl raft resume {seen.name}"
    if not seen.managed:
        last = f"since {_stamp(seen.renewed)}" if seen.renewed else "yet"
        return (
            f"no operator has reconciled this cluster {last}. To find the cause, run: kubectl raft doctor {seen.name}"
        )
    told = seen.condition("Progressing")
    if told is None or told.reason == "Idle":
        return ""
    operation = seen.status.operation
    acting = told.status == "True" and operation is not None and told.reason == operation.type
    return "" if acting else f"{told.reason}: {told.message}"


# -- tree output -------------------------------------------------------------------------------------------------------


def tree(seen: ObservedCluster) -> Tree:
    told = summary(seen)
    root = Tree(_plain(_headline(seen, told)), guide_style="dim")
    root.add(_members(told["members"]))
    conditions = root.add("conditions" if seen.managed else "conditions (may be stale, because no operator is active)")
    for one in told["conditions"]:
        colour = COLOURS.get(one["type"], {}).get(one["status"], "")
        line = Text(printable(f"{one['type']} {one['status']} "), style=colour)
        conditions.add(line.append(printable(f"{one['reason']}: {one['message']}"), style="default not bold"))
    if operation := seen.status.operation:
        began = _age(seen, datetime.fromisoformat(operation.started_time))
        root.add(
            _plain(
                f"in progress: {operation.type} ({operation.target}), started {began} ago, first step: {operation.step}"
            )
        )
    if told["blocked_by"]:
        root.add(_plain(f"waiting: {told['blocked_by']}"))
    if backup := seen.status.last_backup:
        root.add(_plain(f"last backup: {backup.name}, {_age(seen, datetime.fromisoformat(backup.time))} ago"))
    for remark in told["missing_rights"]:
        root.add(_plain(f"not shown: {remark}"))
    return root


def _headline(seen: ObservedCluster, told: dict[str, Any]) -> str:
    parts = [f"{seen.name} in namespace {seen.namespace}"]
    if told["leader"] is None:
        parts.append("no leader" if seen.statuses else "no member responds")
    else:
        parts.append(f"{told['leader']} is the leader in term {told['term']}")
        if (more := told["failures_tolerated"]) is not None:
            parts.append(f"can lose {more} more of its voters" if more > 0 else "cannot lose another voter")
    if seen.paused:
        parts.append("paused")
    return ", ".join(parts)


def _members(members: list[dict[str, Any]]) -> Table:
    headers = ("POD", "ROLE", "STATE", "LAG", "VERSION", "NODE", "VOLUME", "FREE", "RESTARTS")
    table = Table(*(Column(header, overflow="fold") for header in headers), box=None, pad_edge=False)
    for one in members:
        role = one["role"] if one["kind"] == "voter" and one["role"] else one["kind"]
        state = one["state"] + (f" ({one['reason']})" if one["reason"] else "")
        free = _size(one["free_bytes"]) if one["free_bytes"] is not None else None
        cells = (one["pod"], role, state, one["lag"], one["version"], one["node"], one["volume"], free, one["restarts"])
        style = "bold" if one["role"] == Role.LEADER else "" if one["role"] else "red"
        table.add_row(*(_plain("-" if cell is None else str(cell)) for cell in cells), style=style)
    return table


def members_rows(seen: ObservedCluster) -> list[tuple[str, ...]]:
    """Returns the table for `kubectl raft members`. It includes node IDs, which other commands and annotations need."""
    rows: list[tuple[str, ...]] = [("POD", "KIND", "LEADER", "NODE ID", "PEER URL")]
    for one in members(seen):
        rows.append((one["pod"], one["kind"], "yes" if one["leader"] else "", one["node_id"], one["peer_url"]))
    return rows


def members(seen: ObservedCluster) -> list[dict[str, Any]]:
    now = seen.configuration
    if now is None:
        return []
    voters = {one.id for one in now.voters}
    leaving = [one for one in now.outgoing if one.id not in voters]
    leader = seen.leader.node_id if seen.leader else None
    return [
        {
            "pod": names.member_name(one.id),
            "kind": what,
            "leader": one.id == leader,
            "node_id": one.id,
            "peer_url": one.peer_url,
            "client_url": one.client_url,
        }
        for what, group in (("voter", now.voters), ("leaving", leaving), ("learner", now.learners))
        for one in group
    ]


def _plain(text: str) -> Text:
    return Text(printable(text))


def _stamp(moment: datetime | None) -> str | None:
    return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ") if moment else None


def _age(seen: ObservedCluster, since: datetime) -> str:
    seconds = max(0, round((seen.now - since).total_seconds()))
    if seconds < 120:
        return f"{seconds} s"
    return f"{seconds // 60} min" if seconds < 7200 else f"{seconds // 3600} h"
