"""Computes `status.knownRevision`, which outlives the members' disks (safety rule 35, revision jump)."""

from oarlock.cluster.revision_jump import LEGACY_FROM

from ..state.observed import ObservedState

STEP = 1_000_000  # The value is rounded up, so that writes to the store rarely cause a write of the status.


def compute_known_revision(world: ObservedState) -> int:
    """Returns a number above every revision that the operator has observed. It never decreases."""
    status = world.cluster.status
    revision = max(
        (observation.status.revision for observation in world.observations if observation.status is not None), default=0
    )
    if not revision and status.known_revision is None and status.bootstrap and status.bootstrap.recovered_from:
        revision = LEGACY_FROM  # An earlier release recovered the cluster, and did not record the revision.
    if status.restore is not None:
        revision = max(revision, status.restore.revision)
    return max(status.known_revision or 0, (revision // STEP + 1) * STEP)
