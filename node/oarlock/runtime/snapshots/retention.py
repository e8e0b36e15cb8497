"""Decides whether a member retains snapshots, or relies on its checkpoint. See safety rule 47 (snapshot policy).

Invariants:
* A member stops retaining snapshots only after its log durably has format 2.
* The format is raised only for a verified state of cluster version 5, which is a durable checkpoint or a received
  snapshot from which the log restarts. The format therefore proves these conditions after a restart.

Details of safety rule 47 (snapshot policy):

* Load never ends retention. A member that delays a snapshot keeps its earlier ones and their log.
* An earlier release reports `Outdated` for log format 2. It would otherwise report `Corrupt`, or delete the only copy
  of the state.
* A temporary snapshot is deleted only if a durable checkpoint of the current file covers it, and the state is neither
  damaged nor being repaired. Its log is kept from the start of the copy until the deletion is durable. On a full disk,
  even a pinned temporary snapshot is deleted.
* A member in log format 2 that should retain snapshots, but has none, takes one as soon as that leaves space for the
  log. Until then, it reports a failed snapshot.
* A member that retains no snapshots takes a temporary snapshot when a peer or a client needs one.
"""

from oarlock.base.event_logging import log
from oarlock.cluster.versions import OPTIONAL_SNAPSHOTS_SINCE
from oarlock.machine.errors import StateOutOfSpace
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.context import Context
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.settings import NodeSettings, RetainSnapshots
from oarlock.runtime.state.disk_space import space_for_optional_copy
from oarlock.runtime.state.state_file import StateFile
from oarlock.storage.errors import OutOfSpace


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
        """Raises StateOutOfSpace. Does not wait behind writes that lack space, because the next step may free some."""
        try:
            await self._log_tail.writer.call(lambda wal: wal.raise_format(), frees_space=True)
        except OutOfSpace as error:
            raise StateOutOfSpace(str(error)) from error
        self.is_format_raised = True

    def why_first_snapshot_waits(self, state_bytes: int, free_bytes: int) -> str:
        """Returns why a member without any snapshot should not take the one that it wants to retain, or "".

        In log format 2, the checkpoint lets the member truncate its log, so a snapshot is not worth a full disk.
        """
        needed_bytes = space_for_optional_copy(state_bytes, self._context.settings.tuning.low_space_bytes)
        has_checkpoint = self._state.checkpoints.durable is not None
        if not (self.retains and self.is_format_raised and has_checkpoint and free_bytes < needed_bytes):
            return ""
        return (
            f"retaining a snapshot needs {needed_bytes} bytes, but only {free_bytes} bytes are free; expand the volume,"
            " or set --retain-snapshots to never"
        )

    def is_dispensable(self, meta: SnapshotMeta) -> bool:
        """Returns whether the member can restart without this snapshot and without any older one."""
        checkpoint = self._state.checkpoints.durable
        if self.retains or checkpoint is None or self._state.integrity.damaged or self._context.halted:
            return False
        return checkpoint.index >= meta.index and checkpoint.file == self._state.environment.path.name
