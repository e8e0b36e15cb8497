"""Defines a finding of `doctor`: a problem, the evidence for it, and the commands that help to fix it."""

from dataclasses import dataclass

from oarlock.cluster.problems import Problem
from oarlock.wire.health_rules import Symptom
from oarlock_kubectl.observed_state import ObservedCluster

SECURING_GUIDE = "docs/run/security.md#secure-an-existing-cluster"


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem. `code` identifies it for scripts, and `section` points to the documentation about it."""

    code: str
    what: str
    why: str
    commands: tuple[str, ...]
    section: str
    remedy: str = ""  # usually from the catalog of problems


def finding_for(problem: Problem, what: str, why: str, *commands: str) -> Finding:
    return Finding(problem.findings[0], what, why, commands, problem.runbook, problem.on_kubernetes)


def finding_of(symptom: Symptom, *commands: str) -> Finding:
    return finding_for(symptom.problem, f"{symptom.summary}.", symptom.detail or symptom.problem.cause, *commands)


def format_kubectl(observed: ObservedCluster, command: str) -> str:
    """Returns a kubectl command line for the cluster's namespace."""
    return f"kubectl -n {observed.namespace} {command}"


def format_kubectl_raft(observed: ObservedCluster, verb: str) -> str:
    """Returns a `kubectl raft` command line for this cluster."""
    return f"kubectl raft {verb} {observed.name} -n {observed.namespace}"
