"""Detects authentication that the operator enabled and that `spec.auth` no longer mentions. This module is pure.

This applies only to a cluster that has no record of its `spec.auth` (`resources/security_record.py`). The evidence is
the operator's administrator token in the replicated state, so it survives an upgrade or restart of the operator.
"""

from .. import names
from ..state.observed import ObservedState
from .diagnose import Diagnosis


def is_left_enabled(world: ObservedState, diagnosis: Diagnosis) -> bool:
    """Returns the last known result while the tokens cannot be read."""
    leader = diagnosis.leader.status if diagnosis.leader is not None else None
    if world.cluster.spec.auth is not None or (leader is not None and not leader.access_rights):
        return False
    if leader is None or world.access is None:
        return bool(world.cluster.status.auth_left_enabled)
    return names.ADMIN_TOKEN in world.access.tokens
