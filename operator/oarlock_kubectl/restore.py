"""`kubectl raft restore`: a RaftCluster that begins with a stored backup.

Rules of this module: the operator restores, and this only follows it. What is in the way goes if a person says so, for
a RaftBackup that was read back, and not before the manifest of what comes in its place is in a file. It can be
repeated.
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
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, say, show_change
from oarlock.stdio import printable
from oarlock_kubectl.backup import order, wait
from oarlock_kubectl.kubectl import BACKUPS, CLUSTERS, Kubectl, Manifest, lacking
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NamespaceOption, connect, object_name
from oarlock_kubectl.recover import Follower
from oarlock_operator import names
from oarlock_operator.api.status import Condition, RestoreStatus, Status

PAUSE_SECONDS = 2.0
SIZE = ("replicas", "image", "storage", "resources", "pod")
"""What a copy has in common with the cluster that was backed up; the rest of the spec may hold names of that one."""


def _source(source: str) -> str | None:
    return source if "://" in source else object_name(source)


def restore(
    name: Annotated[
        str,
        typer.Argument(help="Name of the RaftCluster that begins with it.", show_default=False, callback=object_name),
    ],
    source: Annotated[
        str,
        typer.Option(
            "--from",
            help="A RaftBackup, or where one is stored: pvc://CLAIM/DIRECTORY or s3://BUCKET/DIRECTORY.",
            callback=_source,
        ),
    ],
    prefix: Annotated[str, typer.Option(help="Restore only keys that begin with this.")] = "",
    keep_tokens: Annotated[bool, typer.Option("--keep-tokens", help="Tokens of clients stay valid.")] = False,
    endpoint: Annotated[str, typer.Option(help="For s3://, URL of the service; Amazon's when absent.")] = "",
    region: Annotated[str, typer.Option(help="For s3://, its region.")] = "",
    credentials: Annotated[str, typer.Option(help="For s3://, the Secret with its credentials.")] = "",
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask before something is deleted.")] = False,
    timeout: Annotated[float, typer.Option(help="Seconds to follow it, at most.", min=1.0)] = 1800.0,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Begin a RaftCluster with a backup, and wait until it serves.

    A new name gets a copy. Under the name of a cluster that is there, or whose volumes are, it says what is in the way,
    and asks before it deletes that; the new cluster has the old one's spec.

    Examples:

      kubectl raft restore three --from nightly-29438910

      kubectl raft restore copy --from s3://backups/three/20261221T013000Z-1a2b3c4d --credentials s3 --prefix app/
    """
    kubectl, end = connect(namespace, context, kubeconfig), time.monotonic() + timeout
    source, prefix = argument_text(source, "--from"), argument_text(prefix, "--prefix")
    s3 = {"endpoint": endpoint, "region": region, "credentialsSecretName": credentials}
    backup = None if "://" in source else _backup(kubectl, source)
    place = located(source, s3) if backup is None else stored(backup)
    wanted = {**place, "keyPrefix": prefix, "keepTokens": keep_tokens}
    old = _read(kubectl, CLUSTERS, name)
    cluster = old[0] if old and begins(old[0], wanted) else None
    before = Status.model_validate((cluster or {}).get("status") or {}).restore
    if cluster is None:
        of = backup["spec"]["cluster"]["name"] if backup is not None else ""
        like = old or (_read(kubectl, CLUSTERS, of) if of else ())
        made = manifest(name, wanted, like[0] if like else None)
        part = f"the keys below {prefix} of " if prefix else ""
        say(f"{name} begins with {part}{source if backup is None else _about(backup)}")
        cluster = _make(kubectl, made, old, backup=backup, yes=yes, end=end)
    done = Follower(kubectl, name, cluster["metadata"]["uid"], end).until(lambda status: _ended(status, before))
    told = done.restore
    if told is not None and told.reason == "RestoreFailed":
        raise CommandError(told.message, reason="restore_failed")
    result = told.model_dump(include={"location", "keys", "revision"}) if told is not None else {}
    say(f"{name} serves, with {result.get('keys', 'all')} keys of the backup")
    show_change("", {"name": name, "cluster_id": done.cluster_id, **result}, output)


# -- what is asked for: pure -------------------------------------------------------------------------------------------


def stored(backup: Manifest) -> dict[str, Any]:
    """Where a RaftBackup is, as `spec.bootstrap.restore` has it. Raises CommandError for one that is none."""
    status, name = backup.get("status") or {}, backup["metadata"]["name"]
    if "deletionTimestamp" in backup["metadata"]:
        raise CommandError(f"the RaftBackup {name} is being deleted: choose another one", reason="no_backup")
    told = next((one for one in status.get("conditions", ()) if one["type"] == "Succeeded"), None)
    if told is None or told["status"] != "True":
        why = f"{told['reason']}: {told['message']}" if told is not None else "it has not begun"
        raise CommandError(f"the RaftBackup {name} is no whole backup. {why}", reason="no_backup")
    directory, to = _directory(status["location"]), backup["spec"]["destination"]
    account = backup["spec"].get("serviceAccountName")
    place = (
        {"s3": {**to["s3"], "prefix": directory}}
        if to.get("s3")
        else {"persistentVolumeClaim": {**to["persistentVolumeClaim"], "path": directory}}
    )
    return {**place, **({"serviceAccountName": account} if account else {})}


