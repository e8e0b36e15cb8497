"""Defines what the reconcilers of all clusters share, and which cluster one reconciler manages."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime

from ..admin_client import MemberClient
from ..k8s.client import Kube
from ..metrics import Metrics
from .rollout_limiter import RolloutLimiter


@dataclass(frozen=True, slots=True)
class OperatorContext:
    """The clients, clocks and settings of an operator process."""

    kube: Kube
    members: MemberClient
    metrics: Metrics
    rollout_limiter: RolloutLimiter
    monotonic: Callable[[], float]  # returns seconds
    wall: Callable[[], datetime]
    default_image: str
    keeps_repositories: bool = False
    operator_namespace: str = ""  # empty if the operator does not run in a Pod
    watch_namespace: str = ""  # empty if the operator manages all namespaces


@dataclass(frozen=True, slots=True)
class ClusterKey:
    """Identifies a RaftCluster. A RaftCluster that is created again with the same name has a different UID."""

    namespace: str
    name: str
    uid: str

    @property
    def labels(self) -> tuple[str, str]:
        """The label values of the cluster's metrics."""
        return self.namespace, self.name
