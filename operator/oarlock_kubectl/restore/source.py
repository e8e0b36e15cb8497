"""The backup that `kubectl raft restore` was asked for: a RaftBackup, a location, or the latest one in a store."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from oarlock.cli.output import CommandError, print_note
from oarlock_kubectl import store_options
from oarlock_kubectl.create_backup import taking
from oarlock_kubectl.kubectl import BACKUPS, Kubectl, Manifest, missing_permission
from oarlock_kubectl.listing_pod import ListingPod
from oarlock_kubectl.restore.latest_backup import latest, origin
from oarlock_operator.backups.job_protocol import BackupManifest

NO_POD = ("forbidden", "not_installed", "kubectl_failed", "listing_failed")
"""Errors of the lister that say nothing about the store. The operator may still be able to restore from it."""


@dataclass(frozen=True, slots=True)
class VerifiedBackup:
    """A backup that is known to be complete, from its RaftBackup or from its manifest."""

    about: str
    cluster: str  # the name of the cluster that was backed up
    taking: Manifest  # the fields of a RaftBackup's spec that store another backup beside it
    check: Callable[[], None]  # raises CommandError if the backup is gone by now
    taken: BackupManifest | None = None  # the manifest, if it was read


def from_record(lister: ListingPod, name: str) -> tuple[dict[str, Any], VerifiedBackup]:
    """Returns the fields of `spec.bootstrap.restore`, and the backup. Raises CommandError."""
    kubectl = lister.kubectl
    backup = _record(kubectl, name)
    place, status = stored(backup), backup["status"]

    def check() -> None:
        now = _record(kubectl, name)
        if now["metadata"].get("uid") != backup["metadata"].get("uid"):
            raise CommandError("the RaftBackup has been replaced meanwhile; nothing was deleted", reason="no_backup")
        try_manifest(lister, stored(now))  # A lifecycle rule may have removed what the record describes.

    size = status.get("sizeBytes", 0) / 2**20
    about = f"{name}, taken at {status.get('startTime', 'an unknown time')}, {size:.1f} MiB"
    return place, VerifiedBackup(about, backup["spec"]["cluster"]["name"], taking(backup["spec"]), check)


def from_location(lister: ListingPod, location: str, place: Manifest) -> VerifiedBackup | None:
    """Returns None if no pod can be run to read the manifest. Raises CommandError if there is no complete backup."""
    taken = try_manifest(lister, place)
    return None if taken is None else _verified(lister, location, place, taken)


def from_store(
    lister: ListingPod, location: str, store: Manifest, wanted: str, cluster_id: str
) -> tuple[dict[str, Any], VerifiedBackup]:
    """Like `from_record`, for the latest backup of the cluster `wanted`."""
    listing = lister.list(store)
    choice = latest(listing.entries, wanted, listing.namespace, cluster_id)
    for warning in choice.warnings:
        print_note(f"warning: {warning}")
    location = store_options.below(location, choice.directory)
    place = {**store, **store_options.at(store, store_options.directory_of(location))}
    return place, _verified(lister, location, place, choice.taken)


def try_manifest(lister: ListingPod, place: Manifest) -> BackupManifest | None:
    try:
        return _manifest(lister, place)
    except CommandError as e:
        if e.reason not in NO_POD:
            raise
        print_note(f"warning: the backup's manifest was not read: {e}")
        return None


def stored(backup: Manifest) -> dict[str, Any]:
    """Where a RaftBackup is, as `spec.bootstrap.restore` has it. Raises CommandError for one that is none."""
    status, name = backup.get("status") or {}, backup["metadata"]["name"]
    if "deletionTimestamp" in backup["metadata"]:
        raise CommandError(f"the RaftBackup {name} is being deleted: choose another one", reason="no_backup")
    told = next((one for one in status.get("conditions", ()) if one["type"] == "Succeeded"), None)
    if told is None or told["status"] != "True":
        why = f"{told['reason']}: {told['message']}" if told is not None else "it has not begun"
        raise CommandError(f"the RaftBackup {name} is no whole backup. {why}", reason="no_backup")
    place = store_options.at(backup["spec"]["destination"], store_options.directory_of(status["location"]))
    account = backup["spec"].get("serviceAccountName")
    return {**place, **({"serviceAccountName": account} if account else {})}


def _record(kubectl: Kubectl, name: str) -> Manifest:
    found = kubectl.get(BACKUPS, name)
    if found.denied:
        raise missing_permission(found.denied)
    if not found.items:
        text = (
            f"there is no RaftBackup {name} in this namespace: see kubectl get raftbackups, or list a store with "
            "kubectl raft backups"
        )
        raise CommandError(text, reason="not_found")
    return found.items[0]


def _manifest(lister: ListingPod, place: Manifest) -> BackupManifest:
    entries = lister.list(place).entries
    entry = next((one for one in entries if not one.directory), None)
    if entry is None:
        hint = "add --latest, or name one backup's directory" if entries else "kubectl raft backups lists a store"
        raise CommandError(f"there is no backup at that location: {hint}", reason="no_backup")
    if entry.state != "Complete" or entry.taken is None:
        raise CommandError(f"the backup at that location cannot be restored: {entry.problem}", reason="no_backup")
    return entry.taken


def _verified(lister: ListingPod, location: str, place: Mapping[str, Any], taken: BackupManifest) -> VerifiedBackup:
    def check() -> None:
        if _manifest(lister, place).sha256 != taken.sha256:
            raise CommandError("the backup has been replaced meanwhile; nothing was deleted", reason="no_backup")

    parent = store_options.directory_of(location).split("/")[:-1]
    root = "/".join(parent[:-1] if parent[-1:] == [taken.cluster] else parent)  # the operator adds CLUSTER/TIME
    about = (
        f"{location}, taken of {origin(taken)} at {taken.taken_at}, revision {taken.revision}, "
        f"{taken.size_bytes / 2**20:.1f} MiB"
    )
    return VerifiedBackup(
        about, taken.cluster, taking({**place, "destination": store_options.at(place, root)}), check, taken
    )
