"""Implements `kubectl raft backup`, which creates a RaftBackup and waits for its result."""

import time
from collections.abc import Callable, Sequence
from typing import Annotated, Any

import typer

from oarlock.cli.options import OutputOption
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock_kubectl.kubectl import BACKUPS, Kubectl, missing_permission
from oarlock_kubectl.observe import find_cluster
from oarlock_kubectl.options import (
    ContextOption,
    KubeconfigOption,
    NameArgument,
    NamespaceOption,
    connect,
    optional_name,
)
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.common_metadata import read_common, with_common

SCHEDULES = f"{names.SCHEDULE_PLURAL}.{names.GROUP}"
POLL_SECONDS = 2.0


def backup(
    name: NameArgument = None,
    claim: Annotated[
        str,
        typer.Option(
            help="Store the backup on this PersistentVolumeClaim, which must be in the cluster's namespace.",
            callback=optional_name,
        ),
    ] = "",
    schedule: Annotated[
        str,
        typer.Option(
            help="Store the backup in the destination of this RaftBackupSchedule. Ignored if --claim is given.",
            callback=optional_name,
        ),
    ] = "",
    timeout: Annotated[
        float, typer.Option(help="Maximum time to wait. The backup continues after a timeout.", min=1.0)
    ] = 3600.0,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Back up a cluster now, and wait until the backup is verified.

    Without --claim or --schedule, the backup is stored in the destination of the cluster's RaftBackupSchedule.

    Examples:

      kubectl raft backup three

      kubectl raft backup three --claim backups
    """
    kubectl = connect(namespace, context, kubeconfig)
    cluster = find_cluster(kubectl, name)
    if claim:
        manifest = build_backup(cluster, {"persistentVolumeClaim": {"claimName": claim}})
    else:
        manifest = _build_backup_like_schedule(kubectl, cluster, schedule)
    backup_name = kubectl.create(manifest)["metadata"]["name"]
    result = wait_for_backup(lambda: kubectl.get(BACKUPS, backup_name).items, backup_name, timeout)
    print_change(result["location"], {"name": backup_name, **result}, output)


def _build_backup_like_schedule(kubectl: Kubectl, cluster: ReadOnlyManifest, schedule: str) -> dict[str, Any]:
    name = cluster["metadata"]["name"]
    objects = kubectl.get(SCHEDULES, *([schedule] if schedule else []))
    if objects.denied:
        raise missing_permission(objects.denied)
    manifest = build_backup(cluster, find_destination(objects.items, name))
    manifest["spec"] |= next(
        extract_backup_options(item["spec"]) for item in objects.items if item["spec"]["cluster"]["name"] == name
    )
    return manifest


def extract_backup_options(spec: ReadOnlyManifest) -> dict[str, Any]:
    """Takes the spec of a RaftBackup or a schedule, and returns the fields that a Job needs to reach the store."""
    return {field: spec[field] for field in ("destination", "serviceAccountName", "job") if spec.get(field)}


def find_destination(schedules: Sequence[ReadOnlyManifest], cluster: str) -> ReadOnlyManifest:
    """Returns the destination of the cluster's schedules.

    Raises CommandError if the cluster has no schedule, or if its schedules have different destinations.
    """
    by_schedule = {
        schedule["metadata"]["name"]: schedule["spec"]["destination"]
        for schedule in schedules
        if schedule["spec"]["cluster"]["name"] == cluster
    }
    destinations = list(by_schedule.values())
    if not destinations:
        raise CommandError(
            f"{cluster} has no matching RaftBackupSchedule to take the destination from: choose a destination with "
            "--claim, or create a RaftBackup",
            USAGE,
        )
    if any(destination != destinations[0] for destination in destinations):
        text = (
            f"the schedules of {cluster} have different destinations: use --schedule with one of "
            f"{', '.join(by_schedule)}"
        )
        raise CommandError(text, USAGE)
    return dict(destinations[0])


def build_backup(cluster: ReadOnlyManifest, destination: ReadOnlyManifest) -> dict[str, Any]:
    name = cluster["metadata"]["name"]
    return {
        "apiVersion": names.API_VERSION,
        "kind": names.BACKUP_KIND,
        "metadata": with_common({"generateName": f"{name}-"}, read_common(cluster["spec"])),
        "spec": {"cluster": {"name": name}, "destination": destination},
    }


def wait_for_backup(
    read_backups: Callable[[], Sequence[ReadOnlyManifest]],
    name: str,
    seconds: float,
    monotonic: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> dict[str, Any]:
    """Waits until the RaftBackup succeeds, and returns the location, size and checksum of the backup.

    Raises CommandError if the RaftBackup fails, is deleted, or does not finish in time.
    """
    deadline, last_message = monotonic() + seconds, ""
    while True:
        status = _read_status(read_backups, name)
        for condition in status.get("conditions", ()):
            if condition["type"] != "Succeeded":
                continue
            if condition["status"] == "True":
                if condition.get("reason") == "Unchecked":
                    print_note(f"warning: the RaftBackup {name} is unchecked. {condition['message']}")
                return {key: status.get(key) for key in ("location", "sizeBytes", "sha256")}
            if condition["status"] == "False":
                raise CommandError(
                    f"the RaftBackup {name} did not succeed. {condition['reason']}: {condition['message']}",
                    reason="backup_failed",
                )
            if condition["message"] != last_message:
                last_message = condition["message"]
                print_note(f"{name}: {last_message}")
        if monotonic() > deadline:
            sent = status.get("transferredBytes", 0) / 2**20
            text = (
                f"timed out, but the backup continues and has transferred {sent:.0f} MiB so far. To check on it, run: "
                f"kubectl get raftbackup {name}"
            )
            raise CommandError(text, UNKNOWN, reason="no_answer")
        sleep(POLL_SECONDS)


def _read_status(read_backups: Callable[[], Sequence[ReadOnlyManifest]], name: str) -> ReadOnlyManifest:
    """Returns the RaftBackup's status, which is empty if the API server is unavailable.

    Raises CommandError if the RaftBackup was deleted.
    """
    try:
        backups = read_backups()
    except CommandError as e:
        print_note(f"{e}; still waiting for the backup")
        return {}
    if not backups:
        raise CommandError(f"the RaftBackup {name} was deleted before it finished", UNKNOWN)
    return backups[0].get("status") or {}
