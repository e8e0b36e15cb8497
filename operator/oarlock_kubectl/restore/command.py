"""Defines the command `kubectl raft restore`, which creates a RaftCluster that bootstraps from a stored backup.

The operator performs the restore, and the command only waits for it. The command can therefore be interrupted and run
again.
"""

import json
import time
from collections.abc import Mapping
from typing import Annotated, Any

import typer

from oarlock.base.stdio import printable
from oarlock.cli.backup.revision_options import BumpRevisionOption, MinRevisionOption, revision_notes
from oarlock.cli.inputs import argument_text
from oarlock.cli.options import OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_change, print_note, print_result
from oarlock.cli.safe_text import plural
from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock_kubectl import store_options
from oarlock_kubectl.kubectl import CLUSTERS, Kubectl
from oarlock_kubectl.listing_pod import ListingPod
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NamespaceOption, connect, object_name
from oarlock_kubectl.recover import RecoveryTracker
from oarlock_kubectl.restore import archive_source
from oarlock_kubectl.restore.replacement import create_cluster, read_objects
from oarlock_kubectl.restore.security import read_authentication
from oarlock_kubectl.restore.source import (
    resolve_latest,
    resolve_location,
    resolve_record,
    try_manifest,
)
from oarlock_kubectl.restore.spec import build_cluster_manifest, build_revision_fields, read_requested_jump
from oarlock_kubectl.store_options import parse_location
from oarlock_operator import names
from oarlock_operator.api.archive import ARCHIVING, HARMLESS_REASONS
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.security import Security, parse_records
from oarlock_operator.api.status import RestoreStatus, Status, serves_reads
from oarlock_operator.planner.saved_field_managers import CREATOR, RESTORER, build_managers_patch

CLEANUP_ATTEMPTS = 5


