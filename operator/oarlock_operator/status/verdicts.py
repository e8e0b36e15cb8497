"""Defines the result of a condition's rule, and the messages that several rules share. This module is pure."""

from typing import NamedTuple

from oarlock.cluster import problems
from oarlock.cluster.problems import Problem
from oarlock.wire.health_rules import Symptom, examine_commits, examine_partial_failures, examine_storage

from .. import names
from ..diagnosis.diagnose import Diagnosis, iter_statuses
from ..diagnosis.hibernation import list_terminating_claims
from ..diagnosis.pod_diagnostics import describe_unreachable
from ..remedies import advise_on_stuck_pod, format_expansion_command
from ..resources.pvc import describe_expansion
from ..state.observed import ObservedState, Volume

HIBERNATED = "The cluster is hibernated. No member is running, and all volumes are kept."


class Verdict(NamedTuple):
    """A `status` of None means Unknown."""

    status: bool | None
    reason: str
    message: str


def join(*sentences: str) -> str:
    return " ".join(filter(None, sentences))


def report(problem: Problem, *evidence: str) -> Verdict:
    """Returns the verdict for the condition Degraded. Its message ends with the remedy from the catalog."""
    return Verdict(True, problem.reasons[0], join(*evidence, problem.on_kubernetes))


def list_storage_symptoms(world: ObservedState, problem: Problem) -> list[Symptom]:
    symptoms = (symptom for _, status in iter_statuses(world) for symptom in examine_storage(status))
    return [symptom for symptom in symptoms if symptom.problem is problem]


def list_partial_failures(world: ObservedState) -> list[Symptom]:
    return examine_partial_failures(status for _, status in iter_statuses(world))


def describe_partial_failures(world: ObservedState) -> str:
    """Names each member that has trouble with its disk, CPU or network, and then gives the remedies."""
    symptoms = list_partial_failures(world)
    remedies = dict.fromkeys(symptom.problem.on_kubernetes for symptom in symptoms)
    return join(*(symptom.text for symptom in symptoms), *remedies)


def describe_commit_stall(world: ObservedState, diagnosis: Diagnosis) -> str:
    leading = diagnosis.leader.status if diagnosis.leader is not None else None
    stall = examine_commits(leading, (status for _, status in iter_statuses(world)))
    if stall is None:
        return ""
    causes = join(describe_partial_failures(world), describe_full_disks(world, diagnosis))
    return join(stall.text, causes or stall.problem.on_kubernetes, describe_unreachable(world))


def describe_full_disks(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Names the members that lack space, and the remedy. The free space is omitted, because it changes constantly."""
    symptoms, cluster = list_storage_symptoms(world, problems.DISK_FULL), world.cluster
    if not symptoms:
        return ""
    command = format_expansion_command(cluster.name, cluster.namespace, cluster.spec.storage.size)
    remedy = (
        describe_expansions(world, diagnosis)
        or f"{problems.DISK_FULL.on_kubernetes} To double the size, run: {command}"
    )
    return join(*(symptom.text for symptom in symptoms), remedy)


def describe_stuck_pods(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Gives the command for each Pod that cannot terminate, unless it keeps a member's PVC from being deleted."""
    cluster, sentences = world.cluster, []
    held = list_terminating_claims(world, diagnosis.configuration)
    for pod in world.pods:
        if pod.terminating and pod.is_overdue(world.now) and names.claim(cluster.name, pod.ordinal) not in held:
            deletion = advise_on_stuck_pod(pod.name, cluster.namespace, pod.node, pod.finalizers)
            effect = ", which delays the scale-in" if 0 < diagnosis.replicas <= pod.ordinal else ""
            sentences.append(f"Pod {pod.name} cannot terminate{effect}. {deletion.sentence}")
    return join(*sentences)


def list_used_volumes(world: ObservedState, diagnosis: Diagnosis) -> list[Volume]:
    """Returns the volumes in use. A volume is omitted if it was retained after a scale-in and no Pod mounts it."""
    mounted = {pod.ordinal for pod in world.pods}
    return [volume for volume in world.volumes if volume.ordinal < diagnosis.target or volume.ordinal in mounted]


def describe_expansions(world: ObservedState, diagnosis: Diagnosis) -> str:
    return join(*map(describe_expansion, list_used_volumes(world, diagnosis)))
