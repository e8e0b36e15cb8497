"""Implements `kubectl raft backup`, which creates a RaftBackup and waits for its result."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Annotated, Any

import typer

from oarlock.cli.options import OutputOption
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock_kubectl.kubectl import BACKUPS, Kubectl, missing_permission
from oarlock_kubectl.observe import find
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

SCHEDULES = f"{names.SCHEDULE_PLURAL}.{names.GROUP}"
LOOK_SECONDS = 2.0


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
        float, typer.Option(help="Maximum time to wait, in seconds. The backup continues after a timeout.", min=1.0)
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
    cluster = find(kubectl, name)["metadata"]["name"]
    if claim:
        asked = order(cluster, {"persistentVolumeClaim": {"claimName": claim}})
    else:
        asked = _like_schedule(kubectl, cluster, schedule)
    made = kubectl.create(asked)["metadata"]["name"]
    told = wait(lambda: kubectl.get(BACKUPS, made).items, made, timeout)
    print_change(told["location"], {"name": made, **told}, output)


def _like_schedule(kubectl: Kubectl, cluster: str, schedule: str) -> dict[str, Any]:
    found = kubectl.get(SCHEDULES, *([schedule] if schedule else []))
    if found.denied:
        raise missing_permission(found.denied)
    asked = order(cluster, destination(found.items, cluster))
    asked["spec"] |= next(taking(one["spec"]) for one in found.items if one["spec"]["cluster"]["name"] == cluster)
    return asked


def taking(spec: ReadOnlyManifest) -> dict[str, Any]:
    """Takes the spec of a RaftBackup or a schedule, and returns the fields that a Job needs to reach the store."""
    return {field: spec[field] for field in ("destination", "serviceAccountName", "job") if spec.get(field)}


def destination(schedules: Sequence[ReadOnlyManifest], cluster: str) -> ReadOnlyManifest:
    """Returns the destination of the cluster's schedules.

    Raises CommandError if the cluster has no schedule, or if its schedules have different destinations.
    """
    ours = {
        one["metadata"]["name"]: one["spec"]["destination"]
        for one in schedules
        if one["spec"]["cluster"]["name"] == cluster
    }
    places = list(ours.values())
    if not places:
        raise CommandError(
            f"{cluster} has no matching RaftBackupSchedule to take the destination from: choose a destination with "
            "--claim, or create a RaftBackup",
            USAGE,
        )
    if any(place != places[0] for place in places):
        text = f"the schedules of {cluster} have different destinations: use --schedule with one of {', '.join(ours)}"
        raise CommandError(text, USAGE)
    return dict(places[0])


def order(cluster: str, place: ReadOnlyManifest) -> dict[str, Any]:
    return {
        "apiVersion": names.API_VERSION,
        "kind": names.BACKUP_KIND,
        "metadata": {"generateName": f"{cluster}-"},
        "spec": {"cluster": {"name": cluster}, "destination": place},
    }


def wait(
    look: Callable[[], Sequence[ReadOnlyManifest]],
    name: str,
    seconds: float,
    monotonic: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> dict[str, Any]:
    """Waits until the RaftBackup succeeds, and returns the location, size and checksum of the backup.

    Raises CommandError if the RaftBackup fails, is deleted, or does not finish in time.
    """
    deadline, said = monotonic() + seconds, ""
    while True:
        status = _status(look, name)
        for one in status.get("conditions", ()):
            if one["type"] != "Succeeded":
                continue
            if one["status"] == "True":
                if one.get("reason") == "Unchecked":
                    print_note(f"warning: the RaftBackup {name} is unchecked. {one['message']}")
                return {key: status.get(key) for key in ("location", "sizeBytes", "sha256")}
            if one["status"] == "False":
                raise CommandError(
                    f"the RaftBackup {name} did not succeed. {one['reason']}: {one['message']}", reason="backup_failed"
                )
            if one["message"] != said:
                said = one["message"]
                print_note(f"{name}: {said}")
        if monotonic() > deadline:
            sent = status.get("transferredBytes", 0) / 2**20
            text = (
                f"timed out, but the backup continues and has transferred {sent:.0f} MiB so far. To check on it, run: "
                f"kubectl get raftbackup {name}"
            )
            raise CommandError(text, UNKNOWN, reason="no_answer")
        sleep(LOOK_SECONDS)


def _status(look: Callable[[], Sequence[ReadOnlyManifest]], name: str) -> ReadOnlyManifest:
    """Returns the RaftBackup's status, which is empty if the API server is unavailable.

    Raises CommandError if the RaftBackup was deleted.
    """
    try:
        found = look()
    except CommandError as e:
        print_note(f"{e}; still waiting for the backup")
        return {}
    if not found:
        raise CommandError(f"the RaftBackup {name} was deleted before it finished", UNKNOWN)
    return found[0].get("status") or {}