def located(location: str, s3: Mapping[str, str]) -> dict[str, Any]:
    """The same of a location, as `status.location` of a RaftBackup has it. Raises CommandError."""
    kind, _, rest = location.partition("://")
    root, directory = rest.partition("/")[0], _directory(location)
    if kind not in ("pvc", "s3") or not root or not directory:
        raise CommandError(
            f"{location} is no place of a backup: write pvc://CLAIM/DIRECTORY or s3://BUCKET/DIRECTORY", USAGE
        )
    if kind == "pvc":
        return {"persistentVolumeClaim": {"claimName": root, "path": directory}}
    return {"s3": {"bucket": root, "prefix": directory, **{key: value for key, value in s3.items() if value}}}


def _directory(location: str) -> str:
    return location.partition("://")[2].partition("/")[2].strip("/")


def manifest(name: str, wanted: Mapping[str, Any], like: Manifest | None) -> dict[str, Any]:
    """`like`: the cluster in whose place it comes, or the one that was backed up."""
    meta: dict[str, Any] = {"name": name}
    spec = dict(like["spec"]) if like is not None else {}
    if like is not None and like["metadata"]["name"] == name:
        before = like["metadata"]
        notes = {key: value for key, value in (before.get("annotations") or {}).items() if names.GROUP not in key}
        meta |= {"labels": before.get("labels") or {}, "annotations": notes}
        spec.pop("hibernated", None)
    else:
        spec = {key: value for key, value in spec.items() if key in SIZE}
    spec["bootstrap"] = {"restore": dict(wanted)}
    return {"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": spec}


def begins(cluster: Manifest, wanted: Mapping[str, Any]) -> bool:
    """Is it about to begin with this very backup, as an earlier run of this command has asked?"""
    there = (cluster["spec"].get("bootstrap") or {}).get("restore") or {}
    founded = ((cluster.get("status") or {}).get("bootstrap") or {}).get("clusterID")
    return not founded and "deletionTimestamp" not in cluster["metadata"] and _covers(there, wanted)


def _covers(there: Any, wanted: Any) -> bool:
    """The API server adds what is left out."""
    if isinstance(wanted, Mapping):
        return isinstance(there, Mapping) and all(_covers(there.get(key), value) for key, value in wanted.items())
    return bool(there == wanted)


def _ended(status: Status, before: RestoreStatus | None) -> bool:
    """`before`: what stood there when this command began to follow; a failure that is known may be mended by now."""
    told = status.restore
    if told is None or told.reason == "Restoring":  # members may serve before the operator has read the result
        return False
    failed = told.reason == "RestoreFailed" and told != before
    return failed or any(one.type == "Available" and one.status == "True" for one in status.conditions)


def _available(cluster: Manifest) -> Condition | None:
    conditions = Status.model_validate(cluster.get("status") or {}).conditions
    return next((one for one in conditions if one.type == "Available"), None)


def _serves(cluster: Manifest) -> bool:
    told = _available(cluster)
    return told is not None and told.status == "True"


def _about(backup: Manifest) -> str:
    status = backup["status"]
    size = status.get("sizeBytes", 0) / 2**20
    return f"{backup['metadata']['name']}, taken at {status.get('startTime', 'an unknown time')}, {size:.1f} MiB"


# -- what is done ------------------------------------------------------------------------------------------------------


def _read(kubectl: Kubectl, *what: str) -> tuple[Manifest, ...]:
    """Raises CommandError, also where a right is missing."""
    found = kubectl.get(*what)
    if found.denied:
        raise lacking(found.denied)
    return found.items


def _backup(kubectl: Kubectl, name: str) -> Manifest:
    found = _read(kubectl, BACKUPS, name)
    if not found:
        text = f"there is no RaftBackup {name} in this namespace: kubectl get raftbackups; or say where it is stored"
        raise CommandError(text, reason="not_found")
    return found[0]


