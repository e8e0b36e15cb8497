"""Implements `kubectl raft recover` and `kubectl raft detach`.

`recover` asks the operator to create a new cluster from the data of the surviving members, and waits for the result.
`detach` makes the same request for a cluster that is a copy of another cluster.

These commands leave all recovery decisions, and all requests to the members, to the operator. See safety rule 37
(quorum recovery) in docs/development/safety-rules.md. The request is stored in an annotation, so the command can be
interrupted and run again. The command removes the annotation when the recovery is complete.
"""

import time
from collections.abc import Callable, Mapping
from typing import Annotated

import typer

from oarlock.base.stdio import printable
from oarlock.cli.backup.revision_options import BumpRevisionOption, MinRevisionOption
from oarlock.cli.inputs import stdin_is_terminal
from oarlock.cli.options import OutputOption
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock_kubectl.kubectl import CLUSTERS, Kubectl
from oarlock_kubectl.observe import find_cluster
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NameArgument, NamespaceOption, connect
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.status import RecoveryStatus, Status

PAUSE_SECONDS = 2.0
COPIED, RESTORED = "Copied", "VolumesRestored"  # reasons of the Degraded condition

YesOption = Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")]
TimeoutOption = Annotated[
    float, typer.Option(help="Maximum time to wait. A timeout does not stop the operator.", min=1.0)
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
    cluster = find_cluster(kubectl, name)
    tracker = RecoveryTracker(
        kubectl, cluster["metadata"]["name"], cluster["metadata"]["uid"], time.monotonic() + timeout
    )
    if cancelling:
        _cancel(tracker, cluster, output)
    else:
        _request_recovery(tracker, cluster, _explain_unneeded, output, jump, prompt=not yes)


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

    A copy does not serve clients until it is detached. The detached cluster gets a new cluster ID and its own cluster
    token and CA, and its revision number jumps ahead. The original cluster is not contacted. You can interrupt the
    command and run it again.

    Example:

      kubectl raft detach three -n staging
    """
    kubectl = connect(namespace, context, kubeconfig)
    meta = find_cluster(kubectl, name)["metadata"]
    tracker = RecoveryTracker(kubectl, meta["name"], meta["uid"], time.monotonic() + timeout)
    if not names.is_paused(meta.get("annotations")):
        tracker.until(_is_identified)
    jump = RevisionJump(bump_revision or 0, min_revision or 0)
    _request_recovery(tracker, find_cluster(kubectl, meta["name"]), _explain_not_a_copy, output, jump, prompt=not yes)


def _request_recovery(
    tracker: RecoveryTracker,
    cluster: ReadOnlyManifest,
    refusal: Callable[[ReadOnlyManifest], str],
    output: Output,
    jump: RevisionJump,
    *,
    prompt: bool,
) -> None:
    """Requests a recovery unless one is in progress, and waits until it finishes. Raises CommandError."""
    recovery = _parse_status(cluster).recovery
    if recovery is None or recovery.outcome:
        if why := _explain_paused(cluster) or refusal(cluster):
            raise CommandError(why, reason="not_needed")
        preset = cluster["metadata"].get("annotations") or {}
        options = {name: preset[name] for name in names.JUMP_ANNOTATIONS if name in preset and recovery is None}
        _confirm(cluster, prompt=prompt)
        tracker.annotate(None)  # An earlier request may still be set, and the operator runs each request only once.
        tracker.until(lambda status: status.recovery is None)
        tracker.annotate(tracker.uid, options | _jump_annotations(jump))
    elif not _jump_annotations(jump).items() <= (cluster["metadata"].get("annotations") or {}).items():
        why = (
            "a recovery with different revision options is in progress: omit the options, or cancel the recovery first"
        )
        raise CommandError(why, USAGE)
    final_status = tracker.until(lambda status: status.recovery is not None and bool(status.recovery.outcome))
    tracker.annotate(None)
    assert final_status.recovery is not None, "the wait ends only when the recovery has an outcome"
    if final_status.recovery.outcome != "Recovered":
        print_note("enough members came back to form a quorum, so no recovery was needed and no data was lost")
    print_change(final_status.cluster_id, _summarize_recovery(final_status.recovery, final_status.cluster_id), output)


def _jump_annotations(jump: RevisionJump) -> dict[str, str]:
    return {name: str(value) for name, value in zip(names.JUMP_ANNOTATIONS, jump, strict=True) if value}


class RecoveryTracker:
    """Sets the recovery annotation of one RaftCluster, and follows the status that the operator reports."""

    def __init__(self, kubectl: Kubectl, name: str, uid: str, end: float):
        self.name, self.uid = name, uid
        self._kubectl, self._deadline, self._last_message = kubectl, end, ""

    def annotate(self, value: str | None, options: Mapping[str, str] | None = None) -> None:
        """Sets the recovery annotation and its `options`, or removes them if `value` is None. Raises CommandError."""
        desired = {names.RECOVER_ANNOTATION: value, **dict.fromkeys(names.JUMP_ANNOTATIONS), **(options or {})}
        changes = [f"{name}-" if text is None else f"{name}={text}" for name, text in desired.items()]
        self._kubectl.change("annotate", f"{CLUSTERS}/{self.name}", *changes, "--overwrite")

    def until(self, reached: Callable[[Status], bool]) -> Status:
        """Waits until the status satisfies `reached`, and prints the operator's progress. Raises CommandError."""
        while True:
            cluster = find_cluster(self._kubectl, self.name)
            if cluster["metadata"]["uid"] != self.uid:
                raise CommandError(f"{self.name} was deleted and re-created during this command", reason="not_found")
            status = _parse_status(cluster)
            if reached(status):
                return status
            now = _describe_condition(status, "Progressing")
            if now != self._last_message:
                print_note(printable(now))
            self._last_message = now
            if time.monotonic() > self._deadline:
                why = f"timed out, but the operator keeps working. Run the same command again to keep waiting. {now}"
                raise CommandError(why, UNKNOWN, reason="timeout")
            time.sleep(PAUSE_SECONDS)


def _cancel(tracker: RecoveryTracker, cluster: ReadOnlyManifest, output: Output) -> None:
    before = _parse_status(cluster)
    tracker.annotate(None)
    after = tracker.until(lambda status: status.recovery is None)
    if before.recovery is not None and after.cluster_id not in ("", before.recovery.cluster_id):
        raise CommandError(
            f"it is too late to cancel: the cluster was already recovered, with the cluster ID {after.cluster_id}",
            reason="recovered",
        )
    print_note("the recovery is canceled: the cluster was not recovered, and no member remains frozen")
    print_change("", {"name": tracker.name, "cluster_id": after.cluster_id}, output)


def _confirm(cluster: ReadOnlyManifest, *, prompt: bool) -> None:
    """Prints the cluster's state and what may be lost. With `prompt`, raises CommandError unless the user confirms."""
    name, status = cluster["metadata"]["name"], _parse_status(cluster)
    if _find_reason(status, "Degraded") in (COPIED, RESTORED):
        print_note(printable(_describe_condition(status, "Degraded")))
        print_note(
            "the data on the newest readable volume will be kept, and the data on the other volumes will be "
            "quarantined (moved to a separate directory). Revision numbers will jump ahead"
        )
        question = f"Turn {name} into a new cluster with this data? This cannot be undone"
    else:
        print_note(printable(_describe_condition(status, "Available")))
        print_note("if a write was stored only on the lost members, it will be lost")
        question = f"Recover {name} from the remaining members? This cannot be undone"
    if not prompt:
        return
    if not stdin_is_terminal():
        raise CommandError("stdin is not a terminal, so this cannot be confirmed: add --yes", USAGE)
    if not typer.confirm(question, err=True):
        raise CommandError("the recovery was not confirmed, so nothing was changed", reason="declined")


def _explain_unneeded(cluster: ReadOnlyManifest) -> str:
    """Returns why a recovery is impossible or unnecessary, or an empty string if a recovery may help."""
    name, available = cluster["metadata"]["name"], _describe_condition(_parse_status(cluster), "Available")
    if _find_reason(_parse_status(cluster), "Degraded") in (COPIED, RESTORED):
        return ""
    if available.startswith("DataLost"):
        return f"{name} has no data left to recover from. {available}"
    if not available.startswith(("QuorumLost", "QuorumUncertain", "SplitIdentity", "ForeignVolumes")):
        return f"{name} has not lost its quorum, so it does not need a recovery. {available}"
    return ""


def _explain_not_a_copy(cluster: ReadOnlyManifest) -> str:
    name, status = cluster["metadata"]["name"], _parse_status(cluster)
    if _find_reason(status, "Degraded") == COPIED:
        return ""
    description = _describe_condition(
        status, "Degraded" if _find_reason(status, "Degraded") == RESTORED else "Available"
    )
    return f"{name} is not reported as a copy of another cluster, so nothing was detached. {description}"


def _explain_paused(cluster: ReadOnlyManifest) -> str:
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
    return _find_reason(status, "Available") not in ("", "QuorumUncertain", "AwaitingBootstrap", "ForeignVolumes")


def _find_reason(status: Status, kind: str) -> str:
    return next((condition.reason for condition in status.conditions if condition.type == kind), "")


def _describe_condition(status: Status, kind: str) -> str:
    condition = next((candidate for candidate in status.conditions if candidate.type == kind), None)
    return (
        f"{condition.reason}: {condition.message}"
        if condition is not None
        else "The operator has not reported a status yet."
    )


def _parse_status(cluster: ReadOnlyManifest) -> Status:
    return Status.model_validate(cluster.get("status") or {})


def _summarize_recovery(recovery: RecoveryStatus, cluster_id: str) -> dict[str, object]:
    return {
        "outcome": recovery.outcome,
        "cluster_id": cluster_id,
        "recovered_from": recovery.cluster_id,
        "lost_members": list(recovery.lost),
    }
