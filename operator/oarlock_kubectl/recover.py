"""`kubectl raft recover`: asks the operator to go on with what the last members of a cluster hold, and follows it.

`kubectl raft detach` makes the same request for a copy of another cluster.

Rules of this module: it decides nothing, and touches no member: the operator does both (docs/rules.md, 37). It can be
interrupted and repeated; the request stands in an annotation, which it takes away once it is carried out.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Annotated

import typer

from oarlock.cli.inputs import stdin_is_terminal
from oarlock.cli.options import OutputOption
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, print_change, print_note
from oarlock.stdio import printable
from oarlock_kubectl.kubectl import CLUSTERS, Kubectl, Manifest
from oarlock_kubectl.observe import find
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NameArgument, NamespaceOption, connect
from oarlock_operator import names
from oarlock_operator.api.status import RecoveryStatus, Status

PAUSE_SECONDS = 2.0
COPIED, RESTORED = "Copied", "VolumesRestored"  # reasons of the condition Degraded

YesOption = Annotated[bool, typer.Option("--yes", help="Do not ask before it begins.")]
TimeoutOption = Annotated[float, typer.Option(help="Seconds to follow it, at most.", min=1.0)]


def recover(
    name: NameArgument = None,
    yes: YesOption = False,
    cancelling: Annotated[
        bool, typer.Option("--cancel", help="Take the request back, as long as there is no new cluster.")
    ] = False,
    timeout: TimeoutOption = 600.0,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Recover a cluster that has lost its quorum for good, or whose volumes were restored.

    It shows which disks are lost, and asks. Then the operator lets the member with the newest data go on, and adds the
    others again. Writes that only lost members had are lost. The command can be interrupted and repeated.

    Examples:

      kubectl raft recover three

      kubectl raft recover three --cancel
    """
    kubectl = connect(namespace, context, kubeconfig)
    cluster = find(kubectl, name)
    follow = RecoveryTracker(
        kubectl, cluster["metadata"]["name"], cluster["metadata"]["uid"], time.monotonic() + timeout
    )
    if cancelling:
        _cancel(follow, cluster, output)
    else:
        _request(follow, cluster, _unneeded, output, ask=not yes)


