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
from oarlock_kubectl.create_backup import order, wait
from oarlock_kubectl.kubectl import BACKUPS, CLUSTERS, Kubectl, missing_permission
from oarlock_kubectl.listing_pod import ListingPod
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NamespaceOption, connect, object_name
from oarlock_kubectl.recover import RecoveryTracker
from oarlock_kubectl.restore import cleanup, revisions
from oarlock_kubectl.restore.source import VerifiedBackup, from_location, from_record, from_store, try_manifest
from oarlock_kubectl.restore.spec import manifest
from oarlock_kubectl.store_options import located
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.status import Condition, RestoreStatus, Status

PAUSE_SECONDS = 2.0
OPERATOR_SECONDS = 30.0  # how long to wait for the operator to reconcile a change


def _source(source: str) -> str | None:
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
            callback=_source,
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
        place = (
            located(source, store_options.s3_settings(endpoint, region, credentials, hosted), root=latest) | identity
        )
        if latest:
            place, backup = from_store(lister, source, place, of or name, cluster_id)
    else:
        place, backup = from_record(lister, source)
    wanted = {**place, **identity, "keyPrefix": prefix, "keepTokens": keep_tokens}
    old = _read(kubectl, CLUSTERS, name)
    jump = RevisionJump(bump_revision or 0, min_revision or 0)
    if old and begins(old[0], wanted, jump) and not dry_run:
        _follow(kubectl, old[0], end, output)
        return
    backup = backup or from_location(lister, source, place)
    like, taken = old, backup.taken if backup is not None else None
    if not like and backup is not None and taken is None:
        like = _read(kubectl, CLUSTERS, backup.cluster)
        taken = None if like else try_manifest(lister, wanted)
    wanted |= revisions.fields(jump, name, old, backup)
    made, notes = manifest(name, wanted, like[0] if like else None, taken)
    if "minRevision" in wanted:
        notes.append(f"the new cluster will start above revision {wanted['minRevision']}")
    if backup is not None and backup.unchecked:
        notes.append("warning: this backup is unchecked, so it may not be restorable. Try it under a new name first")
    part = f"the keys with the prefix {prefix} in " if prefix else ""
    for line in (f"{name} will be restored from {part}{source if backup is None else backup.about}", *notes):
        print_note(line)
    if dry_run:
        print_result(json.dumps(made, indent=2))
    else:
        _follow(kubectl, _make(kubectl, made, old, backup=backup, yes=yes, end=end), end, output)


def _follow(kubectl: Kubectl, cluster: ReadOnlyManifest, end: float, output: Output) -> None:
    """Waits until the cluster is available, cleans up its spec, and prints the result. Raises CommandError."""
    name, uid = cluster["metadata"]["name"], cluster["metadata"]["uid"]
    before = Status.model_validate(cluster.get("status") or {}).restore
    try:
        done = RecoveryTracker(kubectl, name, uid, end).until(lambda status: _ended(status, before))
    except (CommandError, KeyboardInterrupt):
        print_note(
            f"if the restore finishes after this command exits, remove spec.bootstrap with: {cleanup.by_hand(name)}"
        )
        raise
    told = done.restore
    if told is not None and told.reason == "RestoreFailed":
        raise CommandError(told.message, reason="restore_failed")
    if revisions.requested(cluster) != DEFAULT_JUMP and done.known_revision is None:
        text = (
            f"{name} was restored, but the operator is too old to apply bumpRevision and minRevision. Upgrade the "
            "operator, and restore again before clients connect"
        )
        raise CommandError(text, UNKNOWN, reason="restore_failed")
    cleanup.clean_up(kubectl, name, uid)
    result = told.model_dump(include={"location", "keys", "revision"}) if told is not None else {}
    if told is not None and told.reason == "Restored":
        print_note(f"{name} is available, with {told.keys} keys restored from the backup")
        for note in revision_notes(told.revision):
            print_note(note)
    else:  # The number of keys is unknown.
        result |= {"keys": None, "revision": None}
        print_note(f"{name} is available. {told.message if told is not None else ''}")
    print_change("", {"name": name, "cluster_id": done.cluster_id, **result}, output)


