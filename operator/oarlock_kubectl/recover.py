"""Implements `kubectl raft recover` and `kubectl raft detach`.

`recover` asks the operator to create a new cluster from the data of the surviving members, and waits for the result.
`detach` makes the same request for a cluster that is a copy of another cluster.

These commands leave all recovery decisions, and all requests to the members, to the operator. See safety rule 37
(quorum recovery) in docs/development/safety-rules.md. The request is stored in an annotation, so the command can be
interrupted and run again. The command removes the annotation when the recovery is complete.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from typing import Annotated

import typer

from oarlock.cli.inputs import stdin_is_terminal
from oarlock.cli.options import OutputOption
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock.cli.revision_options import BumpRevisionOption, MinRevisionOption
from oarlock.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.stdio import printable
from oarlock_kubectl.kubectl import CLUSTERS, Kubectl
from oarlock_kubectl.observe import find
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NameArgument, NamespaceOption, connect
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.status import RecoveryStatus, Status

PAUSE_SECONDS = 2.0
COPIED, RESTORED = "Copied", "VolumesRestored"  # reasons of the Degraded condition

YesOption = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]
TimeoutOption = Annotated[
    float, typer.Option(help="Maximum time to wait, in seconds. A timeout does not stop the operator.", min=1.0)
]


def recover(
    name: NameArgument = None,
    yes: YesOption = False,
    cancelling: Annotated[
        bool,
        typer.Option(
            "--cancel", help="Cancel a requested recovery. This is possible until the new cluster is created."
        ),
    ] = False,
    bump_revision: BumpRevisionOption = None,
    min_revision: MinRevisionOption = None,
    timeout: TimeoutOption = 600.0,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Recover a cluster that has permanently lost its quorum, or whose volumes were restored.

    The command shows which disks are lost and asks for confirmation. The operator then creates a new cluster from the
    member with the most recent data, and adds the other members to that cluster. If a write was stored only on the lost
    disks, it cannot be recovered. You can interrupt the command and run it again.

    Examples:

      kubectl raft recover three

      kubectl raft recover three --cancel
    """
    jump = RevisionJump(bump_revision or 0, min_revision or 0)
    if cancelling and jump != DEFAULT_JUMP:
        raise CommandError("--bump-revision and --min-revision cannot be combined with --cancel", USAGE)
    kubectl = connect(namespace, context, kubeconfig)
    cluster = find(kubectl, name)
    follow = RecoveryTracker(
        kubectl, cluster["metadata"]["name"], cluster["metadata"]["uid"], time.monotonic() + timeout
    )
    if cancelling:
        _cancel(follow, cluster, output)
    else:
        _request(follow, cluster, _unneeded, output, jump, ask=not yes)


