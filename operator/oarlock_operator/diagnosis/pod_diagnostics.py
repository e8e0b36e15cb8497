"""Why nobody answers in a place, in Kubernetes' words. Pure."""

from __future__ import annotations

from .. import names
from ..state.observed import ObservedState


def why_unreachable(world: ObservedState, ordinal: int) -> str:
    """Half a sentence. What Kubernetes warns of may lie with the claim, or with the StatefulSet that makes the pod."""
    seen, cluster = world.at(ordinal), world.cluster.name
    warnings = world.around.warnings if world.around is not None else {}
    claim = names.claim(cluster, ordinal)
    said = f"{claim}: {warnings[claim]}" if claim in warnings else ""
    if seen is None:
        return ": ".join(filter(None, ("there is no pod yet", said or warnings.get(cluster, ""))))
    return ". ".join(filter(None, (seen.why, said)))
