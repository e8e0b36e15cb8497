"""Defines a finding of `doctor`: a problem, the evidence for it, and the commands that help to fix it."""

from __future__ import annotations

from dataclasses import dataclass

from oarlock_kubectl.observed_state import ObservedCluster


@dataclass(frozen=True, slots=True)
class Finding:
    """A problem. `code` identifies it for scripts, and `section` points to the documentation about it."""

    code: str
    what: str
    why: str
    commands: tuple[str, ...]
    section: str


def format_kubectl(observed: ObservedCluster, command: str) -> str:
    """Returns a kubectl command line for the cluster's namespace."""
    return f"kubectl -n {observed.namespace} {command}"


def format_kubectl_raft(observed: ObservedCluster, verb: str) -> str:
    """Returns a `kubectl raft` command line for this cluster."""
    return f"kubectl raft {verb} {observed.name} -n {observed.namespace}"