def _make(
    kubectl: Kubectl, made: Manifest, old: tuple[Manifest, ...], *, backup: Manifest | None, yes: bool, end: float
) -> Manifest:
    """`backup`: None where there is no record that it is whole. Raises CommandError, and has then deleted nothing, or
    has said how to go on."""
    name = made["metadata"]["name"]
    everything = ("pods,persistentvolumeclaims", "-l", f"{names.CLUSTER_LABEL}={name}")
    there = _read(kubectl, *everything)
    claims = [one["metadata"]["name"] for one in there if one["kind"] == "PersistentVolumeClaim"]
    if not old and backup is not None and backup["spec"]["cluster"]["name"] == name:
        _check_spec(name)
    if not old and not claims:
        return kubectl.create(made)
    if backup is None:  # a typing error would cost what is left of the old data
        text = (
            f"{name} or its volumes still exist, and no RaftBackup says that this backup is whole: restore it under "
            "another name first"
        )
        raise CommandError(text, reason="in_the_way")
    trial = {**made, "metadata": {"generateName": "restore-"}}
    kubectl.create(trial, "--dry-run=server")  # else it would be refused when the old one is gone
    _confirm(name, old, claims, ask=not yes)
    where = {"namespace": (*old, *there)[0]["metadata"]["namespace"]}
    old = _read(kubectl, CLUSTERS, name) if old else old  # a person may have taken long to answer
    if old:
        _save(kubectl, old[0], backup, end)
    now = _backup(kubectl, backup["metadata"]["name"])  # it may have become too old meanwhile, and be gone
    if now["metadata"].get("uid") != backup["metadata"].get("uid"):
        raise CommandError("the RaftBackup has been replaced meanwhile; nothing was deleted", reason="no_backup")
    stored(now)
    with tempfile.NamedTemporaryFile("w", prefix=f"{name}-", suffix=".json", delete=False) as file:
        json.dump({**made, "metadata": made["metadata"] | where}, file, indent=1)
    say(f"if this command breaks off before {name} is there again: kubectl create -f {file.name}")
    if old:
        kubectl.change("delete", f"{CLUSTERS}/{name}", "--wait=false")
        _until_gone(kubectl, end, CLUSTERS, name)
    _until_gone(kubectl, end, *everything)
    created = kubectl.create(made)
    Path(file.name).unlink()
    return created


def _check_spec(name: str) -> None:
    """Raises CommandError where an earlier run has left the old cluster's spec, which only that file has."""
    files = sorted(Path(tempfile.gettempdir()).glob(f"{name}-{'?' * 8}.json"))
    if files:
        text = (
            f"an earlier restore of {name} broke off: kubectl create -f {files[-1]} goes on, with the old spec. "
            "To begin with the defaults instead, delete that file"
        )
        raise CommandError(text, reason="broken_off")
    say(f"the old RaftCluster {name} is gone, and its spec with it: the new one has the defaults")


def _save(kubectl: Kubectl, old: Manifest, backup: Manifest, end: float) -> None:
    """A cluster that serves has a backup before it goes, in the same place; one that does not cannot be waited for."""
    name, required = old["metadata"]["name"], old["spec"].get("finalBackup") == "Required"
    held = required and names.FINAL_FINALIZER in (old["metadata"].get("finalizers") or ())  # else nothing waits for it
    if _serves(old) and not held:
        say(f"{name} serves, and is backed up before it goes")
        asked = order(name, backup["spec"]["destination"])
        if account := backup["spec"].get("serviceAccountName"):
            asked["spec"]["serviceAccountName"] = account
        made = kubectl.create(asked)["metadata"]["name"]
        told = wait(lambda: kubectl.get(BACKUPS, made).items, made, end - time.monotonic())
        say(f"{made} is stored at {told['location']}")
    if required and not _serves(old):
        patch = json.dumps({"spec": {"finalBackup": "None"}})
        kubectl.change("patch", f"{CLUSTERS}/{name}", "--type=merge", "-p", patch)


def _confirm(name: str, old: tuple[Manifest, ...], claims: list[str], *, ask: bool) -> None:
    """Says what is in the way. Raises CommandError unless a person agrees that it goes."""
    for one in old:
        told = _available(one)
        say(
            printable(f"in the way: the RaftCluster {name}. {f'{told.reason}: {told.message}' if told else ''}".strip())
        )
        if not _serves(one):
            say("it does not serve, so that no last backup can be taken. If it hibernates, let it resume first")
    if claims:
        say(f"in the way: the volumes {', '.join(claims)}, with the data on them")
    say(f"the backup was whole when it was taken; to be sure that it still is, restore it as {name}-copy first")
    if not ask:
        return
    if not stdin_is_terminal():
        raise CommandError("nobody can be asked here: add --yes to delete that", USAGE)
    if not typer.confirm("Delete that, and restore the backup in its place? This cannot be undone", err=True):
        raise CommandError("nothing was deleted or restored", reason="declined")


def _until_gone(kubectl: Kubectl, end: float, *what: str) -> None:
    """Claims are deleted, also those that a StatefulSet has made anew meanwhile; the rest goes by itself. Says what the
    operator does: a last backup may be asked for. Raises CommandError."""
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
        now = now or f"waiting until {', '.join(one['metadata']['name'] for one in left)} are gone"
        if now != said:
            say(printable(now))
        said = now
        if time.monotonic() > end:
            raise CommandError(f"not done yet: {now}", UNKNOWN, reason="timeout")
        time.sleep(PAUSE_SECONDS)