# -- inspecting the RaftCluster (pure) ---------------------------------------------------------------------------------


def begins(cluster: ReadOnlyManifest, wanted: Mapping[str, Any], jump: RevisionJump = DEFAULT_JUMP) -> bool:
    """Returns True if the cluster is still waiting to bootstrap from this backup.

    This is the case if an earlier `kubectl raft restore` created the RaftCluster and was then interrupted.
    """
    pending = revisions.requested(cluster)
    if pending.bump != jump.bump or pending.minimum < jump.minimum:
        return False
    there = (cluster["spec"].get("bootstrap") or {}).get("restore") or {}
    founded = ((cluster.get("status") or {}).get("bootstrap") or {}).get("clusterID")
    return not founded and "deletionTimestamp" not in cluster["metadata"] and _covers(there, wanted)


def _covers(there: Any, wanted: Any) -> bool:
    """Returns True if the actual value (`there`) matches `wanted`, ignoring extra fields such as added defaults."""
    if isinstance(wanted, Mapping):
        return isinstance(there, Mapping) and all(_covers(there.get(key), value) for key, value in wanted.items())
    return bool(there == wanted)


def _ended(status: Status, before: RestoreStatus | None) -> bool:
    """Returns True if the restore has succeeded or failed.

    `before` is the restore status at the time when this command started to wait. A failure that `before` already
    reports does not end the wait, because the user may have fixed its cause since then.
    """
    told = status.restore
    if told is None or told.reason == "Restoring":  # Members may be available before the operator has read the result.
        return False
    failed = told.reason == "RestoreFailed" and told != before
    return failed or any(one.type == "Available" and one.status == "True" for one in status.conditions)


def _available(cluster: ReadOnlyManifest) -> Condition | None:
    conditions = Status.model_validate(cluster.get("status") or {}).conditions
    return next((one for one in conditions if one.type == "Available"), None)


def _serves(cluster: ReadOnlyManifest) -> bool:
    told = _available(cluster)
    return told is not None and told.status == "True"


# -- changing objects --------------------------------------------------------------------------------------------------


def _read(kubectl: Kubectl, *what: str) -> tuple[ReadOnlyManifest, ...]:
    """Returns the objects that `kubectl get` finds. Raises CommandError for any failure or missing permission."""
    found = kubectl.get(*what)
    if found.denied:
        raise missing_permission(found.denied)
    return found.items


