"""Builds the RaftCluster that `kubectl raft restore` creates, with notes for the user. This module is pure.

The revision options of the restore follow safety rule 35 (revision jump).
"""

from collections.abc import Mapping, Sequence
from typing import Any

from oarlock.base.stdio import printable
from oarlock.cluster.revision_jump import RevisionJump
from oarlock_kubectl.restore import security
from oarlock_kubectl.restore.source import VerifiedBackup
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.common_metadata import read_common, with_common
from oarlock_operator.api.security import Security, effective_spec
from oarlock_operator.api.spec import RECORDED_FIELDS
from oarlock_operator.api.status import Status
from oarlock_operator.backups.job_protocol import ArchiveNote, BackupManifest
from oarlock_operator.backups.recorded_spec import rebuild_spec
from oarlock_operator.planner.saved_field_managers import save_managers

NOT_FOR_A_COPY = {"tls": ("secretName", "alternativeNames"), "auth": ("userNamespaces",)}
"""The spec fields that are omitted when a backup is restored as a copy. They are specific to the original cluster:
they name its certificate, its host names and the namespaces of its RaftUsers."""


def build_cluster_manifest(
    name: str,
    desired: Mapping[str, Any],
    original: ReadOnlyManifest | None,
    backup_manifest: BackupManifest | ArchiveNote | None,
    records: Sequence[Security] = (),
) -> tuple[dict[str, Any], list[str]]:
    """Returns the manifest for the new RaftCluster, together with a list of notes for the user.

    The spec is copied from `original`, which is either the RaftCluster to be replaced or the RaftCluster that was
    backed up. If `original` is None, the spec comes from the backup's manifest. `records` are the protections on
    the volumes that a deleted RaftCluster with this name has left.
    """
    meta: dict[str, Any] = {"name": name}
    authenticates = backup_manifest.access_rights if backup_manifest is not None else None
    if original is not None and original["metadata"]["name"] == name:
        before = original["metadata"]
        annotations = {key: value for key, value in (before.get("annotations") or {}).items() if names.GROUP not in key}
        meta |= {"labels": before.get("labels") or {}, "annotations": annotations}
        meta["annotations"] = save_managers(before, meta)
        spec = {key: value for key, value in effective_spec(original).items() if key != "hibernated"}
        reported = security.read_authentication(original)
        spec, notes = security.keep_settings(spec, authenticates if reported is None else reported)
    elif original is not None:
        spec, notes = _copy_spec(effective_spec(original), records)
    elif backup_manifest is not None and backup_manifest.spec is not None:
        spec, omitted = rebuild_spec(backup_manifest.spec)
        if backup_manifest.cluster == name:
            spec, notes = security.keep_settings(security.add_protections(spec, records), authenticates)
        else:
            spec, notes = _copy_spec(spec, records)
        notes = [*_describe_recorded_spec(spec, omitted), *notes]
    else:
        spec = security.add_protections({}, records)
        notes = [
            "the spec of the original cluster is unknown, so the new cluster has the default image and volume size, "
            "and requires TLS and tokens. To use a different spec, edit the output of --dry-run and pass it to "
            "kubectl create"
        ]
    if sidecars := spec.get("pod", {}).get("extraContainers"):
        listed = ", ".join(f"{sidecar['name']} ({sidecar['image']})" for sidecar in sidecars)
        notes.append(printable(f"the members' Pods also run these containers: {listed}"))
    spec["bootstrap"] = {"restore": dict(desired)}
    meta = with_common(meta, read_common(spec))
    return {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": spec}, notes


def _copy_spec(original: Mapping[str, Any], records: Sequence[Security]) -> tuple[dict[str, Any], list[str]]:
    spec = {key: value for key, value in original.items() if key in RECORDED_FIELDS}
    for section, fields in NOT_FOR_A_COPY.items():
        if section in spec:
            spec[section] = {key: value for key, value in spec[section].items() if key not in fields}
    labels = dict(spec.get("pod", {}).get("labels", {}))
    if labels.pop(names.OWN_MONITOR_LABEL, None):  # The original's PodMonitor does not select the copy.
        spec["pod"] = {**spec["pod"], "labels": labels}
    notes = []
    if spec.pop("archive", None):
        notes.append("the copy is not archived: to archive it, set spec.archive with a different location")
    spec = security.add_protections(spec, records)
    return spec, [*notes, *security.describe_copy(spec)]


def _describe_recorded_spec(spec: Mapping[str, Any], omitted: Sequence[str]) -> list[str]:
    storage = spec.get("storage", {})
    size = " with the storage class ".join(filter(None, (storage.get("size"), storage.get("storageClassName"))))
    image = f"the image {spec['image']}" if "image" in spec else "the default image"
    notes = [f"the spec comes from the backup: {spec.get('replicas')} members, {image}, volumes of {size}"]
    if secret := spec.get("tls", {}).get("secretName"):
        notes.append(f"the members need the TLS Secret {secret}, which is not in the backup")
    if "archive" in spec:
        notes.append(
            "the cluster continues its archive only in the original namespace and Kubernetes cluster: check the "
            "condition Archiving afterward"
        )
    if omitted:
        notes.append(
            "the backup does not record the values of these environment variables, so set them again: "
            f"{', '.join(omitted)}"
        )
    return notes


def read_requested_jump(cluster: ReadOnlyManifest) -> RevisionJump:
    """Returns the options in the RaftCluster's `spec.bootstrap.restore`."""
    restore = (cluster["spec"].get("bootstrap") or {}).get("restore") or {}
    return RevisionJump(restore.get("bumpRevision", 0), restore.get("minRevision", 0))


def build_revision_fields(
    jump: RevisionJump, name: str, old: Sequence[ReadOnlyManifest], backup: VerifiedBackup | None
) -> dict[str, int]:
    """Returns the fields of `spec.bootstrap.restore` that make the cluster `name` exceed all its known revisions.

    `old` holds the RaftCluster that is replaced, if there is one. The operator adds the revisions of the RaftBackups.
    """
    known_revision = backup.known_revision if backup is not None and backup.cluster == name else 0
    for cluster in old:
        status = Status.model_validate(cluster.get("status") or {})
        restored = status.restore.revision if status.restore is not None else 0
        known_revision = max(known_revision, status.known_revision or 0, restored, read_requested_jump(cluster).minimum)
    desired = {"bumpRevision": jump.bump, "minRevision": max(jump.minimum, known_revision)}
    return {field: value for field, value in desired.items() if value}
