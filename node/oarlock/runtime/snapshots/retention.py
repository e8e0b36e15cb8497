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
from oarlock.runtime.context import Context
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.settings import NodeSettings, RetainSnapshots
from oarlock.runtime.state.state_file import StateFile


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
    def __init__(
        self, context: Context, state: StateFile, log_tail: LogTail, snapshot_count: int, *, is_format_raised: bool
    ) -> None:
        self._context, self._state, self._log_tail = context, state, log_tail
        self.is_format_raised = is_format_raised
        # This is the policy of the previous process, until the first call of `update`.
        self.retains = not is_format_raised or snapshot_count > 1
        self.should_raise_format = self.awaits_verification = False

    def update(self, state_bytes: int) -> None:
        self.should_raise_format = self.awaits_verification = False
        if self._state.integrity.damaged:
            return
        checkpoint = self._state.checkpoints.durable
        is_wanted = should_retain(
            self._context.settings,
            checkpoint_version=checkpoint.cluster_version if checkpoint is not None else 0,
            voters=len(self._state.environment.placed.configuration.voters),
            state_bytes=state_bytes,
            was_retaining=self.retains,
        )
        if not is_wanted and not self.is_format_raised:
            self.should_raise_format = self._state.is_verified
            self.awaits_verification = not self.should_raise_format
        elif is_wanted != self.retains:
            self.retains = is_wanted
            log.info("snapshot_retention_changed", retains=is_wanted, state_bytes=state_bytes)

    def keeps_small_copies(self, state_bytes: int) -> bool:
        """Returns whether the member retains snapshots of a small state, and is not about to stop."""
        settings = self._context.settings
        is_small = state_bytes < settings.tuning.retain_below_bytes
        return self.retains and is_small and settings.retain_snapshots != RetainSnapshots.NEVER

    async def raise_format(self) -> None:
        await self._log_tail.writer.call(lambda wal: wal.raise_format())
        self.is_format_raised = True

    def is_dispensable(self, meta: SnapshotMeta) -> bool:
        """Returns whether the member can restart without this snapshot and without any older one."""
        checkpoint = self._state.checkpoints.durable
        if self.retains or checkpoint is None or self._state.integrity.damaged or self._context.halted:
            return False
        return checkpoint.index >= meta.index and checkpoint.file == self._state.environment.path.name
