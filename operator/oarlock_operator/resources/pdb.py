"""Builds the PodDisruptionBudget `<name>`, which prevents evictions from breaking the quorum.

The budget uses `minAvailable`. It does not use `maxUnavailable`, because Kubernetes subtracts that value from the
StatefulSet's size. While the StatefulSet is being resized, `maxUnavailable` could therefore allow too many evictions.
During a membership change, the budget uses the larger of the old and new quorums.

A single-member cluster has no budget, because a budget would prevent its Node from ever being drained. A two-member
cluster has a `minAvailable` of 1. Such a cluster tolerates no failure anyway, and a value of 2 would block all drains.
"""

from __future__ import annotations

from oarlock.cluster.quorum_size import quorum
from oarlock.wire.admin_models import ConfigurationModel

from .. import names
from ..api.base import Manifest
from ..state.observed import Cluster
from .common import build_child


def compute_min_available(configuration: ConfigurationModel, joining: int = 0) -> int:
    """Returns the budget's `minAvailable`, or 0 if the cluster should have no budget.

    `joining` is the number of members that the next change adds. These members already count as voters here, because
    the leader promotes them automatically. The operator might be down when they are promoted, and would then be unable
    to raise `minAvailable`.
    """
    new = len(configuration.voters)
    promoted = new + sum(member.promote for member in configuration.learners) + joining
    voters = max(new, promoted, len(configuration.outgoing))
    if voters <= 1:
        return 0
    return 1 if voters == 2 else quorum(voters)


def build_budget(cluster: Cluster, available: int) -> Manifest:
    spec = {
        "minAvailable": available,
        "selector": {"matchLabels": names.selector(cluster.name)},
        # Unready Pods can be evicted only while a quorum is Ready. Without a quorum, the surviving members are unready
        # too, and they must not be evicted.
        "unhealthyPodEvictionPolicy": "IfHealthyBudget",
    }
    return build_child(cluster, "policy/v1", "PodDisruptionBudget", cluster.name, spec=spec)
