"""What `doctor` finds: a cause, the evidence, and the commands that mend it."""

from __future__ import annotations

from dataclasses import dataclass

from oarlock_kubectl.observed_state import ObservedCluster


@dataclass(frozen=True, slots=True)
class Finding:
    """`code` names it for programs; `section` is the page of the manual that says more."""

    code: str
    what: str
    why: str
    commands: tuple[str, ...]
    section: str


def on(seen: ObservedCluster, command: str) -> str:
    """As the person would type it, in the cluster's namespace."""
    return f"kubectl -n {seen.namespace} {command}"


def raft(seen: ObservedCluster, verb: str) -> str:
    """One of our own commands about this cluster."""
    return f"kubectl raft {verb} {seen.name} -n {seen.namespace}"
