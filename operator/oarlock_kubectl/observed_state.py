"""What was read of one RaftCluster, and what that says at first sight. Pure.

What could not be read is absent, and `denied` says so: nobody may conclude from it that there is nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property
from typing import Any

from oarlock.wire.admin_models import ConfigurationModel, Role, State, StatusResponse
from oarlock_operator import names
from oarlock_operator.api.status import Condition, Status

Manifest = Mapping[str, Any]
EXEC = "pods/exec"  # in `denied`: no member was asked
LEASE_SECONDS, RELEASED_SECONDS = (
    60.0,
    15.0,
)  # an operator renews its Lease every few seconds, and releases it at its end


@dataclass(frozen=True)
class OutsideNamespace:
    """What lies outside of the cluster's namespace; only `doctor` reads it."""

    operators: tuple[Manifest, ...] = ()  # Deployments and pods
    definition: Manifest | None = None  # of RaftCluster
    nodes: tuple[Manifest, ...] = ()
    heartbeats: tuple[Manifest, ...] = ()  # Leases of the Nodes


@dataclass(frozen=True)
class ObservedCluster:
    """`statuses` are the members', by pod; `silent` says why a pod that runs gave none."""

    cluster: Manifest
    now: datetime
    pods: tuple[Manifest, ...] = ()
    claims: tuple[Manifest, ...] = ()
    budgets: tuple[Manifest, ...] = ()  # of the whole namespace
    lease: Manifest | None = None
    statuses: Mapping[str, StatusResponse] = field(default_factory=dict)
    silent: Mapping[str, str] = field(default_factory=dict)
    denied: Mapping[str, str] = field(default_factory=dict)  # by kind, as in `pods`
    around: OutsideNamespace = field(default_factory=OutsideNamespace)
    dependents: tuple[Manifest, ...] = ()  # RaftBackups, schedules and RaftUsers of any cluster; only for `doctor`

    @property
    def name(self) -> str:
        return str(self.cluster["metadata"]["name"])

    @property
    def namespace(self) -> str:
        return str(self.cluster["metadata"]["namespace"])

    @property
    def annotations(self) -> Mapping[str, str]:
        return self.cluster["metadata"].get("annotations") or {}

    @property
    def paused(self) -> bool:
        return self.annotations.get(names.PAUSED_ANNOTATION) == "true"

    @property
    def replicas(self) -> int:
        return int(self.cluster["spec"].get("replicas", 3))

    @cached_property
    def status(self) -> Status:
        """As the operator wrote it last."""
        return Status.model_validate(self.cluster.get("status") or {})

    def condition(self, kind: str) -> Condition | None:
        return next((one for one in self.status.conditions if one.type == kind), None)

    @property
    def renewed(self) -> datetime | None:
        """When an operator last renewed its Lease on this cluster, by the operator's clock."""
        told = (self.lease or {}).get("spec", {}).get("renewTime")
        return datetime.fromisoformat(told) if told else None

    @property
    def managed(self) -> bool:
        """Does an operator look after this cluster? True as well where that cannot be seen."""
        if "leases" in self.denied:
            return True
        held = bool((self.lease or {}).get("spec", {}).get("holderIdentity"))
        patience = LEASE_SECONDS if held else RELEASED_SECONDS
        return self.renewed is not None and (self.now - self.renewed).total_seconds() < patience

    # .. members ..

    @cached_property
    def leader(self) -> StatusResponse | None:
        """Who leads in the highest term: another may not have heard of it yet."""
        leading = [one for one in self.statuses.values() if one.role is Role.LEADER]
        return max(leading, key=lambda one: one.term, default=None)

    @cached_property
    def configuration(self) -> ConfigurationModel | None:
        """The leader's; without one, that of the member with the longest log."""
        told = [one for one in self.statuses.values() if one.configuration is not None]
        best = self.leader or max(told, key=lambda one: (one.last_term, one.last_index), default=None)
        return best.configuration if best is not None else None

    def pod(self, name: str) -> Manifest | None:
        return next((one for one in self.pods if one["metadata"]["name"] == name), None)

    def claim(self, pod: str) -> Manifest | None:
        return next((one for one in self.claims if one["metadata"]["name"] == f"data-{pod}"), None)

    def voters(self) -> tuple[str, ...]:
        """Node ids; from the operator's status where no member tells."""
        if self.configuration is not None:
            return tuple(one.id for one in self.configuration.voters)
        return tuple(one.node_id for one in self.status.members if one.suffrage == "Voter")

    def takes_part(self, node_id: str) -> bool:
        """Its process answers as this member, with a sound disk, and hears a leader."""
        said = self.statuses.get(names.member_name(node_id))
        return said is not None and said.node_id == node_id and said.state in (State.PARTICIPATING, State.LAGGING)

    def places(self) -> Iterator[str]:
        """Pods that are there, or should be, or of which a member is known; by number."""
        known = {names.member_name(one) for one in self.voters()} | set(self.statuses)
        known |= {one["metadata"]["name"] for one in self.pods}
        if "pods" not in self.denied:
            known |= {names.pod(self.name, n) for n in range(self.replicas)}
        ours = ((names.ordinal_of_pod(self.name, one), one) for one in known)
        return (name for _, name in sorted((n, name) for n, name in ours if n is not None))


def is_ready(thing: Manifest | None) -> bool:
    """A pod or a Node."""
    conditions = (thing or {}).get("status", {}).get("conditions", ())
    return any(one["type"] == "Ready" and one["status"] == "True" for one in conditions)


def lag(seen: ObservedCluster, said: StatusResponse) -> int:
    """Log entries that the member has not applied, of those that are committed."""
    committed = max((one.commit_index for one in seen.statuses.values()), default=0)
    return max(0, committed - said.applied_index)


def why_absent(pod: Manifest | None) -> str:
    """Why no member answers from this pod, in Kubernetes' words; empty where nothing is wrong with the pod."""
    if pod is None:
        return "there is no pod"
    status = pod.get("status", {})
    if pod["metadata"].get("deletionTimestamp"):
        return "the pod is being deleted"
    if status.get("phase") == "Failed":
        return ": ".join(filter(None, (status.get("reason", "Failed"), status.get("message", ""))))
    for one in status.get("conditions", ()):
        if one["type"] == "PodScheduled" and one["status"] == "False":
            return f"{one.get('reason', 'Unschedulable')}: {one.get('message', '')}"
    for one in status.get("containerStatuses", ()):
        if waiting := one.get("state", {}).get("waiting"):
            ended = one.get("lastState", {}).get("terminated") or {}
            before = f"; it ended with {ended['exitCode']} {ended.get('reason', '')}".rstrip() if ended else ""
            return f"{waiting.get('reason', 'Waiting')}: {waiting.get('message', 'no message')}{before}"
    return "" if status.get("phase") == "Running" else str(status.get("phase", "Unknown"))
