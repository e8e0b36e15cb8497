"""Explains why the member at an ordinal is unreachable, using the information from Kubernetes. This module is pure."""

from __future__ import annotations

from .. import names
from ..state.observed import ObservedState


def explain_unreachable(world: ObservedState, ordinal: int) -> str:
    """Returns a clause that explains why the member is unreachable. It includes the PVC's last warning event.

    If the Pod does not exist and the PVC has no warning, the clause includes the StatefulSet's last warning instead.
    """
    observation, cluster = world.member_at(ordinal), world.cluster.name
    warnings = world.surroundings.warnings if world.surroundings is not None else {}
    claim = names.claim(cluster, ordinal)
    claim_warning = f"{claim}: {warnings[claim]}" if claim in warnings else ""
    if observation is None:
        return ": ".join(filter(None, ("its Pod does not exist yet", claim_warning or warnings.get(cluster, ""))))
    return ". ".join(filter(None, (observation.why, claim_warning)))
