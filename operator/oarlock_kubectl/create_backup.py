"""`kubectl raft backup`: a RaftBackup that is taken now, on a volume or where the schedule keeps its backups."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from typing import Annotated, Any

import typer

from oarlock.cli.options import OutputOption
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock_kubectl.kubectl import BACKUPS, Kubectl, Manifest, missing_permission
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

SCHEDULES = f"{names.SCHEDULE_PLURAL}.{names.GROUP}"
LOOK_SECONDS = 2.0


def backup(
    name: NameArgument = None,
    claim: Annotated[
        str,
        typer.Option(help="Keep it on this PersistentVolumeClaim, of the cluster's namespace.", callback=optional_name),
    ] = "",
    schedule: Annotated[
        str, typer.Option(help="Keep it where this RaftBackupSchedule keeps its backups.", callback=optional_name)
    ] = "",
    timeout: Annotated[float, typer.Option(help="How long to wait for it, in seconds.", min=1.0)] = 3600.0,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Back a cluster up now, and wait until the backup has been read back.

    Without an option it goes to where the cluster's schedule keeps its backups.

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


def taking(spec: Manifest) -> dict[str, Any]:
    """Returns the fields of a RaftBackup's or a schedule's spec that a Job needs to reach the same store."""
    return {field: spec[field] for field in ("destination", "serviceAccountName", "job") if spec.get(field)}


def destination(schedules: Sequence[Manifest], cluster: str) -> Manifest:
    """Where the schedules of this cluster keep their backups. Raises CommandError unless all say the same."""
    ours = {
        one["metadata"]["name"]: one["spec"]["destination"]
        for one in schedules
        if one["spec"]["cluster"]["name"] == cluster
    }
    places = list(ours.values())
    if not places:
        raise CommandError(f"{cluster} has no such schedule: say where with --claim, or apply a RaftBackup", USAGE)
    if any(place != places[0] for place in places):
        text = f"the schedules of {cluster} keep backups in several places: --schedule names one of {', '.join(ours)}"
        raise CommandError(text, USAGE)
    return dict(places[0])


def order(cluster: str, place: Manifest) -> dict[str, Any]:
    return {
        "apiVersion": names.API_VERSION,
        "kind": names.BACKUP_KIND,
        "metadata": {"generateName": f"{cluster}-"},
        "spec": {"cluster": {"name": cluster}, "destination": place},
    }


def wait(
    look: Callable[[], Sequence[Manifest]],
    name: str,
    seconds: float,
    monotonic: Callable[[], float] = time.monotonic,
    sleep: Callable[[float], None] = time.sleep,
) -> dict[str, Any]:
    """What its status says once it has succeeded. Raises CommandError where it fails, is deleted, or takes too long."""
    deadline, said = monotonic() + seconds, ""
    while True:
        status = _status(look, name)
        for one in status.get("conditions", ()):
            if one["type"] != "Succeeded":
                continue
            if one["status"] == "True":
                return {key: status.get(key) for key in ("location", "sizeBytes", "sha256")}
            if one["status"] == "False":
                raise CommandError(f"the backup has failed. {one['reason']}: {one['message']}", reason="backup_failed")
            if one["message"] != said:
                said = one["message"]
                print_note(f"{name}: {said}")
        if monotonic() > deadline:
            sent = status.get("transferredBytes", 0) / 2**20
            text = f"{name} goes on without this command, and has sent {sent:.0f} MiB: kubectl get raftbackup {name}"
            raise CommandError(text, UNKNOWN, reason="no_answer")
        sleep(LOOK_SECONDS)


def _status(look: Callable[[], Sequence[Manifest]], name: str) -> Manifest:
    """An API server that is away for a moment ends no backup. Raises CommandError where it was deleted."""
    try:
        found = look()
    except CommandError as e:
        print_note(f"{e}; the backup goes on")
        return {}
    if not found:
        raise CommandError(f"RaftBackup {name} was deleted before its end", UNKNOWN)
    return found[0].get("status") or {}
