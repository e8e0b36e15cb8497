"""Resolves the source of `kubectl raft restore`: a RaftBackup, a location, or the latest backup in a store."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from typing import Any

from oarlock.cli.output import CommandError, print_note
from oarlock_kubectl import store_options
from oarlock_kubectl.create_backup import taking
from oarlock_kubectl.kubectl import BACKUPS, Kubectl, missing_permission
from oarlock_kubectl.listing_pod import ListingPod
from oarlock_kubectl.restore.latest_backup import latest, origin
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.backups.job_protocol import BackupManifest

NO_POD = ("forbidden", "not_installed", "kubectl_failed", "listing_failed")
"""The error reasons for a failure of the temporary Pod that lists the backups. Such a failure says nothing about the
backup store itself, so the operator may still be able to restore the backup."""


@dataclass(frozen=True, slots=True)
class VerifiedBackup:
    """A backup that is known to be complete. The evidence is its RaftBackup object or its manifest."""

    about: str
    cluster: str  # the name of the cluster that was backed up
    taking: ReadOnlyManifest  # the RaftBackup spec fields for storing a new backup in the same destination
    check: Callable[[], None]  # raises CommandError if the backup has since been deleted or replaced
    taken: BackupManifest | None = None  # the manifest, if it was read
    revision: int = 0
    unchecked: bool = False  # whether the checks of a restore could not run when the backup was taken
    known_revision: int = 0  # the highest revision in the listed backups of the same cluster


def from_record(lister: ListingPod, name: str) -> tuple[dict[str, Any], VerifiedBackup]:
    """Looks up the RaftBackup `name`. Raises CommandError.

    Returns two values: the backup's location as fields of `spec.bootstrap.restore`, and a description of the backup.
    """
    kubectl = lister.kubectl
    backup = _record(kubectl, name)
    place, status = stored(backup), backup["status"]

    def check() -> None:
        now = _record(kubectl, name)
        if now["metadata"].get("uid") != backup["metadata"].get("uid"):
            raise CommandError(
                "the RaftBackup was replaced while this command was running; nothing was deleted", reason="no_backup"
            )
        try_manifest(lister, stored(now))  # A lifecycle rule of the bucket may have deleted the stored backup.

    size = status.get("sizeBytes", 0) / 2**20
    about = f"{name}, taken at {status.get('startTime', 'an unknown time')}, {size:.1f} MiB"
    unchecked = any(one.get("reason") == "Unchecked" for one in status["conditions"])
    return place, VerifiedBackup(
        about,
        backup["spec"]["cluster"]["name"],
        taking(backup["spec"]),
        check,
        revision=status.get("revision", 0),
        unchecked=unchecked,
    )


def from_location(lister: ListingPod, location: str, place: ReadOnlyManifest) -> VerifiedBackup | None:
    """Reads the backup's manifest in a temporary Pod, and returns the backup. Returns None if the Pod cannot run.

    Raises CommandError if the location has no complete backup.
    """
    taken = try_manifest(lister, place)
    return None if taken is None else _verified(lister, location, place, taken)


def from_store(
    lister: ListingPod, location: str, store: ReadOnlyManifest, wanted: str, cluster_id: str
) -> tuple[dict[str, Any], VerifiedBackup]:
    """Finds the latest backup of the cluster `wanted` in the store.

    Returns the fields of `spec.bootstrap.restore` and a description of that backup.
    """
    listing = lister.list(store)
    choice = latest(listing.entries, wanted, listing.namespace, cluster_id)
    for warning in choice.warnings:
        print_note(f"warning: {warning}")
    location = store_options.below(location, choice.directory)
    place = {**store, **store_options.at(store, store_options.directory_of(location))}
    known = max(
        one.taken.revision for one in listing.entries if one.taken and origin(one.taken) == origin(choice.taken)
    )
    return place, replace(_verified(lister, location, place, choice.taken), known_revision=known)


def try_manifest(lister: ListingPod, place: ReadOnlyManifest) -> BackupManifest | None:
    try:
        return _manifest(lister, place)
    except CommandError as e:
        if e.reason not in NO_POD:
            raise
        print_note(f"warning: the backup's manifest could not be read: {e}")
        return None


def stored(backup: ReadOnlyManifest) -> dict[str, Any]:
    """Returns a RaftBackup's location as fields of `spec.bootstrap.restore`.

    Raises CommandError if the RaftBackup has not succeeded or is being deleted.
    """
    status, name = backup.get("status") or {}, backup["metadata"]["name"]
    if "deletionTimestamp" in backup["metadata"]:
        raise CommandError(f"the RaftBackup {name} is being deleted: choose a different backup", reason="no_backup")
    told = next((one for one in status.get("conditions", ()) if one["type"] == "Succeeded"), None)
    if told is None or told["status"] != "True":
        why = f"{told['reason']}: {told['message']}" if told is not None else "It has not started yet."
        raise CommandError(f"the RaftBackup {name} is not a complete backup. {why}", reason="no_backup")
    place = store_options.at(backup["spec"]["destination"], store_options.directory_of(status["location"]))
    account = backup["spec"].get("serviceAccountName")
    return {**place, **({"serviceAccountName": account} if account else {})}


def _record(kubectl: Kubectl, name: str) -> ReadOnlyManifest:
    found = kubectl.get(BACKUPS, name)
    if found.denied:
        raise missing_permission(found.denied)
    if not found.items:
        text = (
            f"there is no RaftBackup {name} in this namespace. To list the RaftBackups, run kubectl get raftbackups. "
            "To list the backups in a store, run kubectl raft backups"
        )
        raise CommandError(text, reason="not_found")
    return found.items[0]


def _manifest(lister: ListingPod, place: ReadOnlyManifest) -> BackupManifest:
    entries = lister.list(place).entries
    entry = next((one for one in entries if not one.directory), None)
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


def _verified(lister: ListingPod, location: str, place: Mapping[str, Any], taken: BackupManifest) -> VerifiedBackup:
    def check() -> None:
        if _manifest(lister, place).sha256 != taken.sha256:
            raise CommandError(
                "the backup was replaced while this command was running; nothing was deleted", reason="no_backup"
            )

    parent = store_options.directory_of(location).split("/")[:-1]
    root = "/".join(parent[:-1] if parent[-1:] == [taken.cluster] else parent)  # The operator appends CLUSTER/TIME.
    about = (
        f"{location}, a backup of {origin(taken)} taken at {taken.taken_at}, revision {taken.revision}, "
        f"{taken.size_bytes / 2**20:.1f} MiB"
    )
    return VerifiedBackup(
        about,
        taken.cluster,
        taking({**place, "destination": store_options.at(place, root)}),
        check,
        taken,
        taken.revision,
        bool(taken.unchecked),
    )
