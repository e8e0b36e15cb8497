"""Resolves the source of `kubectl raft restore`: a RaftBackup, a location, or the latest backup in a store."""

from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

from pydantic import ValidationError

from oarlock.cli.output import CommandError, print_note
from oarlock_kubectl import store_options
from oarlock_kubectl.create_backup import extract_backup_options
from oarlock_kubectl.kubectl import BACKUPS, Kubectl, missing_permission
from oarlock_kubectl.listing_pod import ListingPod
from oarlock_kubectl.restore.latest_backup import choose_latest, format_origin
from oarlock_operator import names
from oarlock_operator.api.backup import NOT_TAKEN
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.job import InheritedSettings
from oarlock_operator.backups.job_protocol import ArchiveNote, BackupManifest
from oarlock_operator.backups.jobs.pod import dump_settings

NO_POD = ("forbidden", "not_installed", "kubectl_failed", "listing_failed")
"""The error reasons for a failure of the temporary Pod that lists the backups. Such a failure says nothing about the
backup store itself, so the operator may still be able to restore the backup."""


@dataclass(frozen=True, slots=True)
class VerifiedBackup:
    """A backup that is known to be complete. The evidence is its RaftBackup object, its manifest or a replay."""

    description: str
    cluster: str  # the name of the cluster that was backed up
    # the RaftBackup spec fields for storing a new backup in the same destination, or None for an archive
    backup_options: ReadOnlyManifest | None
    check: Callable[[], None]  # raises CommandError if the backup has since been deleted or replaced
    taken: BackupManifest | ArchiveNote | None = None  # the manifest, if it was read
    revision: int = 0
    unchecked: bool = False  # whether the checks of a restore could not run when the backup was taken
    known_revision: int = 0  # the highest revision in the listed backups of the same cluster


def resolve_record(lister: ListingPod, name: str) -> tuple[dict[str, Any], VerifiedBackup]:
    """Looks up the RaftBackup `name`. Raises CommandError.

    Returns two values: the backup's location as fields of `spec.bootstrap.restore`, and a description of the backup.
    """
    kubectl = lister.kubectl
    backup = _read_record(kubectl, name)
    destination, status = locate_stored_backup(backup), backup["status"]
    lister = replace(lister, job_settings=_read_job_settings(backup))

    def check() -> None:
        now = _read_record(kubectl, name)
        if now["metadata"].get("uid") != backup["metadata"].get("uid"):
            raise CommandError(
                "the RaftBackup was replaced while this command was running; nothing was deleted", reason="no_backup"
            )
        # A lifecycle rule of the bucket may have deleted the stored backup.
        try_manifest(lister, locate_stored_backup(now))

    size = status.get("sizeBytes", 0) / 2**20
    about = f"{name}, taken at {status.get('startTime', 'an unknown time')}, {size:.1f} MiB"
    unchecked = any(condition.get("reason") == "Unchecked" for condition in status["conditions"])
    return destination, VerifiedBackup(
        about,
        backup["spec"]["cluster"]["name"],
        extract_backup_options(backup["spec"]),
        check,
        revision=status.get("revision", 0),
        unchecked=unchecked,
    )


def resolve_location(lister: ListingPod, location: str, destination: ReadOnlyManifest) -> VerifiedBackup | None:
    """Reads the backup's manifest in a temporary Pod, and returns the backup. Returns None if the Pod cannot run.

    Raises CommandError if the location has no complete backup.
    """
    backup_manifest = try_manifest(lister, destination)
    return None if backup_manifest is None else _build_verified_backup(lister, location, destination, backup_manifest)


def resolve_latest(
    lister: ListingPod, location: str, store: ReadOnlyManifest, desired: str, cluster_id: str
) -> tuple[dict[str, Any], VerifiedBackup]:
    """Finds the latest backup of the cluster `desired` in the store.

    Returns the fields of `spec.bootstrap.restore` and a description of that backup.
    """
    listing = lister.list(store)
    choice = choose_latest(listing.entries, desired, listing.namespace, cluster_id)
    for warning in choice.warnings:
        print_note(f"warning: {warning}")
    location = store_options.join_location(location, choice.directory)
    destination = {**store, **store_options.replace_directory(store, store_options.directory_of(location))}
    known_revision = max(
        entry.taken.revision
        for entry in listing.entries
        if entry.taken and format_origin(entry.taken) == format_origin(choice.taken)
    )
    return destination, replace(
        _build_verified_backup(lister, location, destination, choice.taken), known_revision=known_revision
    )


