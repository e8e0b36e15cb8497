"""Holds the state that was read for one RaftCluster, and derives simple facts from it. This module is pure.

If the user may not read a kind of object, those objects are absent and `denied` lists the kind. Callers must check
`denied` before they conclude that an object does not exist.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from functools import cached_property

from oarlock.wire.admin_models import ConfigurationModel, Role, StatusResponse
from oarlock.wire.voters import Voters, assess_voters
from oarlock_operator import names
from oarlock_operator.api.base import ReadOnlyManifest
from oarlock_operator.api.status import Condition, Status
from oarlock_operator.state.pod_status import (
    describe_deletion,
    describe_failing_init_container,
    find_container_obstacle,
    find_scheduling_obstacle,
    split_status,
)
from oarlock_operator.state.timing import Timing, slowest_timing, timing_of_pod
from oarlock_operator.state.unreachable_leader import UnreachableLeader, find_unreachable_leader

EXEC = "pods/exec"  # If this key is in `denied`, no member was queried.
# The operator renews its Lease every few seconds, and releases the Lease when it exits.
LEASE_SECONDS, RELEASED_SECONDS = 60.0, 15.0


@dataclass(frozen=True)
class OutsideNamespace:
    """The relevant objects outside the cluster's namespace. Only `doctor` reads them."""

    operators: tuple[ReadOnlyManifest, ...] = ()  # Deployments and Pods
    definition: ReadOnlyManifest | None = None  # the RaftCluster CRD
    nodes: tuple[ReadOnlyManifest, ...] = ()
    heartbeats: tuple[ReadOnlyManifest, ...] = ()  # the Nodes' Leases