def detach(
    name: NameArgument = None,
    yes: YesOption = False,
    bump_revision: BumpRevisionOption = None,
    min_revision: MinRevisionOption = None,
    timeout: TimeoutOption = 600.0,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Turn a copy of a cluster into an independent cluster with the copied data.

    A copy does not serve clients until it is detached. The detached cluster gets a new cluster ID and its own admin
    token and CA, and its revision number jumps ahead. The original cluster is not contacted. You can interrupt the
    command and run it again.

    Example:

      kubectl raft detach three -n staging
    """
    kubectl = connect(namespace, context, kubeconfig)
    meta = find(kubectl, name)["metadata"]
    follow = RecoveryTracker(kubectl, meta["name"], meta["uid"], time.monotonic() + timeout)
    if not names.is_paused(meta.get("annotations")):
        follow.until(_is_identified)
    jump = RevisionJump(bump_revision or 0, min_revision or 0)
    _request(follow, find(kubectl, meta["name"]), _not_a_copy, output, jump, ask=not yes)


def _request(
    follow: RecoveryTracker,
    cluster: ReadOnlyManifest,
    refusal: Callable[[ReadOnlyManifest], str],
    output: Output,
    jump: RevisionJump,
    *,
    ask: bool,
) -> None:
    """Requests a recovery unless one is in progress, and waits until it finishes. Raises CommandError."""
    latch = _status(cluster).recovery
    if jump != DEFAULT_JUMP and _status(cluster).known_revision is None:
        why = "the operator does not support --bump-revision and --min-revision: upgrade the operator and its CRDs"
        raise CommandError(why, USAGE)
    if latch is None or latch.outcome:
        if why := _paused(cluster) or refusal(cluster):
            raise CommandError(why, reason="not_needed")
        preset = cluster["metadata"].get("annotations") or {}
        options = {name: preset[name] for name in names.JUMP_ANNOTATIONS if name in preset and latch is None}
        _confirm(cluster, ask=ask)
        follow.annotate(None)  # An earlier request may still be set, and the operator runs each request only once.
        follow.until(lambda status: status.recovery is None)
        follow.annotate(follow.uid, options | _jump_annotations(jump))
    elif not _jump_annotations(jump).items() <= (cluster["metadata"].get("annotations") or {}).items():
        why = (
            "a recovery with different revision options is in progress: omit the options, or cancel the recovery first"
        )
        raise CommandError(why, USAGE)
    done = follow.until(lambda status: status.recovery is not None and bool(status.recovery.outcome))
    follow.annotate(None)
    assert done.recovery is not None, "the wait ends only when the recovery has an outcome"
    if done.recovery.outcome != "Recovered":
        print_note("enough members came back to form a quorum, so no recovery was needed and no data was lost")
    print_change(done.cluster_id, _told(done.recovery, done.cluster_id), output)


def _jump_annotations(jump: RevisionJump) -> dict[str, str]:
    return {name: str(value) for name, value in zip(names.JUMP_ANNOTATIONS, jump, strict=True) if value}


class RecoveryTracker:
    """Sets the recovery annotation of one RaftCluster, and follows the status that the operator reports."""

    def __init__(self, kubectl: Kubectl, name: str, uid: str, end: float):
        self.name, self.uid = name, uid
        self._kubectl, self._end, self._said = kubectl, end, ""

    def annotate(self, value: str | None, options: Mapping[str, str] | None = None) -> None:
        """Sets the recovery annotation and its `options`, or removes them if `value` is None. Raises CommandError."""
        wanted = {names.RECOVER_ANNOTATION: value, **dict.fromkeys(names.JUMP_ANNOTATIONS), **(options or {})}
        changes = [f"{name}-" if text is None else f"{name}={text}" for name, text in wanted.items()]
        self._kubectl.change("annotate", f"{CLUSTERS}/{self.name}", *changes, "--overwrite")

    def until(self, reached: Callable[[Status], bool]) -> Status:
        """Waits until the status satisfies `reached`, and prints the operator's progress. Raises CommandError."""
        while True:
            cluster = find(self._kubectl, self.name)
            if cluster["metadata"]["uid"] != self.uid:
                raise CommandError(f"{self.name} was deleted and re-created during this command", reason="not_found")
            status = _status(cluster)
            if reached(status):
                return status
            now = _condition(status, "Progressing")
            if now != self._said:
                print_note(printable(now))
            self._said = now
            if time.monotonic() > self._end:
                why = f"timed out, but the operator keeps working. Run the same command again to keep waiting. {now}"
                raise CommandError(why, UNKNOWN, reason="timeout")
            time.sleep(PAUSE_SECONDS)


def _cancel(follow: RecoveryTracker, cluster: ReadOnlyManifest, output: Output) -> None:
    before = _status(cluster)
    follow.annotate(None)
    after = follow.until(lambda status: status.recovery is None)
    if before.recovery is not None and after.cluster_id not in ("", before.recovery.cluster_id):
        raise CommandError(
            f"it is too late to cancel: the cluster was already recovered, with the cluster ID {after.cluster_id}",
            reason="recovered",
        )
    print_note("the recovery is canceled: the cluster was not recovered, and no member remains frozen")
    print_change("", {"name": follow.name, "cluster_id": after.cluster_id}, output)


def _confirm(cluster: ReadOnlyManifest, *, ask: bool) -> None:
    """Prints the cluster's state and what may be lost. With `ask`, raises CommandError unless the user confirms."""
    name, status = cluster["metadata"]["name"], _status(cluster)
    if _reason(status, "Degraded") in (COPIED, RESTORED):
        print_note(printable(_condition(status, "Degraded")))
        print_note(
            "the data on the newest readable volume will be kept, and the data on the other volumes will be "
            "quarantined (moved to a separate directory). Revision numbers will jump ahead. If these volumes predate "
            "an earlier restore or recovery of the cluster, give --min-revision"
        )
        question = f"Turn {name} into a new cluster with this data? This cannot be undone"
    else:
        print_note(printable(_condition(status, "Available")))
        print_note("if a write was stored only on the lost members, it will be lost")
        question = f"Recover {name} from the remaining members? This cannot be undone"
    if not ask:
        return
    if not stdin_is_terminal():
        raise CommandError("stdin is not a terminal, so this cannot be confirmed: add --yes", USAGE)
    if not typer.confirm(question, err=True):
        raise CommandError("the recovery was not confirmed, so nothing was changed", reason="declined")


def _unneeded(cluster: ReadOnlyManifest) -> str:
    """Returns why a recovery is impossible or unnecessary, or an empty string if a recovery may help."""
    name, available = cluster["metadata"]["name"], _condition(_status(cluster), "Available")
    if _reason(_status(cluster), "Degraded") in (COPIED, RESTORED):
        return ""
    if available.startswith("DataLost"):
        return f"{name} has no data left to recover from. {available}"
    if not available.startswith(("QuorumLost", "QuorumUncertain", "SplitIdentity", "ForeignVolumes")):
        return f"{name} has not lost its quorum, so it does not need a recovery. {available}"
    return ""


def _not_a_copy(cluster: ReadOnlyManifest) -> str:
    name, status = cluster["metadata"]["name"], _status(cluster)
    if _reason(status, "Degraded") == COPIED:
        return ""
    said = _condition(status, "Degraded" if _reason(status, "Degraded") == RESTORED else "Available")
    return f"{name} is not reported as a copy of another cluster, so nothing was detached. {said}"


def _paused(cluster: ReadOnlyManifest) -> str:
    meta = cluster["metadata"]
    if not names.is_paused(meta.get("annotations")):
        return ""
    return (
        f"{meta['name']} is paused, so the operator will not act on it. First run: kubectl raft resume {meta['name']}"
    )


def _is_identified(status: Status) -> bool:
    """Returns True once the status shows that the operator has examined the data on the members' volumes.

    For example, it returns False right after a backup tool has restored the cluster's Kubernetes objects, because the
    members have not started yet.
    """
    return _reason(status, "Available") not in ("", "QuorumUncertain", "AwaitingBootstrap", "ForeignVolumes")


def _reason(status: Status, kind: str) -> str:
    return next((one.reason for one in status.conditions if one.type == kind), "")


def _condition(status: Status, kind: str) -> str:
    found = next((one for one in status.conditions if one.type == kind), None)
    return f"{found.reason}: {found.message}" if found is not None else "The operator has not reported a status yet."


def _status(cluster: ReadOnlyManifest) -> Status:
    return Status.model_validate(cluster.get("status") or {})


def _told(latch: RecoveryStatus, cluster_id: str) -> dict[str, object]:
    return {
        "outcome": latch.outcome,
        "cluster_id": cluster_id,
        "recovered_from": latch.cluster_id,
        "lost_members": list(latch.lost),
    }
