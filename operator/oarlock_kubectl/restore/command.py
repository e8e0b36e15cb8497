"""Defines the command `kubectl raft restore`, which creates a RaftCluster that bootstraps from a stored backup.

The operator performs the restore, and the command only waits for it. The command can therefore be interrupted and run
again.

An existing cluster or its volumes are deleted only when three conditions hold:

* The user has confirmed the deletion.
* The backup is known to be complete.
* The manifest of the new RaftCluster has been saved to a file.
"""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

import typer

from oarlock.cli.inputs import argument_text, stdin_is_terminal
from oarlock.cli.options import OutputOption
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, print_change, print_note, print_result
from oarlock.cli.revision_options import BumpRevisionOption, MinRevisionOption, revision_notes
from oarlock.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.stdio import printable
from oarlock_kubectl import store_options
from oarlock_kubectl.create_backup import build_backup, wait_for_backup
from oarlock_kubectl.kubectl import BACKUPS, CLUSTERS, Kubectl, missing_permission
from oarlock_kubectl.listing_pod import ListingPod
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NamespaceOption, connect, object_name
from oarlock_kubectl.recover import RecoveryTracker
from oarlock_kubectl.restore import cleanup, revisions
from oarlock_kubectl.restore.source import (
    VerifiedBackup,
    resolve_latest,
    resolve_location,
    resolve_record,
    try_manifest,
)
from oarlock_kubectl.restore.spec import build_cluster_manifest
from oarlock_kubectl.store_options import parse_location
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.status import Condition, RestoreStatus, Status

PAUSE_SECONDS = 2.0
OPERATOR_SECONDS = 30.0  # how long to wait for the operator to reconcile a change


def _validate_source(source: str) -> str | None:
    return source if "://" in source else object_name(source)