def _make(
    kubectl: Kubectl,
    made: ReadOnlyManifest,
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
    name = made["metadata"]["name"]
    everything = ("pods,persistentvolumeclaims", "-l", f"{names.CLUSTER_LABEL}={name}")
    there = _read(kubectl, *everything)
    claims = [one["metadata"]["name"] for one in there if one["kind"] == "PersistentVolumeClaim"]
    if not old and backup is not None and backup.cluster == name:
        _check_spec(name)
    if not old and not claims:
        return kubectl.create(made)
    if backup is None:  # A typo in the location would otherwise destroy the remaining data.
        text = (
            f"{name} or its volumes still exist and would have to be deleted, but no RaftBackup or manifest shows that "
            "this backup is complete. To check the backup, restore it under a different name first"
        )
        raise CommandError(text, reason="in_the_way")
    trial = {**made, "metadata": {"generateName": "restore-"}}
    kubectl.create(trial, "--dry-run=server")  # Validate the new manifest before the old cluster is deleted.
    _confirm(name, old, claims, ask=not yes)
    where = {"namespace": (*old, *there)[0]["metadata"]["namespace"]}
    old = _read(kubectl, CLUSTERS, name) if old else old  # The user may have taken a long time to confirm.
    if old:
        _save(kubectl, old[0], backup, end)
    backup.check()  # A retention policy may have deleted the backup in the meantime.
    with tempfile.NamedTemporaryFile("w", prefix=f"{name}-", suffix=".json", delete=False) as file:
        json.dump({**made, "metadata": made["metadata"] | where}, file, indent=1)
    print_note(f"if this command is interrupted before {name} is re-created, run: kubectl create -f {file.name}")
    if old:
        _keep_ca(kubectl, old[0])
        kubectl.change("delete", f"{CLUSTERS}/{name}", "--wait=false")
        _until_gone(kubectl, end, CLUSTERS, name)
    _until_gone(kubectl, end, *everything)
    created = kubectl.create(made)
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


def _save(kubectl: Kubectl, old: ReadOnlyManifest, backup: VerifiedBackup, end: float) -> None:
    """Backs up an available cluster before it is deleted. The new backup goes to the same destination as `backup`.

    An unavailable cluster cannot be backed up. This function turns off `spec.finalBackup` for such a cluster, because
    the deletion would otherwise wait forever for a final backup.
    """
    name, required = old["metadata"]["name"], old["spec"].get("finalBackup") == "Required"
    # Without the finalizer, the deletion does not wait for a final backup.
    held = required and names.FINAL_FINALIZER in (old["metadata"].get("finalizers") or ())
    if _serves(old) and not held:
        print_note(f"{name} is available, so it will be backed up before it is deleted")
        asked = order(name, backup.taking["destination"])
        asked["spec"] |= backup.taking
        made = kubectl.create(asked)["metadata"]["name"]
        told = wait(lambda: kubectl.get(BACKUPS, made).items, made, end - time.monotonic())
        print_note(f"{made} is stored at {told['location']}")
    if required and not _serves(old):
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
        found = _read(kubectl, CLUSTERS, name)
        if all((one.get("status") or {}).get("observedGeneration") == one["metadata"]["generation"] for one in found):
            return
        time.sleep(PAUSE_SECONDS)
    print_note(
        f"the operator is not reconciling {name}, so the cluster's CA cannot be kept. When the cluster is re-created, "
        "its CA is replaced, and clients must load the new ca.crt"
    )


def _confirm(name: str, old: tuple[ReadOnlyManifest, ...], claims: list[str], *, ask: bool) -> None:
    """Lists what will be deleted. With `ask`, raises CommandError unless the user confirms."""
    for one in old:
        told = _available(one)
        print_note(
            printable(
                f"the existing RaftCluster {name} will be deleted. "
                f"{f'{told.reason}: {told.message}' if told else ''}".strip()
            )
        )
        if not _serves(one):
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
    if not ask:
        return
    if not stdin_is_terminal():
        raise CommandError("stdin is not a terminal, so the deletion cannot be confirmed: add --yes", USAGE)
    if not typer.confirm("Delete these objects and restore the backup? This cannot be undone", err=True):
        raise CommandError("nothing was deleted or restored", reason="declined")


def _until_gone(kubectl: Kubectl, end: float, *what: str) -> None:
    """Waits until the objects are gone, and prints the progress, including a final backup. Raises CommandError.

    This function deletes the PVCs itself, including any PVC that a StatefulSet re-creates in the meantime. Kubernetes
    deletes the other objects.
    """
    said = ""
    while left := _read(kubectl, *what):
        claims = [
            one["metadata"]["name"]
            for one in left
            if one["kind"] == "PersistentVolumeClaim" and "deletionTimestamp" not in one["metadata"]
        ]
        if claims:
            kubectl.change("delete", "persistentvolumeclaims", *claims, "--ignore-not-found", "--wait=false")
        conditions = (left[0].get("status") or {}).get("conditions") or ()
        now = next((one["message"] for one in conditions if one.get("reason") == "FinalBackup"), "")
        now = now or f"waiting for the deletion of {', '.join(one['metadata']['name'] for one in left)}"
        if now != said:
            print_note(printable(now))
        said = now
        if time.monotonic() > end:
            raise CommandError(f"timed out before the old cluster was deleted: {now}", UNKNOWN, reason="timeout")
        time.sleep(PAUSE_SECONDS)