@dataclass(frozen=True)
class ObservedCluster:
    """A RaftCluster and its related objects.

    `statuses` holds each member's status, keyed by Pod name. If a running Pod returned no status, `query_errors` holds
    the reason.
    """

    cluster: ReadOnlyManifest
    now: datetime
    pods: tuple[ReadOnlyManifest, ...] = ()
    claims: tuple[ReadOnlyManifest, ...] = ()
    budgets: tuple[ReadOnlyManifest, ...] = ()  # all PodDisruptionBudgets in the namespace
    lease: ReadOnlyManifest | None = None
    statuses: Mapping[str, StatusResponse] = field(default_factory=dict)
    query_errors: Mapping[str, str] = field(default_factory=dict)
    denied: Mapping[str, str] = field(default_factory=dict)  # missing permissions by kind, such as `pods`
    surroundings: OutsideNamespace = field(default_factory=OutsideNamespace)
    dependents: tuple[
        ReadOnlyManifest, ...
    ] = ()  # RaftBackups, schedules and RaftUsers of any cluster; only for `doctor`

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
        return names.is_paused(self.annotations)

    @property
    def replicas(self) -> int:
        return int(self.cluster["spec"].get("replicas", 3))

    @cached_property
    def status(self) -> Status:
        """The status that the operator last wrote."""
        return Status.model_validate(self.cluster.get("status") or {})

    def condition(self, kind: str) -> Condition | None:
        return next((condition for condition in self.status.conditions if condition.type == kind), None)

    @property
    def renewed(self) -> datetime | None:
        """The time at which an operator last renewed its Lease on this cluster, according to the operator's clock."""
        renew_time = (self.lease or {}).get("spec", {}).get("renewTime")
        return datetime.fromisoformat(renew_time) if renew_time else None

    @property
    def managed(self) -> bool:
        """Whether an operator manages this cluster.

        If the user may not read the operator's Lease, the cluster is assumed to be managed.
        """
        if "leases" in self.denied:
            return True
        held = bool((self.lease or {}).get("spec", {}).get("holderIdentity"))
        patience = LEASE_SECONDS if held else RELEASED_SECONDS
        return self.renewed is not None and (self.now - self.renewed).total_seconds() < patience

    # .. members ..

    @cached_property
    def timing(self) -> Timing:
        """The longest timing settings of any Pod."""
        return slowest_timing(map(timing_of_pod, self.pods))

    @cached_property
    def leader(self) -> StatusResponse | None:
        """The status of the leader, or None.

        A deposed leader may still report itself as the leader. If several members claim the role, the member with the
        highest term is therefore chosen.
        """
        leading = [status for status in self.statuses.values() if status.role is Role.LEADER]
        return max(leading, key=lambda status: status.term, default=None)

    @cached_property
    def unreachable_leader(self) -> UnreachableLeader | None:
        """The leader that the followers report, if no member has responded as the leader."""
        return find_unreachable_leader(self.statuses.values(), self.timing) if self.leader is None else None

    @cached_property
    def configuration(self) -> ConfigurationModel | None:
        """The leader's configuration or, if there is no leader, the configuration of the member with the newest log."""
        statuses = [status for status in self.statuses.values() if status.configuration is not None]
        best = self.leader or max(statuses, key=lambda status: (status.last_term, status.last_index), default=None)
        return best.configuration if best is not None else None

    def pod(self, name: str) -> ReadOnlyManifest | None:
        return next((pod for pod in self.pods if pod["metadata"]["name"] == name), None)

    def claim(self, pod: str) -> ReadOnlyManifest | None:
        return next((claim for claim in self.claims if claim["metadata"]["name"] == f"data-{pod}"), None)

    def voters(self) -> tuple[str, ...]:
        """Returns the voters' node IDs. If no member reports a configuration, uses the RaftCluster's status instead."""
        if self.configuration is not None:
            return tuple(member.id for member in self.configuration.voters)
        return tuple(member.node_id for member in self.status.members if member.suffrage == "Voter")

    @cached_property
    def standings(self) -> Voters:
        statuses = {status.node_id: status for status in self.statuses.values()}
        leader_id = self.leader.node_id if self.leader is not None else None
        return assess_voters(self.configuration, statuses, leader_id, self.timing.election_seconds)

    def list_pod_names(self) -> Iterator[str]:
        """Yields the cluster's Pod names, sorted by ordinal.

        A missing Pod is included if the replica count calls for it, or if it belongs to a known member.
        """
        pod_names = {names.member_name(voter) for voter in self.voters()} | set(self.statuses)
        pod_names |= {pod["metadata"]["name"] for pod in self.pods}
        if "pods" not in self.denied:
            pod_names |= {names.pod(self.name, n) for n in range(self.replicas)}
        ordinals_and_names = ((names.ordinal_of_pod(self.name, pod_name), pod_name) for pod_name in pod_names)
        return (name for _, name in sorted((n, name) for n, name in ordinals_and_names if n is not None))


def is_ready(manifest: ReadOnlyManifest | None) -> bool:
    """Returns True if the Pod or Node is Ready."""
    conditions = (manifest or {}).get("status", {}).get("conditions", ())
    return any(condition["type"] == "Ready" and condition["status"] == "True" for condition in conditions)


def count_lag(observed: ObservedCluster, status: StatusResponse) -> int:
    """Returns the number of committed log entries that the member has not applied."""
    committed = max((member_status.commit_index for member_status in observed.statuses.values()), default=0)
    return max(0, committed - status.applied_index)


def explain_pod_absence(pod: ReadOnlyManifest | None) -> str:
    """Returns why the Pod is not running according to Kubernetes, or an empty string if it is running.

    The sidecars of a member are ignored.
    """
    if pod is None:
        return "the Pod does not exist"
    status, _ = split_status(pod.get("status", {}))
    if pod["metadata"].get("deletionTimestamp"):
        return describe_deletion(pod["metadata"].get("finalizers") or ()).replace("its Pod", "the Pod", 1)
    if status.get("phase") == "Failed":
        return ": ".join(filter(None, (status.get("reason", "Failed"), status.get("message", ""))))
    if clause := describe_failing_init_container(status):
        return clause
    if obstacle := find_scheduling_obstacle(status) or find_container_obstacle(status):
        last = obstacle.last_exit
        suffix = f"; last exit code: {last['exitCode']} {last.get('reason', '')}".rstrip() if last else ""
        return f"{obstacle.reason}: {obstacle.message}{suffix}"
    return "" if status.get("phase") == "Running" else str(status.get("phase", "Unknown"))