def detach(
    name: NameArgument = None,
    yes: YesOption = False,
    timeout: TimeoutOption = 600.0,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Turn a copy of a cluster into an independent cluster with the copied data.

    A copy serves no clients until it is detached. It gets a new cluster id and higher revisions, and it has its own
    admin token and CA. The original is not contacted. The command can be interrupted and repeated.

    Examples:

      kubectl raft detach three -n staging
    """
    kubectl = connect(namespace, context, kubeconfig)
    meta = find(kubectl, name)["metadata"]
    follow = RecoveryTracker(kubectl, meta["name"], meta["uid"], time.monotonic() + timeout)
    if names.PAUSED_ANNOTATION not in (meta.get("annotations") or {}):
        follow.until(_is_identified)
    _request(follow, find(kubectl, meta["name"]), _not_a_copy, output, ask=not yes)


def _request(
    follow: RecoveryTracker, cluster: Manifest, refusal: Callable[[Manifest], str], output: Output, *, ask: bool
) -> None:
    """Asks the operator for a recovery unless one is running, and waits for its end. Raises CommandError."""
    latch = _status(cluster).recovery
    if latch is None or latch.outcome:
        if why := _paused(cluster) or refusal(cluster):
            raise CommandError(why, reason="not_needed")
        _confirm(cluster, ask=ask)
        follow.annotate(None)  # an earlier request may stand there still, and is carried out only once
        follow.until(lambda status: status.recovery is None)
        follow.annotate(follow.uid)
    done = follow.until(lambda status: status.recovery is not None and bool(status.recovery.outcome))
    follow.annotate(None)
    assert done.recovery is not None, "it was waited for"
    if done.recovery.outcome != "Recovered":
        print_note("enough members are back: nothing was recovered, and nothing is lost")
    print_change(done.cluster_id, _told(done.recovery, done.cluster_id), output)


class RecoveryTracker:
    """One RaftCluster, and what its operator says of it."""

    def __init__(self, kubectl: Kubectl, name: str, uid: str, end: float):
        self.name, self.uid = name, uid
        self._kubectl, self._end, self._said = kubectl, end, ""

    def annotate(self, value: str | None) -> None:
        """Raises CommandError."""
        asked = f"{names.RECOVER_ANNOTATION}-" if value is None else f"{names.RECOVER_ANNOTATION}={value}"
        self._kubectl.change("annotate", f"{CLUSTERS}/{self.name}", asked, "--overwrite")

    def until(self, reached: Callable[[Status], bool]) -> Status:
        """Says what the operator does meanwhile. Raises CommandError."""
        while True:
            cluster = find(self._kubectl, self.name)
            if cluster["metadata"]["uid"] != self.uid:
                raise CommandError(f"{self.name} was deleted, and created again", reason="not_found")
            status = _status(cluster)
            if reached(status):
                return status
            now = _condition(status, "Progressing")
            if now != self._said:
                print_note(printable(now))
            self._said = now
            if time.monotonic() > self._end:
                why = f"not done yet, and the operator goes on: {now} The same command follows it"
                raise CommandError(why, UNKNOWN, reason="timeout")
            time.sleep(PAUSE_SECONDS)


def _cancel(follow: RecoveryTracker, cluster: Manifest, output: Output) -> None:
    before = _status(cluster)
    follow.annotate(None)
    after = follow.until(lambda status: status.recovery is None)
    if before.recovery is not None and after.cluster_id not in ("", before.recovery.cluster_id):
        raise CommandError(f"it is too late: the cluster was recovered as {after.cluster_id}", reason="recovered")
    print_note("nothing is recovered, and no member is frozen any more")
    print_change("", {"name": follow.name, "cluster_id": after.cluster_id}, output)


def _confirm(cluster: Manifest, *, ask: bool) -> None:
    """Shows the evidence, and what may be lost. Raises CommandError unless a person agrees."""
    name, status = cluster["metadata"]["name"], _status(cluster)
    if _reason(status, "Degraded") in (COPIED, RESTORED):
        print_note(printable(_condition(status, "Degraded")))
        print_note("the newest readable volume is kept, the others are moved to a quarantine, and revisions jump ahead")
        question = f"Continue {name} as a new cluster with this data? This cannot be undone"
    else:
        print_note(printable(_condition(status, "Available")))
        print_note("writes that only lost members had will be lost")
        question = f"Recover {name} from the members that are left? This cannot be undone"
    if not ask:
        return
    if not stdin_is_terminal():
        raise CommandError("stdin is not a terminal, so this cannot be confirmed: add --yes", USAGE)
    if not typer.confirm(question, err=True):
        raise CommandError("nothing was recovered", reason="declined")


def _unneeded(cluster: Manifest) -> str:
    """Why there is nothing to recover now; empty where there may be."""
    name, available = cluster["metadata"]["name"], _condition(_status(cluster), "Available")
    if _reason(_status(cluster), "Degraded") in (COPIED, RESTORED):
        return ""
    if available.startswith("DataLost"):
        return f"{name} has no data left to go on with. {available}"
    if not available.startswith(("QuorumLost", "QuorumUncertain", "SplitIdentity", "ForeignVolumes")):
        return f"{name} has not lost its quorum. {available}"
    return ""


def _not_a_copy(cluster: Manifest) -> str:
    name, status = cluster["metadata"]["name"], _status(cluster)
    if _reason(status, "Degraded") == COPIED:
        return ""
    said = _condition(status, "Degraded" if _reason(status, "Degraded") == RESTORED else "Available")
    return f"{name} is not reported as a copy of another cluster, so nothing was detached. {said}"


def _paused(cluster: Manifest) -> str:
    meta = cluster["metadata"]
    if names.PAUSED_ANNOTATION not in (meta.get("annotations") or {}):
        return ""
    return f"{meta['name']} is paused, and the operator does nothing: kubectl raft resume {meta['name']}"


def _is_identified(status: Status) -> bool:
    """Right after a restore, the members have not started yet, and the operator does not know what they hold."""
    return _reason(status, "Available") not in ("", "QuorumUncertain", "AwaitingBootstrap", "ForeignVolumes")


def _reason(status: Status, kind: str) -> str:
    return next((one.reason for one in status.conditions if one.type == kind), "")


def _condition(status: Status, kind: str) -> str:
    found = next((one for one in status.conditions if one.type == kind), None)
    return f"{found.reason}: {found.message}" if found is not None else "the operator has said nothing yet"


def _status(cluster: Manifest) -> Status:
    return Status.model_validate(cluster.get("status") or {})


def _told(latch: RecoveryStatus, cluster_id: str) -> dict[str, object]:
    return {
        "outcome": latch.outcome,
        "cluster_id": cluster_id,
        "recovered_from": latch.cluster_id,
        "lost_members": list(latch.lost),
    }
