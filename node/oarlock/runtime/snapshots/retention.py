"""Decides whether a member retains snapshots, or relies on its checkpoint. See safety rule 47 (snapshot policy).

Invariants:
* A member stops retaining snapshots only after its log durably has format 2.
* The format is raised only for a verified state, whose durable checkpoint has cluster version 5. The format therefore
  proves these conditions after a restart.
"""

from __future__ import annotations

from oarlock.base.event_logging import log
from oarlock.cluster.versions import OPTIONAL_SNAPSHOTS_SINCE
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.settings import NodeSettings, RetainSnapshots
from oarlock.runtime.snapshots.owner import SnapshotOwner


def should_retain(
    settings: NodeSettings, *, checkpoint_version: int, voters: int, state_bytes: int, was_retaining: bool
) -> bool:
    """Applies the policy. `checkpoint_version` is the cluster version of the durable checkpoint, or 0 without one."""
    if checkpoint_version < OPTIONAL_SNAPSHOTS_SINCE:
        return True
    if settings.retain_snapshots != RetainSnapshots.AUTO:
        return settings.retain_snapshots == RetainSnapshots.ALWAYS
    limit = settings.tuning.retain_below_bytes
    return voters < 2 or state_bytes < (limit * 3 // 2 if was_retaining else limit)


class Retention:
    def __init__(self, owner: SnapshotOwner, snapshot_count: int, *, is_format_raised: bool) -> None:
        self._owner = owner
        self.is_format_raised = is_format_raised
        # This is the policy of the previous process, until the first call of `update`.
        self.retains = not is_format_raised or snapshot_count > 1
        self.should_raise_format = self.awaits_verification = False

    def update(self, state_bytes: int) -> None:
        owner = self._owner
        self.should_raise_format = self.awaits_verification = False
        if owner.integrity.damaged:
            return
        checkpoint = owner.checkpoints.durable
        is_wanted = should_retain(
            owner.settings,
            checkpoint_version=checkpoint.cluster_version if checkpoint is not None else 0,
            voters=len(owner.environment.placed.configuration.voters),
            state_bytes=state_bytes,
            was_retaining=self.retains,
        )
        if not is_wanted and not self.is_format_raised:
            self.should_raise_format = owner.integrity.is_verified
            self.awaits_verification = not self.should_raise_format
        elif is_wanted != self.retains:
            self.retains = is_wanted
            log.info("snapshot_retention_changed", retains=is_wanted, state_bytes=state_bytes)

    def keeps_small_copies(self, state_bytes: int) -> bool:
        """Returns whether the member retains snapshots of a small state, and is not about to stop."""
        settings = self._owner.settings
        is_small = state_bytes < settings.tuning.retain_below_bytes
        return self.retains and is_small and settings.retain_snapshots != RetainSnapshots.NEVER

    async def raise_format(self) -> None:
        await self._owner.in_log_thread(lambda wal: wal.raise_format())
        self.is_format_raised = True

    def is_dispensable(self, meta: SnapshotMeta) -> bool:
        """Returns whether the member can restart without this snapshot and without any older one."""
        owner, checkpoint = self._owner, self._owner.checkpoints.durable
        if self.retains or checkpoint is None or owner.integrity.damaged or owner.halted:
            return False
        return checkpoint.index >= meta.index and checkpoint.file == owner.environment.path.name
