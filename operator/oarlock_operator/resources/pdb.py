"""Builds the PodDisruptionBudget `<name>`, which prevents evictions from breaking the quorum.

The budget uses `minAvailable`. It does not use `maxUnavailable`, because Kubernetes subtracts that value from the
StatefulSet's size. While the StatefulSet is being resized, `maxUnavailable` could therefore allow too many evictions.
`planner/disruption_budget.py` computes the value.
"""

from collections.abc import Sequence

from .. import names
from ..api.base import Manifest
from ..state.observed import Cluster
from .common import build_child
from .services import POD_NAME


def read_min_available(live: Manifest | None) -> int:
    """Returns the budget's `minAvailable`, or 0 if there is no budget or a user has replaced the number."""
    value = live["spec"].get("minAvailable") if live is not None else None
    return value if isinstance(value, int) else 0


def count_exempt(live: Manifest | None) -> int:
    expressions = (live["spec"].get("selector") or {}).get("matchExpressions", ()) if live is not None else ()
    return sum(len(expression.get("values", ())) for expression in expressions)


def build_budget(cluster: Cluster, available: int, exempt_pods: Sequence[str] = ()) -> Manifest:
    """Returns the budget. It neither counts nor protects the Pods with the names in `exempt_pods`."""
    selector: Manifest = {"matchLabels": names.selector(cluster.name)}
    if exempt_pods:
        selector["matchExpressions"] = [{"key": POD_NAME, "operator": "NotIn", "values": list(exempt_pods)}]
    spec = {
        "minAvailable": available,
        "selector": selector,
        # An unready member may still vote, so it can be evicted only while the Ready Pods have a quorum.
        "unhealthyPodEvictionPolicy": "IfHealthyBudget",
    }
    return build_child(cluster, "policy/v1", "PodDisruptionBudget", cluster.name, spec=spec)