def restore(
    name: Annotated[
        str,
        typer.Argument(help="Name of the RaftCluster to create.", show_default=False, callback=object_name),
    ],
    source: Annotated[
        str,
        typer.Option(
            "--from",
            help="Backup to restore: the name of a RaftBackup, pvc://CLAIM/DIRECTORY or s3://BUCKET/DIRECTORY.",
            callback=_validate_source,
        ),
    ],
    latest: Annotated[
        bool, typer.Option("--latest", help="Restore the latest complete backup under the location in --from.")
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
        bool, typer.Option("--yes", help="Do not ask for confirmation before deleting an existing cluster or volumes.")
    ] = False,
    timeout: Annotated[float, typer.Option(help="Maximum time to wait for the restore, in seconds.", min=1.0)] = 1800.0,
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
    """Create a RaftCluster from a backup, and wait until it is available.

    Use a new name to create a copy. If a cluster or volumes with the given name already exist, the command lists them
    and asks before deleting them. If the old RaftCluster still exists, its spec is used for the new cluster. Otherwise,
    the new cluster gets the spec that is recorded in the backup.

    Examples:

      kubectl raft restore three --from nightly-29438910

      kubectl raft restore three --from s3://backups/raft --latest --credentials s3

      kubectl raft restore copy --from s3://backups/three/20261221T013000Z-1a2b3c4d --credentials s3 --prefix app/
    """
    source, prefix = argument_text(source, "--from"), argument_text(prefix, "--prefix")
    if (latest and "://" not in source) or ((of or cluster_id) and not latest):
        raise CommandError(
            "--latest requires a location in --from. The options --of and --cluster-id require --latest", USAGE
        )
    kubectl, end = connect(namespace, context, kubeconfig), time.monotonic() + timeout
    lister, backup = ListingPod(kubectl, end, image, overrides), None
    identity = {"serviceAccountName": account} if account else {}
    if "://" in source:
        destination = (
            parse_location(source, store_options.s3_settings(endpoint, region, credentials, hosted), root=latest)
            | identity
        )
        if latest:
            destination, backup = resolve_latest(lister, source, destination, of or name, cluster_id)
    else:
        destination, backup = resolve_record(lister, source)
    desired = {**destination, **identity, "keyPrefix": prefix, "keepTokens": keep_tokens}
    old = _read_objects(kubectl, CLUSTERS, name, "--show-managed-fields")
    jump = RevisionJump(bump_revision or 0, min_revision or 0)
    if old and awaits_restore(old[0], desired, jump) and not dry_run:
        _follow_restore(kubectl, old[0], end, output)
        return
    backup = backup or resolve_location(lister, source, destination)
    originals, backup_manifest = old, backup.taken if backup is not None else None
    if not originals and backup is not None and backup_manifest is None:
        originals = _read_objects(kubectl, CLUSTERS, backup.cluster)
        backup_manifest = None if originals else try_manifest(lister, desired)
    desired |= revisions.build_revision_fields(jump, name, old, backup)
    manifest, notes = build_cluster_manifest(name, desired, originals[0] if originals else None, backup_manifest)
    if "minRevision" in desired:
        notes.append(f"the new cluster will start above revision {desired['minRevision']}")
    if backup is not None and backup.unchecked:
        notes.append("warning: this backup is unchecked, so it may not be restorable. Try it under a new name first")
    part = f"the keys with the prefix {prefix} in " if prefix else ""
    for line in (f"{name} will be restored from {part}{source if backup is None else backup.description}", *notes):
        print_note(line)
    if dry_run:
        print_result(json.dumps(manifest, indent=2))
    else:
        _follow_restore(kubectl, _create_cluster(kubectl, manifest, old, backup=backup, yes=yes, end=end), end, output)


def _follow_restore(kubectl: Kubectl, cluster: ReadOnlyManifest, end: float, output: Output) -> None:
    """Waits until the cluster is available, cleans up its spec, and prints the result. Raises CommandError."""
    name, uid = cluster["metadata"]["name"], cluster["metadata"]["uid"]
    before = Status.model_validate(cluster.get("status") or {}).restore
    try:
        final_status = RecoveryTracker(kubectl, name, uid, end).until(lambda status: _has_ended(status, before))
    except (CommandError, KeyboardInterrupt):
        print_note(
            "if the restore finishes after this command exits, remove spec.bootstrap with: "
            f"{cleanup.format_cleanup_command(name)}"
        )
        raise
    restore_status = final_status.restore
    if restore_status is not None and restore_status.reason == "RestoreFailed":
        raise CommandError(restore_status.message, reason="restore_failed")
    if revisions.read_requested_jump(cluster) != DEFAULT_JUMP and final_status.known_revision is None:
        text = (
            f"{name} was restored, but the operator is too old to apply bumpRevision and minRevision. Upgrade the "
            "operator, and restore again before clients connect"
        )
        raise CommandError(text, UNKNOWN, reason="restore_failed")
    cleanup.clean_up(kubectl, name, uid)
    result = restore_status.model_dump(include={"location", "keys", "revision"}) if restore_status is not None else {}
    if restore_status is not None and restore_status.reason == "Restored":
        print_note(f"{name} is available, with {restore_status.keys} keys restored from the backup")
        for note in revision_notes(restore_status.revision):
            print_note(note)
    else:  # The number of keys is unknown.
        result |= {"keys": None, "revision": None}
        print_note(f"{name} is available. {restore_status.message if restore_status is not None else ''}")
    print_change("", {"name": name, "cluster_id": final_status.cluster_id, **result}, output)


# -- inspecting the RaftCluster (pure) ---------------------------------------------------------------------------------


def awaits_restore(cluster: ReadOnlyManifest, desired: Mapping[str, Any], jump: RevisionJump = DEFAULT_JUMP) -> bool:
    """Returns True if the cluster is still waiting to bootstrap from this backup.

    This is the case if an earlier `kubectl raft restore` created the RaftCluster and was then interrupted.
    """
    pending = revisions.read_requested_jump(cluster)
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
    return failed or any(
        condition.type == "Available" and condition.status == "True" for condition in status.conditions
    )


def _find_available_condition(cluster: ReadOnlyManifest) -> Condition | None:
    conditions = Status.model_validate(cluster.get("status") or {}).conditions
    return next((condition for condition in conditions if condition.type == "Available"), None)


def _is_available(cluster: ReadOnlyManifest) -> bool:
    condition = _find_available_condition(cluster)
    return condition is not None and condition.status == "True"


# -- changing objects --------------------------------------------------------------------------------------------------


def _read_objects(kubectl: Kubectl, *what: str) -> tuple[ReadOnlyManifest, ...]:
    """Returns the objects that `kubectl get` finds. Raises CommandError for any failure or missing permission."""
    objects = kubectl.get(*what)
    if objects.denied:
        raise missing_permission(objects.denied)
    return objects.items


def _create_cluster(
    kubectl: Kubectl,
    manifest: ReadOnlyManifest,
    old: tuple[ReadOnlyManifest, ...],
    *,
    backup: VerifiedBackup | None,
    yes: bool,
    end: float,
) -> ReadOnlyManifest:
    """Creates the RaftCluster, after deleting any cluster and volumes with the same name.

    `backup` is None if there is no evidence that the backup is complete. Raises CommandError on failure. Before it
    deletes anything, the function prints how the user can continue after an interruption.
    """
    name = manifest["metadata"]["name"]
    query = ("pods,persistentvolumeclaims", "-l", f"{names.CLUSTER_LABEL}={name}")
    objects = _read_objects(kubectl, *query)
    claims = [item["metadata"]["name"] for item in objects if item["kind"] == "PersistentVolumeClaim"]
    if not old and backup is not None and backup.cluster == name:
        _check_spec(name)
    if not old and not claims:
        return kubectl.create(manifest)
    if backup is None:  # A typo in the location would otherwise destroy the remaining data.
        text = (
            f"{name} or its volumes still exist and would have to be deleted, but no RaftBackup or manifest shows that "
            "this backup is complete. To check the backup, restore it under a different name first"
        )
        raise CommandError(text, reason="in_the_way")
    trial = {**manifest, "metadata": {"generateName": "restore-"}}
    kubectl.create(trial, "--dry-run=server")  # Validate the new manifest before the old cluster is deleted.
    _confirm(name, old, claims, prompt=not yes)
    where = {"namespace": (*old, *objects)[0]["metadata"]["namespace"]}
    old = _read_objects(kubectl, CLUSTERS, name) if old else old  # The user may have taken a long time to confirm.
    if old:
        _back_up_cluster(kubectl, old[0], backup, end)
    backup.check()  # A retention policy may have deleted the backup in the meantime.
    with tempfile.NamedTemporaryFile("w", prefix=f"{name}-", suffix=".json", delete=False) as file:
        json.dump({**manifest, "metadata": manifest["metadata"] | where}, file, indent=1)
    print_note(f"if this command is interrupted before {name} is re-created, run: kubectl create -f {file.name}")
    if old:
        _keep_ca(kubectl, old[0])
        kubectl.change("delete", f"{CLUSTERS}/{name}", "--wait=false")
        _wait_until_deleted(kubectl, end, CLUSTERS, name)
    _wait_until_deleted(kubectl, end, *query)
    created = kubectl.create(manifest)
    Path(file.name).unlink()
    return created


def _check_spec(name: str) -> None:
    """Raises CommandError if an interrupted restore left a temporary file with the deleted RaftCluster's spec.

    That file is the only remaining copy of the spec.
    """
    files = sorted(Path(tempfile.gettempdir()).glob(f"{name}-{'?' * 8}.json"))
    if files:
        text = (
            f"an earlier restore of {name} was interrupted after it saved the old spec to a file. To start over "
            f"without that spec, delete the file. To continue with that spec, run: kubectl create -f {files[-1]}"
        )
        raise CommandError(text, reason="broken_off")


def _back_up_cluster(kubectl: Kubectl, old: ReadOnlyManifest, backup: VerifiedBackup, end: float) -> None:
    """Backs up an available cluster before it is deleted. The new backup goes to the same destination as `backup`.

    An unavailable cluster cannot be backed up. This function turns off `spec.finalBackup` for such a cluster, because
    the deletion would otherwise wait forever for a final backup.
    """
    name, required = old["metadata"]["name"], old["spec"].get("finalBackup") == "Required"
    # Without the finalizer, the deletion does not wait for a final backup.
    held = required and names.FINAL_FINALIZER in (old["metadata"].get("finalizers") or ())
    if _is_available(old) and not held:
        print_note(f"{name} is available, so it will be backed up before it is deleted")
        manifest = build_backup(name, backup.backup_options["destination"])
        manifest["spec"] |= backup.backup_options
        backup_name = kubectl.create(manifest)["metadata"]["name"]
        result = wait_for_backup(lambda: kubectl.get(BACKUPS, backup_name).items, backup_name, end - time.monotonic())
        print_note(f"{backup_name} is stored at {result['location']}")
    if required and not _is_available(old):
        patch = json.dumps({"spec": {"finalBackup": "None"}})
        kubectl.change("patch", f"{CLUSTERS}/{name}", "--type=merge", "-p", patch)


def _keep_ca(kubectl: Kubectl, old: ReadOnlyManifest) -> None:
    """Sets `whenDeleted` to Retain, so that the Secret with the cluster's CA is not deleted with the RaftCluster.

    Without that Secret, the restored cluster would get a new CA, which the existing clients do not trust.
    """
    name, spec = old["metadata"]["name"], old["spec"]
    if spec.get("tls") is None or spec.get("storage", {}).get("retention", {}).get("whenDeleted") != "Delete":
        return
    patch = json.dumps({"spec": {"storage": {"retention": {"whenDeleted": "Retain"}}}})
    kubectl.change("patch", f"{CLUSTERS}/{name}", "--type=merge", "-p", patch)
    end = time.monotonic() + OPERATOR_SECONDS
    while time.monotonic() < end and not names.is_paused(old["metadata"].get("annotations")):
        clusters = _read_objects(kubectl, CLUSTERS, name)
        if all(
            (cluster_manifest.get("status") or {}).get("observedGeneration")
            == cluster_manifest["metadata"]["generation"]
            for cluster_manifest in clusters
        ):
            return
        time.sleep(PAUSE_SECONDS)
    print_note(
        f"the operator is not reconciling {name}, so the cluster's CA cannot be kept. When the cluster is re-created, "
        "its CA is replaced, and clients must load the new ca.crt"
    )


def _confirm(name: str, old: tuple[ReadOnlyManifest, ...], claims: list[str], *, prompt: bool) -> None:
    """Lists what will be deleted. With `prompt`, raises CommandError unless the user confirms."""
    for cluster_manifest in old:
        condition = _find_available_condition(cluster_manifest)
        print_note(
            printable(
                f"the existing RaftCluster {name} will be deleted. "
                f"{f'{condition.reason}: {condition.message}' if condition else ''}".strip()
            )
        )
        if not _is_available(cluster_manifest):
            print_note(
                "the cluster is not available, so it cannot be backed up before it is deleted. If it is hibernated, "
                "set spec.hibernated to false first"
            )
        else:
            print_note(
                f"stop your applications first. {name} will be backed up, but any data written after that backup "
                "starts will be lost"
            )
    if claims:
        print_note(f"these PersistentVolumeClaims will be deleted with their data: {', '.join(claims)}")
    print_note(
        "the backup that you chose was complete when it was taken. To verify that it is intact, first restore it "
        f"under a different name, such as {name}-copy"
    )
    if not prompt:
        return
    if not stdin_is_terminal():
        raise CommandError("stdin is not a terminal, so the deletion cannot be confirmed: add --yes", USAGE)
    if not typer.confirm("Delete these objects and restore the backup? This cannot be undone", err=True):
        raise CommandError("nothing was deleted or restored", reason="declined")


def _wait_until_deleted(kubectl: Kubectl, end: float, *what: str) -> None:
    """Waits until the objects are gone, and prints the progress, including a final backup. Raises CommandError.

    This function deletes the PVCs itself, including any PVC that a StatefulSet re-creates in the meantime. Kubernetes
    deletes the other objects.
    """
    last_message = ""
    while left := _read_objects(kubectl, *what):
        claims = [
            item["metadata"]["name"]
            for item in left
            if item["kind"] == "PersistentVolumeClaim" and "deletionTimestamp" not in item["metadata"]
        ]
        if claims:
            kubectl.change("delete", "persistentvolumeclaims", *claims, "--ignore-not-found", "--wait=false")
        conditions = (left[0].get("status") or {}).get("conditions") or ()
        now = next((condition["message"] for condition in conditions if condition.get("reason") == "FinalBackup"), "")
        now = now or f"waiting for the deletion of {', '.join(item['metadata']['name'] for item in left)}"
        if now != last_message:
            print_note(printable(now))
        last_message = now
        if time.monotonic() > end:
            raise CommandError(f"timed out before the old cluster was deleted: {now}", UNKNOWN, reason="timeout")
        time.sleep(PAUSE_SECONDS)