def try_manifest(lister: ListingPod, destination: ReadOnlyManifest) -> BackupManifest | None:
    try:
        return _read_manifest(lister, destination)
    except CommandError as e:
        if e.reason not in NO_POD:
            raise
        print_note(f"warning: the backup's manifest could not be read: {e}")
        return None


def locate_stored_backup(backup: ReadOnlyManifest) -> dict[str, Any]:
    """Returns a RaftBackup's location as fields of `spec.bootstrap.restore`.

    Raises CommandError if the RaftBackup has no complete backup or is being deleted.
    """
    status, name = backup.get("status") or {}, backup["metadata"]["name"]
    if "deletionTimestamp" in backup["metadata"]:
        raise CommandError(f"the RaftBackup {name} is being deleted: choose a different backup", reason="no_backup")
    condition = next(
        (condition for condition in status.get("conditions", ()) if condition["type"] == "Succeeded"), None
    )
    if condition is None or (condition["status"] != "True" and condition["reason"] != NOT_TAKEN):
        why = f"{condition['reason']}: {condition['message']}" if condition is not None else "It has not started yet."
        raise CommandError(f"the RaftBackup {name} is not a complete backup. {why}", reason="no_backup")
    destination = store_options.replace_directory(
        backup["spec"]["destination"], store_options.directory_of(status["location"])
    )
    account = backup["spec"].get("serviceAccountName")
    return {**destination, **({"serviceAccountName": account} if account else {})}


def _read_job_settings(backup: ReadOnlyManifest) -> ReadOnlyManifest:
    inherited = None
    with suppress(ValidationError):
        annotations = backup["metadata"].get("annotations") or {}
        inherited = InheritedSettings.model_validate_json(annotations.get(names.JOB_ANNOTATION, "{}"))
    return {**dump_settings(inherited), **(backup["spec"].get("job") or {})}


def _read_record(kubectl: Kubectl, name: str) -> ReadOnlyManifest:
    objects = kubectl.get(BACKUPS, name)
    if objects.denied:
        raise missing_permission(objects.denied)
    if not objects.items:
        text = (
            f"there is no RaftBackup {name} in this namespace. To list the RaftBackups, run kubectl get raftbackups. "
            "To list the backups in a store, run kubectl raft backups"
        )
        raise CommandError(text, reason="not_found")
    return objects.items[0]


def _read_manifest(lister: ListingPod, destination: ReadOnlyManifest) -> BackupManifest:
    entries = lister.list(destination).entries
    entry = next((entry for entry in entries if not entry.directory), None)
    if entry is None:
        hint = (
            "add --latest, or specify the directory of a single backup"
            if entries
            else "list the stored backups with kubectl raft backups"
        )
        raise CommandError(f"there is no backup at that location: {hint}", reason="no_backup")
    if entry.state != "Complete" or entry.taken is None:
        raise CommandError(f"the backup at that location cannot be restored: {entry.problem}", reason="no_backup")
    return entry.taken


def _build_verified_backup(
    lister: ListingPod, location: str, destination: Mapping[str, Any], backup_manifest: BackupManifest
) -> VerifiedBackup:
    def check() -> None:
        if _read_manifest(lister, destination).sha256 != backup_manifest.sha256:
            raise CommandError(
                "the backup was replaced while this command was running; nothing was deleted", reason="no_backup"
            )

    parent = store_options.directory_of(location).split("/")[:-1]
    # The operator appends CLUSTER/TIME.
    root = "/".join(parent[:-1] if parent[-1:] == [backup_manifest.cluster] else parent)
    about = (
        f"{location}, a backup of {format_origin(backup_manifest)} taken at {backup_manifest.taken_at}, "
        f"revision {backup_manifest.revision}, "
        f"{backup_manifest.size_bytes / 2**20:.1f} MiB"
    )
    return VerifiedBackup(
        about,
        backup_manifest.cluster,
        extract_backup_options({**destination, "destination": store_options.replace_directory(destination, root)}),
        check,
        backup_manifest,
        backup_manifest.revision,
        bool(backup_manifest.unchecked),
    )
