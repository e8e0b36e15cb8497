"""`kubectl raft recover`: asks the operator to go on with what the last members of a cluster hold, and follows it.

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
from oarlock.cli.output import UNKNOWN, USAGE, CommandError, Output, say, show_change
from oarlock.stdio import printable
from oarlock_kubectl.kubectl import CLUSTERS, Kubectl, Manifest
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NameArgument, NamespaceOption, connect
from oarlock_kubectl.read import find
from oarlock_operator import names
from oarlock_operator.api.status import RecoveryStatus, Status

PAUSE_SECONDS = 2.0


def recover(
    name: NameArgument = None,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask before it begins.")] = False,
    cancelling: Annotated[
        bool, typer.Option("--cancel", help="Take the request back, as long as there is no new cluster.")
    ] = False,
    timeout: Annotated[float, typer.Option(help="Seconds to follow it, at most.", min=1.0)] = 600.0,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Recover a cluster that has lost its quorum for good.

    It shows which disks are lost, and asks. Then the operator lets the member with the newest data go on, and adds the
    others again. Writes that only lost members had are lost. The command can be interrupted and repeated.

    Examples:

      kubectl raft recover three

      kubectl raft recover three --cancel
    """
    kubectl = connect(namespace, context, kubeconfig)
    cluster = find(kubectl, name)
    follow = Follower(kubectl, cluster["metadata"]["name"], cluster["metadata"]["uid"], time.monotonic() + timeout)
    if cancelling:
        _cancel(follow, cluster, output)
        return
    latch = _status(cluster).recovery
    if latch is None or latch.outcome:
        if why := _unneeded(cluster):
            raise CommandError(why, reason="not_needed")
        _confirm(cluster, ask=not yes)
        follow.annotate(None)  # an earlier request may stand there still, and is carried out only once
        follow.until(lambda status: status.recovery is None)
        follow.annotate(follow.uid)
    done = follow.until(lambda status: status.recovery is not None and bool(status.recovery.outcome))
    follow.annotate(None)
    assert done.recovery is not None, "it was waited for"
    if done.recovery.outcome != "Recovered":
        say("enough members are back: nothing was recovered, and nothing is lost")
    show_change(done.cluster_id, _told(done.recovery, done.cluster_id), output)


class Follower:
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
                say(printable(now))
            self._said = now
            if time.monotonic() > self._end:
                why = f"not done yet, and the operator goes on: {now} The same command follows it"
                raise CommandError(why, UNKNOWN, reason="timeout")
            time.sleep(PAUSE_SECONDS)


def _cancel(follow: Follower, cluster: Manifest, output: Output) -> None:
    before = _status(cluster)
    follow.annotate(None)
    after = follow.until(lambda status: status.recovery is None)
    if before.recovery is not None and after.cluster_id not in ("", before.recovery.cluster_id):
        raise CommandError(f"it is too late: the cluster was recovered as {after.cluster_id}", reason="recovered")
    say("nothing is recovered, and no member is frozen any more")
    show_change("", {"name": follow.name, "cluster_id": after.cluster_id}, output)


def _confirm(cluster: Manifest, *, ask: bool) -> None:
    """Shows the evidence, and what may be lost. Raises CommandError unless a person agrees."""
    say(printable(_condition(_status(cluster), "Available")))
    say("writes that only lost members had will be lost")
    if not ask:
        return
    if not stdin_is_terminal():
        raise CommandError("nobody can be asked here: add --yes to go on", USAGE)
    question = f"Recover {cluster['metadata']['name']} from the members that are left? This cannot be undone"
    if not typer.confirm(question, err=True):
        raise CommandError("nothing was recovered", reason="declined")


def _unneeded(cluster: Manifest) -> str:
    """Why there is nothing to recover now; empty where there may be."""
    name, available = cluster["metadata"]["name"], _condition(_status(cluster), "Available")
    annotations = cluster["metadata"].get("annotations") or {}
    if names.PAUSED_ANNOTATION in annotations:
        return f"{name} is paused, and the operator does nothing: kubectl raft resume {name}"
    if available.startswith("DataLost"):
        return f"{name} has no data left to go on with. {available}"
    if not available.startswith(("QuorumLost", "QuorumUncertain", "SplitIdentity")):
        return f"{name} has not lost its quorum. {available}"
    return ""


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
