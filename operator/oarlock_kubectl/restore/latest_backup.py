"""Chooses the latest backup of a cluster from the listing of a backup store. This module is pure.

The newest backup might belong to a cluster that the user did not mean. In that case, the module does not guess, but
raises an error that lists the choices.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from oarlock.cli.output import CommandError
from oarlock_operator.backups.job_protocol import BackupManifest
from oarlock_operator.backups.listing_format import CatalogEntry

MAX_NAMED = 10


@dataclass(frozen=True, slots=True)
class LatestBackup:
    directory: str
    taken: BackupManifest
    warnings: tuple[str, ...] = ()


def format_origin(backup_manifest: BackupManifest) -> str:
    """Returns `NAMESPACE/CLUSTER`, with `?` for a namespace that the manifest does not record."""
    return f"{backup_manifest.owned_by.namespace if backup_manifest.owned_by else '?'}/{backup_manifest.cluster}"


def belongs_to(entry: CatalogEntry, desired: str) -> bool:
    """Returns True if the entry belongs to `desired`, which is `CLUSTER` or `NAMESPACE/CLUSTER`.

    If the entry has no manifest, the name of its parent directory is taken as the cluster's name.
    """
    if entry.taken is None:
        return f"/{entry.directory}".split("/")[-2] == desired.rpartition("/")[2]
    return desired in (entry.taken.cluster, format_origin(entry.taken))


def choose_latest(entries: Sequence[CatalogEntry], desired: str, namespace: str, cluster_id: str = "") -> LatestBackup:
    """Returns the latest complete backup of `desired`, for a restore into `namespace`. Raises CommandError."""
    complete = [
        LatestBackup(entry.directory, entry.taken) for entry in entries if entry.state == "Complete" and entry.taken
    ]
    complete.sort(key=lambda backup: (backup.taken.taken_at, backup.taken.index))
    matching = [backup for backup in complete if desired in (backup.taken.cluster, format_origin(backup.taken))]
    if not matching:
        raise CommandError(_explain_no_backup(entries, complete, desired), reason="no_backup")
    origins = {format_origin(backup.taken) for backup in matching}
    if "/" not in desired and origins != {f"{namespace}/{desired}"}:
        text = (
            f"the store has backups of {desired} from outside the namespace {namespace}. Choose one: "
            f"{_format_origins(matching)}"
        )
        raise CommandError(text, reason="ambiguous")
    named = [backup for backup in matching if cluster_id in ("", backup.taken.cluster_id)]
    if not named:
        raise CommandError(
            f"no backup of {desired} has that cluster ID. Choose one: {_format_ids(matching)}", reason="no_backup"
        )
    if ambiguity := _describe_ambiguity(named):
        raise CommandError(f"{ambiguity}. Choose one: {_format_ids(named)}", reason="ambiguous")
    newest = named[-1]
    return LatestBackup(newest.directory, newest.taken, tuple(_collect_warnings(newest, named, entries)))


def _describe_ambiguity(backups: Sequence[LatestBackup]) -> str:
    """Returns a message if the newest backup may come from an unrelated cluster of the same name, and "" otherwise.

    A different cluster ID alone does not mean that a cluster is unrelated, because a restore or a quorum recovery also
    changes the ID. Both of these continue at a higher revision, however, so a revision that has not increased is
    suspicious.
    """
    newest = backups[-1].taken
    first = next(backup.taken for backup in backups if backup.taken.cluster_id == newest.cluster_id)
    others = [backup.taken for backup in backups if backup.taken.cluster_id != newest.cluster_id]
    if any(backup_manifest.revision >= newest.revision for backup_manifest in others):
        return (
            f"the newest backup of {format_origin(newest)} has the same or a lower revision than a "
            "backup of an earlier "
            "cluster with that name. The cluster may have been re-created empty"
        )
    if any(backup_manifest.taken_at > first.taken_at for backup_manifest in others):
        return f"two clusters named {format_origin(newest)} wrote backups to this store during the same period"
    return ""


def _collect_warnings(
    newest: LatestBackup, backups: Sequence[LatestBackup], entries: Sequence[CatalogEntry]
) -> list[str]:
    backup_manifest, warnings = newest.taken, []
    if not backup_manifest.revision:
        warnings.append("this backup has revision 0, so the cluster may have been empty")
    if earlier := [backup for backup in backups if backup.taken.cluster_id != backup_manifest.cluster_id]:
        warnings.append(
            "the cluster was re-created, restored or recovered. To restore its earlier data, use: "
            f"{_format_ids(earlier)}"
        )
    elif (highest := max(backups, key=lambda backup: backup.taken.revision)).taken.revision > backup_manifest.revision:
        warnings.append(f"the older backup {highest.directory} has a higher revision, {highest.taken.revision}")
    skipped = [entry for entry in entries if _may_be_newer(entry, newest)]
    warnings += [
        f"{entry.directory} may be newer, but {entry.problem or 'its manifest records no owner'}"
        for entry in skipped[-MAX_NAMED:]
    ]
    return warnings


def _may_be_newer(entry: CatalogEntry, newest: LatestBackup) -> bool:
    origin = format_origin(newest.taken)
    if entry.taken is not None:
        return format_origin(entry.taken) in (origin, f"?/{newest.taken.cluster}") and (
            entry.taken.taken_at > newest.taken.taken_at and (entry.state != "Complete" or not entry.taken.owned_by)
        )
    # The name of a backup's directory starts with its time.
    return belongs_to(entry, origin) and entry.directory.rpartition("/")[2] > newest.directory.rpartition("/")[2]


def _explain_no_backup(entries: Sequence[CatalogEntry], complete: Sequence[LatestBackup], desired: str) -> str:
    text = f"the store has no complete backup of {desired}"
    if broken := [entry for entry in entries if entry.state != "Complete" and belongs_to(entry, desired)]:
        text += f" ({broken[-1].directory}: {broken[-1].problem})"
    return f"{text}. It has backups of other clusters: {_format_origins(complete)}" if complete else text


def _format_origins(backups: Sequence[LatestBackup]) -> str:
    newest = {format_origin(backup.taken): backup.taken for backup in backups}
    return _format_choices(
        [f"--of {name} (last backup at {backup_manifest.taken_at})" for name, backup_manifest in newest.items()]
    )


def _format_ids(backups: Sequence[LatestBackup]) -> str:
    newest = {backup.taken.cluster_id: backup.taken for backup in backups}.values()
    return _format_choices(
        [
            f"--cluster-id {backup_manifest.cluster_id} (last backup at {backup_manifest.taken_at}, revision "
            f"{backup_manifest.revision})"
            for backup_manifest in newest
        ]
    )


def _format_choices(choices: Sequence[str]) -> str:
    more = f"; and {len(choices) - MAX_NAMED} more (see kubectl raft backups)" if len(choices) > MAX_NAMED else ""
    return "; ".join(choices[-MAX_NAMED:]) + more
