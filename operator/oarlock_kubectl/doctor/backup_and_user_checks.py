"""Checks the conditions of a cluster's backups, schedules and users. Each check is pure and yields its findings."""

from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta

from oarlock.cluster import problems
from oarlock_kubectl.doctor.finding import Finding, finding_for, format_kubectl, format_kubectl_raft
from oarlock_kubectl.observed_state import ObservedCluster
from oarlock_operator import names
from oarlock_operator.api.archive import ARCHIVING, INACTIVE_REASONS
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.status import AUTH_LEFT_ENABLED, AUTH_LEFT_ENABLED_MESSAGE, INTENDED_REASONS

GRACE = timedelta(minutes=1)  # A new or changed object is normally pending for a few seconds.
RUNNING = ("Starting", "Running", "LookingUp")
_BACKUPS = "docs/reference/conditions.md#raftbackup"
_UNSEEN = {"status": "Unknown", "reason": "NoStatus", "message": "The operator has not reported a status yet."}


def check_backups(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports failed and stalled backups.

    If a scheduled backup has failed, it is reported only until a later backup of the same schedule succeeds.
    """
    backups = _find_dependents(observed, names.BACKUP_KIND)
    for backup in backups:
        name, result = backup["metadata"]["name"], _find_condition(backup, "Succeeded")
        inspect_command = format_kubectl(observed, f"describe raftbackup/{name}")
        removed = _find_condition(backup, "Removed")
        stalled = _find_condition(backup, "Stalled")
        has_failed = result["status"] == "False" and stalled["reason"] == result["reason"]
        if (stalled["status"] == "True" and not has_failed) or removed["status"] == "False":
            why = _describe_condition(stalled if stalled["status"] == "True" else removed)
            limits = format_kubectl(observed, "describe resourcequota,limitrange")
            commands = (
                (inspect_command, limits, format_kubectl(observed, f"edit raftbackup/{name}"))
                if "Refused" in why
                else (inspect_command,)
            )
            yield Finding("BackupStalled", f"RaftBackup {name} cannot continue.", why, commands, _BACKUPS)
        elif backup["metadata"].get("deletionTimestamp") or result["status"] == "True":
            continue
        elif result["status"] == "False":
            if not _is_superseded(backup, backups):
                commands = (
                    inspect_command,
                    format_kubectl_raft(observed, "backup"),
                    format_kubectl(observed, f"delete raftbackup/{name}"),
                )
                yield Finding(
                    "BackupFailed", f"RaftBackup {name} has failed.", _describe_condition(result), commands, _BACKUPS
                )
        elif result["reason"] not in RUNNING and _has_persisted(observed, backup, result):
            yield Finding(
                "BackupStalled",
                f"RaftBackup {name} has not started.",
                _describe_condition(result),
                (inspect_command,),
                _BACKUPS,
            )


def check_archive(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports an archiver that does not work."""
    archiving = _find_condition(observed.cluster, ARCHIVING)
    if (
        "archive" not in observed.cluster["spec"]
        or archiving["status"] == "True"
        or archiving["reason"] in INACTIVE_REASONS
    ):
        return
    if archiving["reason"] not in ("Starting", "NoStatus") or _has_persisted(observed, observed.cluster, archiving):
        pods = f"-l {names.ARCHIVER_OF_LABEL}={observed.name}"
        commands = (format_kubectl(observed, f"logs {pods}"), format_kubectl(observed, f"describe pods {pods}"))
        what = f"The archiver of {observed.name} has a problem."
        yield finding_for(problems.ARCHIVER_FAILING, what, _describe_condition(archiving), *commands)


def check_schedules(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports schedules that should be producing backups but are not."""
    for schedule in _find_dependents(observed, names.SCHEDULE_KIND):
        name, ready = schedule["metadata"]["name"], _find_condition(schedule, "Ready")
        if (degraded := _find_condition(schedule, "Degraded"))["status"] == "True":
            ready = {**degraded, "status": "False"}
        if ready["status"] == "True" or ready["reason"] in INTENDED_REASONS:
            continue
        if ready["status"] == "False" or _has_persisted(observed, schedule, ready):
            list_command = format_kubectl(observed, f"get raftbackups -l {names.SCHEDULE_LABEL}={name}")
            commands = (list_command, format_kubectl(observed, f"edit raftbackupschedule/{name}"))
            what = f"RaftBackupSchedule {name} is not producing backups."
            yield finding_for(problems.BACKUP_TOO_OLD, what, _describe_condition(ready), *commands)


def check_auth(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports authentication that was left enabled, even if the condition Degraded names a more urgent problem."""
    if observed.status.auth_left_enabled:
        yield Finding(
            AUTH_LEFT_ENABLED,
            f"{observed.name} requires tokens although it has no spec.auth.",
            AUTH_LEFT_ENABLED_MESSAGE,
            (format_kubectl(observed, f"edit raft/{observed.name}"),),
            "docs/run/security.md#opt-out",
        )


def check_users(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports RaftUsers that have no valid token, or lack the certificate that they request."""
    for user in _find_dependents(observed, names.USER_KIND):
        name, namespace, ready = user["metadata"]["name"], user["metadata"]["namespace"], _find_condition(user, "Ready")
        pending = ready["reason"] in ("TokenPending", "CertificatePending", _UNSEEN["reason"])
        if _find_condition(user, "Reconciling")["reason"] in INTENDED_REASONS:
            continue
        if ready["status"] == "True" or (pending and not _has_persisted(observed, user, ready)):
            continue
        remedy = {
            "ClusterNotFound": f"kubectl -n {namespace} edit raftuser/{name}",
            "SecretTaken": f"kubectl -n {namespace} describe secret {name}",
            "AuthNotConfigured": format_kubectl(observed, f"edit raft/{observed.name}"),
            "CertificateUnavailable": format_kubectl(observed, f"edit raft/{observed.name}"),
            "NotAccepted": format_kubectl(observed, f"edit raft/{observed.name}"),
        }.get(ready["reason"], f"kubectl -n {namespace} describe raftuser/{name}")
        credential = "client certificate" if ready["reason"].startswith("Certificate") else "token"
        what = f"RaftUser {namespace}/{name} has no valid {credential}."
        yield Finding(
            "UserNotReady", what, _describe_condition(ready), (remedy,), "docs/reference/conditions.md#raftuser"
        )


def list_orphans(objects: Iterable[ReadOnlyManifest]) -> list[str]:
    """Returns "Kind name" for each object whose conditions report that its RaftCluster does not exist."""
    return [f"{item['kind']} {item['metadata']['name']}" for item in objects if _is_orphan(item)]


def _find_dependents(observed: ObservedCluster, kind: str) -> list[ReadOnlyManifest]:
    """Returns the objects of the given kind that refer to this cluster.

    The result also includes orphans in the cluster's namespace, which are objects whose RaftCluster does not exist.
    """

    def belongs(dependent: ReadOnlyManifest) -> bool:
        named, namespace = dependent["spec"]["cluster"], dependent["metadata"]["namespace"]
        refers_to_cluster = (named.get("namespace") or namespace, named["name"]) == (observed.namespace, observed.name)
        return refers_to_cluster or (namespace == observed.namespace and _is_orphan(dependent))

    return [item for item in observed.dependents if item["kind"] == kind and belongs(item)]


def _is_orphan(dependent: ReadOnlyManifest) -> bool:
    return any(_find_condition(dependent, type_)["reason"] == "ClusterNotFound" for type_ in ("Ready", "Succeeded"))


def _find_condition(dependent: ReadOnlyManifest, type_: str) -> ReadOnlyManifest:
    return next(
        (
            condition
            for condition in (dependent.get("status") or {}).get("conditions", ())
            if condition["type"] == type_
        ),
        _UNSEEN,
    )


def _describe_condition(condition: ReadOnlyManifest) -> str:
    return f"{condition['reason']}: {condition['message']}"


def _has_persisted(observed: ObservedCluster, dependent: ReadOnlyManifest, condition: ReadOnlyManifest) -> bool:
    since = condition.get("lastTransitionTime") or dependent["metadata"]["creationTimestamp"]
    return observed.now - datetime.fromisoformat(since) > GRACE


def _is_superseded(failed: ReadOnlyManifest, others: Iterable[ReadOnlyManifest]) -> bool:
    def schedule(backup: ReadOnlyManifest) -> str | None:
        return (backup["metadata"].get("labels") or {}).get(names.SCHEDULE_LABEL)

    def due(backup: ReadOnlyManifest) -> datetime:
        """Returns the time that the backup was scheduled for, or else its creation time.

        The scheduled time is preferred, because the creation time is reset when a backup tool restores the objects.
        """
        meta = backup["metadata"]
        stamp = (meta.get("annotations") or {}).get(names.SCHEDULED_ANNOTATION)
        try:
            return datetime.fromisoformat(stamp or "").astimezone()
        except ValueError:
            return datetime.fromisoformat(meta["creationTimestamp"])

    later = [backup for backup in others if schedule(backup) == schedule(failed) and due(backup) > due(failed)]
    return schedule(failed) is not None and any(
        _find_condition(backup, "Succeeded")["status"] == "True" for backup in later
    )
