"""Chooses the revision options of a restore (safety rule 35, revision jump). This module is pure."""

from __future__ import annotations

from collections.abc import Sequence

from oarlock.revision_jump import MARGIN, RevisionJump
from oarlock_kubectl.restore.source import VerifiedBackup
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.status import Status


def read_requested_jump(cluster: ReadOnlyManifest) -> RevisionJump:
    """Returns the options in the RaftCluster's `spec.bootstrap.restore`."""
    restore = (cluster["spec"].get("bootstrap") or {}).get("restore") or {}
    return RevisionJump(restore.get("bumpRevision", 0), restore.get("minRevision", 0))


def build_revision_fields(
    jump: RevisionJump, name: str, old: Sequence[ReadOnlyManifest], backup: VerifiedBackup | None
) -> dict[str, int]:
    """Returns the fields of `spec.bootstrap.restore` that make the cluster `name` exceed all its known revisions.

    `old` holds the RaftCluster that is replaced, if there is one. The operator adds the revisions of the RaftBackups.
    A known revision is omitted if the default jump exceeds it by far, because an older CRD would reject the field.
    """
    known_revision = backup.known_revision if backup is not None and backup.cluster == name else 0
    for cluster in old:
        status = Status.model_validate(cluster.get("status") or {})
        restored = status.restore.revision if status.restore is not None else 0
        known_revision = max(known_revision, status.known_revision or 0, restored, read_requested_jump(cluster).minimum)
    if not jump.bump and known_revision < (backup.revision if backup is not None else 0) + MARGIN // 2:
        known_revision = 0
    desired = {"bumpRevision": jump.bump, "minRevision": max(jump.minimum, known_revision)}
    return {field: value for field, value in desired.items() if value}