def restore(
    name: Annotated[
        str,
        typer.Argument(help="Name of the RaftCluster to create.", show_default=False, callback=object_name),
    ],
    source: Annotated[
        str,
        typer.Option(
            "--from",
            metavar="BACKUP",
            help="Backup to restore: the name of a RaftBackup, pvc://CLAIM/DIRECTORY, s3://BUCKET/DIRECTORY or "
            "azure://ACCOUNT/CONTAINER/DIRECTORY.",
            callback=store_options.name_or_location,
        ),
    ] = "",
    latest: Annotated[
        bool,
        typer.Option(
            "--latest", help="Restore the latest complete backup under --from, or else the archive's latest point."
        ),
    ] = False,
    of: Annotated[
        str,
        typer.Option(
            help=(
                "With --latest, consider only backups of this cluster, given as CLUSTER or NAMESPACE/CLUSTER. The "
                "default is NAME, the cluster to create."
            )
        ),
    ] = "",
    cluster_id: Annotated[str, typer.Option(help="With --latest, consider only backups with this cluster ID.")] = "",
    prefix: Annotated[str, typer.Option(help="Restore only the keys that start with this prefix.")] = "",
    keep_tokens: Annotated[
        bool, typer.Option("--keep-tokens", help="Let the new cluster accept the client tokens in the backup.")
    ] = False,
    bump_revision: BumpRevisionOption = None,
    min_revision: MinRevisionOption = None,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Print the RaftCluster manifest instead of creating the cluster.")
    ] = False,
    yes: Annotated[
        bool,
        typer.Option(
            "--yes",
            help="Delete an existing cluster or volumes without confirmation, unless a quarantine would be lost.",
        ),
    ] = False,
    timeout: Annotated[float, typer.Option(help="Maximum time to wait for the restore.", min=1.0)] = 1800.0,
    archive: archive_source.ArchiveOption = "",
    moment: archive_source.TimeOption = None,
    revision: archive_source.RevisionOption = None,
    timeline: archive_source.TimelineOption = "",
    identity_secret: archive_source.IdentityOption = "",
    endpoint: store_options.EndpointOption = "",
    region: store_options.RegionOption = "",
    credentials: store_options.CredentialsOption = "",
    hosted: store_options.HostedOption = False,
    account: store_options.AccountOption = "",
    image: store_options.ImageOption = "",
    overrides: store_options.OverridesOption = "",
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Create a RaftCluster from a backup or from a point of an archive, and wait until it is available.

    Use a new name to create a copy. If a cluster or volumes with the given name already exist, the command lists them
    and asks before deleting them. If the old RaftCluster still exists, its spec is used for the new cluster. Otherwise,
    the new cluster gets the spec that is recorded in the backup. An archive is first replayed in a temporary Pod, so
    nothing is deleted unless the point can be restored.

    A restore under the original's name keeps its TLS and authentication, so an open cluster stays open. A copy requires
    both, unless the original's spec opts out.

    Examples:

      kubectl raft restore three --time '10m ago'

      kubectl raft restore copy --archive three --revision 4211

      kubectl raft restore three --archive s3://backups/archive/three --latest --credentials s3

      kubectl raft restore three --from nightly-29438910

      kubectl raft restore three --from s3://backups/raft --latest --credentials s3

      kubectl raft restore copy --from s3://backups/three/20261221T013000Z-1a2b3c4d --credentials s3 --prefix app/
    """
    source, prefix = argument_text(source, "--from"), argument_text(prefix, "--prefix")
    archive, timeline = argument_text(archive, "--archive"), argument_text(timeline, "--timeline")
    if source and (archive or timeline or identity_secret or (moment, revision) != (None, None)):
        raise CommandError("--from names a backup, which has only one point: name an archive with --archive", USAGE)
    target = None if source else archive_source.build_target(moment, revision, timeline, identity_secret, latest=latest)
    if (latest and source and "://" not in source) or ((of or cluster_id) and not (latest and source)):
        raise CommandError(
            "--latest requires a location in --from. The options --of and --cluster-id require both", USAGE
        )
    kubectl, end = connect(namespace, context, kubeconfig), time.monotonic() + timeout
    lister, backup = ListingPod(kubectl, end, image, overrides, name), None
    identity = {"serviceAccountName": account} if account else {}
    access = store_options.access_settings(endpoint, region, credentials, hosted)
    archived: tuple[ReadOnlyManifest, ...] = ()
    if target is not None:
        destination, archived = _find_archive(kubectl, archive or name, access)
        destination["target"] = target
    elif "://" in source:
        destination = parse_location(source, access, root=latest) | identity
        if latest:
            destination, backup = resolve_latest(lister, source, destination, of or name, cluster_id)
    else:
        destination, backup = resolve_record(lister, source)
    desired = {**destination, **identity, "keyPrefix": prefix, "keepTokens": keep_tokens}
    old = read_objects(kubectl, CLUSTERS, name, "--show-managed-fields")
    jump = RevisionJump(bump_revision or 0, min_revision or 0)
    if old and awaits_restore(old[0], desired, jump) and not dry_run:
        _follow_restore(kubectl, old[0], end, output)
        return
    if target is not None:
        desired["target"], backup = archive_source.resolve_point(lister, desired, next(iter(old or archived), None))
        old = read_objects(kubectl, CLUSTERS, name, "--show-managed-fields")  # A replay can take minutes.
    backup = backup or resolve_location(lister, source, destination)
    originals, backup_manifest = old or archived, backup.taken if backup is not None else None
    if not originals and backup is not None and backup_manifest is None:
        originals = read_objects(kubectl, CLUSTERS, backup.cluster)
        backup_manifest = None if originals else try_manifest(lister, desired)
    elif old and backup is not None and backup_manifest is None and read_authentication(old[0]) is None:
        backup_manifest = try_manifest(lister, desired)
    desired |= build_revision_fields(jump, name, old, backup)
    original, records = originals[0] if originals else None, [] if old else _read_volume_records(kubectl, name)
    manifest, notes = build_cluster_manifest(name, desired, original, backup_manifest, records)
    if "minRevision" in desired:
        notes.append(f"the new cluster will start above revision {desired['minRevision']}")
    if backup is not None and backup.unchecked:
        notes.append("warning: this backup is unchecked, so it may not be restorable. Try it under a new name first")
    if target is not None and keep_tokens:
        notes.append("warning: --keep-tokens also revives the tokens that were revoked after this point")
    part = f"the keys with the prefix {prefix} in " if prefix else ""
    for line in (f"{name} will be restored from {part}{source if backup is None else backup.description}", *notes):
        print_note(line)
    if dry_run:
        print_result(json.dumps(manifest, indent=2))
    else:
        _follow_restore(kubectl, create_cluster(kubectl, manifest, old, backup=backup, yes=yes, end=end), end, output)


def _read_volume_records(kubectl: Kubectl, name: str) -> list[Security]:
    return parse_records(kubectl.get("persistentvolumeclaims", "-l", f"{names.CLUSTER_LABEL}={name}").items)


def _find_archive(
    kubectl: Kubectl, archive: str, access: Mapping[str, Any]
) -> tuple[dict[str, Any], tuple[ReadOnlyManifest, ...]]:
    """Returns the location that --archive means, and the RaftCluster if it names one. Raises CommandError."""
    if "://" in archive:
        return parse_location(archive, access, root=True), ()
    if any(access.values()):
        raise CommandError("options such as --credentials and --endpoint require a URL in --archive", USAGE)
    clusters = read_objects(kubectl, CLUSTERS, archive)
    return archive_source.locate_archive(archive, clusters), clusters


def _follow_restore(kubectl: Kubectl, cluster: ReadOnlyManifest, end: float, output: Output) -> None:
    """Waits until the cluster is available, cleans up its spec, and prints the result. Raises CommandError."""
    name, uid = cluster["metadata"]["name"], cluster["metadata"]["uid"]
    before = Status.model_validate(cluster.get("status") or {}).restore
    try:
        final_status = RecoveryTracker(kubectl, name, uid, end).until(lambda status: _has_ended(status, before))
    except CommandError, KeyboardInterrupt:
        print_note(
            "if the restore finishes after this command exits, remove spec.bootstrap with: "
            f"{format_cleanup_command(name)}"
        )
        raise
    restore_status = final_status.restore
    if restore_status is not None and restore_status.reason == "RestoreFailed":
        raise CommandError(restore_status.message, reason="restore_failed")
    clean_up(kubectl, name, uid)
    result = restore_status.model_dump(include={"location", "keys", "revision"}) if restore_status is not None else {}
    if restore_status is not None and restore_status.reason == "Restored":
        is_archive = "target" in cluster["spec"]["bootstrap"]["restore"]
        source = "archive" if is_archive else "backup"
        print_note(f"{name} is available, with {plural(restore_status.keys or 0, 'key')} restored from the {source}")
        if is_archive:
            print_note(printable(restore_status.message))
        for note in revision_notes(restore_status.revision, knows_later_revisions=is_archive):
            print_note(note)
    else:  # The number of keys is unknown.
        result |= {"keys": None, "revision": None}
        print_note(f"{name} is available. {restore_status.message if restore_status is not None else ''}")
    if "archive" in cluster["spec"]:
        print_note(printable(_describe_archive(name, final_status)))
    print_change("", {"name": name, "cluster_id": final_status.cluster_id, **result}, output)


# -- inspecting the RaftCluster (pure) ---------------------------------------------------------------------------------


def _describe_archive(name: str, status: Status) -> str:
    condition = next((condition for condition in status.conditions if condition.type == ARCHIVING), None)
    if condition is not None and condition.status == "True":
        return f"{name} is being archived"
    if condition is None or condition.reason in HARMLESS_REASONS:
        return f"{name} is not being archived yet. Check that `kubectl get raft` shows UpToDate in the column ARCHIVE"
    return f"warning: {name} is not being archived ({condition.reason}). {condition.message}"


def awaits_restore(cluster: ReadOnlyManifest, desired: Mapping[str, Any], jump: RevisionJump = DEFAULT_JUMP) -> bool:
    """Returns True if the cluster is still waiting to bootstrap from this backup.

    This is the case if an earlier `kubectl raft restore` created the RaftCluster and was then interrupted.
    """
    pending = read_requested_jump(cluster)
    if pending.bump != jump.bump or pending.minimum < jump.minimum:
        return False
    restore_spec = (cluster["spec"].get("bootstrap") or {}).get("restore") or {}
    cluster_id = ((cluster.get("status") or {}).get("bootstrap") or {}).get("clusterID")
    return not cluster_id and "deletionTimestamp" not in cluster["metadata"] and _covers(restore_spec, desired)


def _covers(actual: Any, desired: Any) -> bool:
    """Returns True if the actual value (`actual`) matches `desired`, ignoring extra fields such as added defaults."""
    if isinstance(desired, Mapping):
        return isinstance(actual, Mapping) and all(_covers(actual.get(key), value) for key, value in desired.items())
    return bool(actual == desired)


def _has_ended(status: Status, before: RestoreStatus | None) -> bool:
    """Returns True if the restore has succeeded or failed.

    `before` is the restore status at the time when this command started to wait. A failure that `before` already
    reports does not end the wait, because the user may have fixed its cause since then.
    """
    restore_status = status.restore
    # Members may be available before the operator has read the result.
    if restore_status is None or restore_status.reason == "Restoring":
        return False
    failed = restore_status.reason == "RestoreFailed" and restore_status != before
    return failed or any(condition.type == "Available" and serves_reads(condition) for condition in status.conditions)


def clean_up(kubectl: Kubectl, name: str, uid: str) -> None:
    """Cleans up the RaftCluster once the restored cluster is available.

    Without this cleanup, `kubectl raft restore` would leave two problems behind:

    * `spec.bootstrap` would restore the old backup again if the cluster were exported and re-created.
    * Some fields would stay owned by the field manager of `kubectl create`, so a later server-side apply would report
      conflicts. After a restore in place, the earlier field managers take its place, and the operator
      reinstates them.

    A failure only prints a warning, because the restore itself has succeeded.
    """
    for left in reversed(range(CLEANUP_ATTEMPTS)):  # The operator's status updates can reorder the field managers.
        try:
            for cluster in kubectl.get(CLUSTERS, name, "--show-managed-fields").items:
                kubectl.change(
                    "patch", f"{CLUSTERS}/{name}", "--type=json", "-p", json.dumps(build_cleanup_patch(cluster, uid))
                )
        except CommandError as e:
            if not left:
                print_note(
                    f"warning: spec.bootstrap was not removed ({e}). Remove it with: {format_cleanup_command(name)}"
                )
        else:
            return


def format_cleanup_command(name: str) -> str:
    return f"""kubectl patch raft/{name} --type=merge -p '{{"spec": {{"bootstrap": null}}}}'"""


def build_cleanup_patch(cluster: ReadOnlyManifest, uid: str) -> list[dict[str, Any]]:
    steps: list[dict[str, Any]] = [{"op": "test", "path": "/metadata/uid", "value": uid}]
    if "bootstrap" in cluster["spec"]:
        steps.append({"op": "remove", "path": "/spec/bootstrap"})
    if build_managers_patch(cluster["metadata"]) is not None:
        return steps  # The operator needs the entry of `kubectl create` to reinstate the earlier managers.
    if any(entry["manager"] == RESTORER for entry in cluster["metadata"].get("managedFields", ())):
        return steps  # An entry of `kubectl create` is now one of the earlier managers.
    for index, entry in reversed(list(enumerate(cluster["metadata"].get("managedFields", ())))):
        if entry["manager"] == CREATOR:
            path = f"/metadata/managedFields/{index}"
            steps += [{"op": "test", "path": f"{path}/manager", "value": CREATOR}, {"op": "remove", "path": path}]
    return steps
