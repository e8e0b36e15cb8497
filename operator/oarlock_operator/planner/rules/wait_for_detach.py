"""Leaves a copied or restored cluster unchanged until a user requests a recovery (see `quorum_recovery.py`).

A backup tool copies the members' volumes at slightly different times. One member may therefore lack a vote or log entry
that the others recorded. A recovery solves this by creating a new cluster from one member's log, and discarding the
other logs.
"""

from ...diagnosis.copies import list_foreign_pods
from ...diagnosis.diagnose import Diagnosis
from ...state.observed import ObservedState
from ..actions import Wait

COPIED, RESTORED = "Copied", "VolumesRestored"


def await_request(world: ObservedState, diagnosis: Diagnosis) -> Wait | None:
    if diagnosis.copied_from:
        return Wait(COPIED, copied_message(world, diagnosis), blocked=True)
    return Wait(RESTORED, restored_message(world, diagnosis), blocked=True) if diagnosis.restored else None


def copied_message(world: ObservedState, diagnosis: Diagnosis) -> str:
    text = f"This cluster is a copy of {diagnosis.copied_from}. It serves no clients and does not join the original."
    if pods := ", ".join(pod.name for pod in list_foreign_pods(world)):
        return f"{text} The operator will replace the copied Pods once their init containers have finished: {pods}."
    cluster = world.cluster
    return (
        f"{text} To make it an independent cluster with the copied data, run: "
        f"kubectl raft detach {cluster.name} -n {cluster.namespace}"
    )


def restored_message(world: ObservedState, diagnosis: Diagnosis) -> str:
    cluster = world.cluster
    return (
        f"The volumes of {', '.join(sorted(diagnosis.restored))} were restored, possibly from different times, so "
        "the members' data may differ. The operator does not scale, update or repair the cluster until you run: "
        f"kubectl raft recover {cluster.name} -n {cluster.namespace}"
    )
