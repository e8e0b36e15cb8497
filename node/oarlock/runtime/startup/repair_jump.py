"""Makes the revision of a sole voter jump after a repair has changed results (safety rule 51, damage never spreads).

The member restores its own state, as a snapshot that follows its last entry, and restarts its log at that snapshot.
No log entry leads to the new state, so learners of any release install the snapshot, and archivers take a new base.

Invariants:
* The jump happens while the member has no driver, and the request for it is removed only after the log has restarted.
  A crash can therefore repeat a jump, but cannot omit it.
* The snapshot has a new term, so it cannot match an entry that a learner received but this member lost in a crash.
"""

from collections.abc import Callable
from contextlib import closing
from functools import partial

from msgspec.structs import replace

from oarlock.base.event_logging import log
from oarlock.cluster.revision_jump import MARGIN, RevisionJump
from oarlock.machine.errors import CannotRestore
from oarlock.machine.restore import restore
from oarlock.raft.types import NOBODY, HardState, SnapshotMeta
from oarlock.runtime.startup.crash_recovery import StartupState
from oarlock.runtime.startup.log_summary import summarize_log
from oarlock.runtime.state.result_check import apply_until, is_sole_voter
from oarlock.storage.directory import DataDirectory
from oarlock.storage.frame import Frame
from oarlock.storage.snapshots import digest_file


def recover_with_jump(
    directory: DataDirectory, recover: Callable[[], StartupState], wall_ms: Callable[[], int]
) -> StartupState:
    """Calls `recover`, and makes a pending jump. Blocks, and raises the errors of `recover`."""
    recovered, record = recover(), directory.repair
    if record.jump_from is None:
        return recovered
    if recovered.reused_state and recovered.environment.path.name == record.damaged_file:
        recovered.damage = "the repair of this file was interrupted"
    configuration = summarize_log(recovered.base, recovered.hard_state, recovered.entries).configurations[-1]
    is_alone = is_sole_voter(directory.identity.node_id, configuration.configuration)
    if is_alone and recovered.damage:
        return recovered  # The member serves nothing until its repair has ended, and then starts again.
    with closing(recovered):
        revision = _jump(directory, recovered, record.jump_from, wall_ms() / 1000) if is_alone else 0
    directory.update_repair(lambda latest: replace(latest, jump_from=None, damaged_file=""))
    if is_alone:
        log.warning("revision_jumped", revision=revision, effect="the history is discarded, and watches must restart")
    restarted = recover()
    restarted.is_repaired |= recovered.is_repaired
    return restarted


def _jump(directory: DataDirectory, recovered: StartupState, minimum: int, wall_seconds: float) -> int:
    """Returns the new revision."""
    state, entries, path = recovered.environment, recovered.entries, recovered.store.local_staging()
    if entries:  # A sole voter would commit all of them, and may have acknowledged them.
        apply_until(state, entries, entries[-1].index)
    state.copy_to(path)
    convert = partial(
        restore,
        path,
        state.machine,
        state.placed.configuration,
        wall_seconds=wall_seconds,
        keep_tokens=True,
        after_term=recovered.hard_state.term,
    )
    try:
        restored = convert(jump=RevisionJump(minimum=minimum))
    except CannotRestore:  # The clock or the damaged revision is far too high.
        restored = convert(jump=RevisionJump(bump=MARGIN))
    applied, placed, version = restored.content
    digest, size = digest_file(path, directory.files)
    meta = SnapshotMeta(applied.index, applied.term, applied.time_ms, placed, version, size, digest)
    meta = recovered.store.publish(path, meta)
    recovered.wal.append([Frame(HardState(meta.term, NOBODY, meta.index), (), meta)])
    return restored.revision
