"""Creates the restored RaftCluster, after deleting a cluster or volumes of the same name.

An existing cluster or its volumes are deleted only when three conditions hold:

* The user has confirmed the deletion. `--yes` does not cover a quarantine that is not expendable.
* The backup is known to be complete.
* The manifest of the new RaftCluster has been saved to a file.
"""

import json
import tempfile
import time
from pathlib import Path

import typer

from oarlock.base.stdio import printable
from oarlock.cli.inputs import stdin_is_terminal
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, print_note
from oarlock_kubectl.create_backup import build_backup, wait_for_backup
from oarlock_kubectl.kubectl import BACKUPS, CLUSTERS, Kubectl, missing_permission
from oarlock_kubectl.restore.archive_source import require_archived
from oarlock_kubectl.restore.source import (
    VerifiedBackup,
)
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.security import effective_spec
from oarlock_operator.api.status import Condition, Status, serves_reads

PAUSE_SECONDS = 2.0
OPERATOR_SECONDS = 30.0  # how long to wait for the operator to reconcile a change


def read_objects(kubectl: Kubectl, *what: str) -> tuple[ReadOnlyManifest, ...]:
    """Returns the objects that `kubectl get` finds. Raises CommandError for any failure or missing permission."""
    objects = kubectl.get(*what)
    if objects.denied:
        raise missing_permission(objects.denied)
    return objects.items


def create_cluster(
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
    objects = read_objects(kubectl, *query)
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
    from_archive = backup.backup_options is None
    if old and from_archive:
        require_archived(old[0])
    _report_quarantines(objects, yes=yes)
    _confirm(name, old, claims, prompt=not yes, from_archive=from_archive)
    where = {"namespace": (*old, *objects)[0]["metadata"]["namespace"]}
    old = read_objects(kubectl, CLUSTERS, name) if old else old  # The user may have taken a long time to confirm.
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

    Before a restore from an archive, the cluster's own archive takes the place of that backup.

    An unavailable cluster cannot be backed up. This function turns off `spec.finalBackup` for such a cluster, because
    the deletion would otherwise wait forever for a final backup.
    """
    name, required = old["metadata"]["name"], old["spec"].get("finalBackup") == "Required"
    # Without the finalizer, the deletion does not wait for a final backup.
    held = required and names.FINAL_FINALIZER in (old["metadata"].get("finalizers") or ())
    if backup.backup_options is None:
        require_archived(old)
    elif _is_available(old) and not held:
        print_note(f"{name} is available, so it will be backed up before it is deleted")
        manifest = build_backup(old, backup.backup_options["destination"])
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
    name, spec = old["metadata"]["name"], effective_spec(old)
    if spec.get("tls") is None or spec.get("storage", {}).get("retention", {}).get("whenDeleted") != "Delete":
        return
    patch = json.dumps({"spec": {"storage": {"retention": {"whenDeleted": "Retain"}}}})
    kubectl.change("patch", f"{CLUSTERS}/{name}", "--type=merge", "-p", patch)
    end = time.monotonic() + OPERATOR_SECONDS
    while time.monotonic() < end and not names.is_paused(old["metadata"].get("annotations")):
        clusters = read_objects(kubectl, CLUSTERS, name)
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


def _report_quarantines(objects: tuple[ReadOnlyManifest, ...], *, yes: bool) -> None:
    """Names the quarantines that the operator has recorded on the PVCs. Raises CommandError if nobody is asked."""
    annotations = {item["metadata"]["name"]: item["metadata"].get("annotations") or {} for item in objects}
    held = [
        f"{found} on PVC {name}"
        for name in annotations
        if (found := annotations[name].get(names.QUARANTINES_ANNOTATION))
    ]
    if not held:
        return
    text = printable(
        f"no backup includes these quarantines, which may be the only copy of some data: {'; '.join(held)}"
    )
    if yes:
        remedy = (
            "Nothing was deleted. Save what you need, and then run the command without --yes, or delete the "
            f"quarantines. If their member is down, remove the PVC's annotation {names.QUARANTINES_ANNOTATION} instead"
        )
        raise CommandError(f"{text}. {remedy}", reason="in_the_way")
    print_note(f"warning: {text}")


def _confirm(
    name: str, old: tuple[ReadOnlyManifest, ...], claims: list[str], *, prompt: bool, from_archive: bool
) -> None:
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
        elif from_archive:
            print_note(
                f"stop your applications first. The current data of {name} stays in its archive, except for the writes "
                "of the last seconds"
            )
        else:
            print_note(
                f"stop your applications first. {name} will be backed up, but any data written after that backup "
                "starts will be lost"
            )
    if claims:
        print_note(f"these PersistentVolumeClaims will be deleted with their data: {', '.join(claims)}")
    if not from_archive:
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
    while left := read_objects(kubectl, *what):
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


def _find_available_condition(cluster: ReadOnlyManifest) -> Condition | None:
    conditions = Status.model_validate(cluster.get("status") or {}).conditions
    return next((condition for condition in conditions if condition.type == "Available"), None)


def _is_available(cluster: ReadOnlyManifest) -> bool:
    condition = _find_available_condition(cluster)
    return condition is not None and serves_reads(condition)
