"""Checks the conditions of a cluster's backups, schedules and users. Each check is pure and yields its findings."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta

from oarlock_kubectl.doctor.finding import Finding, on, raft
from oarlock_kubectl.observed_state import ObservedCluster
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest

GRACE = timedelta(minutes=1)  # A new or changed object is normally pending for a few seconds.
RUNNING = ("Starting", "Running", "LookingUp")
INTENDED = ("Suspended", "ClusterPaused", "ClusterHibernated")
_BACKUPS = "docs/reference/conditions.md#raftbackup"
_UNSEEN = {"status": "Unknown", "reason": "NoStatus", "message": "The operator has not reported a status yet."}


def backups(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports failed and stalled backups.

    If a scheduled backup has failed, it is reported only until a later backup of the same schedule succeeds.
    """
    ours = _of(seen, names.BACKUP_KIND)
    for one in ours:
        name, result = one["metadata"]["name"], _condition(one, "Succeeded")
        look, removed = on(seen, f"describe raftbackup/{name}"), _condition(one, "Removed")
        if (stalled := _condition(one, "Stalled"))["status"] == "True" or removed["status"] == "False":
            why = _why(stalled if stalled["status"] == "True" else removed)
            limits = on(seen, "describe resourcequota,limitrange")
            commands = (look, limits, on(seen, f"edit raftbackup/{name}")) if "Refused" in why else (look,)
            yield Finding("BackupStalled", f"RaftBackup {name} cannot continue.", why, commands, _BACKUPS)
        elif one["metadata"].get("deletionTimestamp") or result["status"] == "True":
            continue
        elif result["status"] == "False":
            if not _superseded(one, ours):
                commands = (look, raft(seen, "backup"), on(seen, f"delete raftbackup/{name}"))
                yield Finding("BackupFailed", f"RaftBackup {name} has failed.", _why(result), commands, _BACKUPS)
        elif result["reason"] not in RUNNING and _lasts(seen, one, result):
            yield Finding("BackupStalled", f"RaftBackup {name} has not started.", _why(result), (look,), _BACKUPS)


def schedules(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports schedules that should be producing backups but are not."""
    for one in _of(seen, names.SCHEDULE_KIND):
        name, ready = one["metadata"]["name"], _condition(one, "Ready")
        if ready["status"] == "True" or ready["reason"] in INTENDED:
            continue
        if ready["status"] == "False" or _lasts(seen, one, ready):
            made = on(seen, f"get raftbackups -l {names.SCHEDULE_LABEL}={name}")
            commands = (made, on(seen, f"edit raftbackupschedule/{name}"))
            what = f"RaftBackupSchedule {name} is not producing backups."
            yield Finding("ScheduleNotReady", what, _why(ready), commands, _BACKUPS)


def users(seen: ObservedCluster) -> Iterator[Finding]:
    """Reports RaftUsers that have no valid token."""
    for one in _of(seen, names.USER_KIND):
        name, namespace, ready = one["metadata"]["name"], one["metadata"]["namespace"], _condition(one, "Ready")
        pending = ready["reason"] in ("TokenPending", _UNSEEN["reason"])
        if ready["status"] == "True" or (pending and not _lasts(seen, one, ready)):
            continue
        remedy = {
            "ClusterNotFound": f"kubectl -n {namespace} edit raftuser/{name}",
            "SecretTaken": f"kubectl -n {namespace} describe secret {name}",
            "AuthNotConfigured": on(seen, f"edit raft/{seen.name}"),
            "NotAccepted": on(seen, f"edit raft/{seen.name}"),
        }.get(ready["reason"], f"kubectl -n {namespace} describe raftuser/{name}")
        what = f"RaftUser {namespace}/{name} has no valid token."
        yield Finding("UserNotReady", what, _why(ready), (remedy,), "docs/reference/conditions.md#raftuser")


def without_cluster(found: Iterable[ReadOnlyManifest]) -> list[str]:
    """Returns "Kind name" for each object whose conditions report that its RaftCluster does not exist."""
    return [f"{one['kind']} {one['metadata']['name']}" for one in found if _is_orphan(one)]


def _of(seen: ObservedCluster, kind: str) -> list[ReadOnlyManifest]:
    """Returns the objects of the given kind that refer to this cluster.

    The result also includes orphans in the cluster's namespace, which are objects whose RaftCluster does not exist.
    """

    def belongs(one: ReadOnlyManifest) -> bool:
        named, namespace = one["spec"]["cluster"], one["metadata"]["namespace"]
        ours = (named.get("namespace") or namespace, named["name"]) == (seen.namespace, seen.name)
        return ours or (namespace == seen.namespace and _is_orphan(one))

    return [one for one in seen.dependents if one["kind"] == kind and belongs(one)]


def _is_orphan(one: ReadOnlyManifest) -> bool:
    return any(_condition(one, type_)["reason"] == "ClusterNotFound" for type_ in ("Ready", "Succeeded"))


def _condition(one: ReadOnlyManifest, type_: str) -> ReadOnlyManifest:
    return next((found for found in (one.get("status") or {}).get("conditions", ()) if found["type"] == type_), _UNSEEN)


def _why(condition: ReadOnlyManifest) -> str:
    return f"{condition['reason']}: {condition['message']}"


def _lasts(seen: ObservedCluster, one: ReadOnlyManifest, condition: ReadOnlyManifest) -> bool:
    since = condition.get("lastTransitionTime") or one["metadata"]["creationTimestamp"]
    return seen.now - datetime.fromisoformat(since) > GRACE


def _superseded(failed: ReadOnlyManifest, others: Iterable[ReadOnlyManifest]) -> bool:
    def schedule(one: ReadOnlyManifest) -> str | None:
        return (one["metadata"].get("labels") or {}).get(names.SCHEDULE_LABEL)

    def due(one: ReadOnlyManifest) -> datetime:
        """Returns the time that the backup was scheduled for, or else its creation time.

        The scheduled time is preferred, because the creation time is reset when a backup tool restores the objects.
        """
        meta = one["metadata"]
        stamp = (meta.get("annotations") or {}).get(names.SCHEDULED_ANNOTATION)
        try:
            return datetime.fromisoformat(stamp or "").astimezone()
        except ValueError:
            return datetime.fromisoformat(meta["creationTimestamp"])

    later = [one for one in others if schedule(one) == schedule(failed) and due(one) > due(failed)]
    return schedule(failed) is not None and any(_condition(one, "Succeeded")["status"] == "True" for one in later)
