"""Determines which volumes hold a quarantine that is not expendable. This module is pure.

Such a quarantine may be the only correct copy of some data, so the operator never deletes its PVC. See safety rule 15
(IDs are never reused).

A PVC is often deleted when its member no longer runs, so each report is recorded in an annotation of the PVC. That
record applies whenever the member cannot report. Without a record, the PVC counts as having no quarantine, because a
lost disk could otherwise never be replaced.
"""

from .. import names
from ..state.observed import ObservedState, Volume


def find_reported(world: ObservedState, volume: Volume) -> tuple[str, ...] | None:
    """Returns the names of the volume's quarantines that are not expendable, or None if no member reports them now."""
    seen = world.member_at(volume.ordinal)
    if seen is None or seen.status is None or not seen.status.storage.quarantines_known or volume.pending:
        return None
    return tuple(quarantine.name for quarantine in seen.status.storage.quarantines if not quarantine.expendable)


def explain_quarantines(world: ObservedState, volume: Volume) -> str:
    """Returns a message with the remedy if a quarantine prevents the deletion of the PVC, or an empty string."""
    reported = find_reported(world, volume)
    kept = volume.quarantines if reported is None else reported
    if not kept or volume.terminating:  # A deletion cannot be undone.
        return ""
    if reported is None:
        command = f"annotate pvc {volume.name} {names.QUARANTINES_ANNOTATION}-"
    else:
        paths = " ".join(f"/data/{name}" for name in kept)
        command = f"exec {names.pod(world.cluster.name, volume.ordinal)} -- rm -r {paths}"
    return (
        f"PVC {volume.name} is not deleted, because it holds {', '.join(kept)}, which may be the only correct copy of "
        f"some data. Save what you need, and then run `kubectl -n {world.cluster.namespace} {command}`."
    )
