"""Detects that the log of a cluster's only voter has lost its end, together with the watermarks that would show it.

Such a log looks as it does after a crash. However, the only voter applies nothing before its own log has synced it, so
a state file that is ahead of the log proves the loss. A member of a larger cluster can be ahead of its own log, and
gets the entries from its leader. See safety rule 3 (no silent truncation).
"""

from functools import partial

from oarlock.base.unreadable_blocks import read_or_zeros
from oarlock.machine.integrity.page_reader import PageReader
from oarlock.machine.integrity.salvage import applied_index
from oarlock.raft.configurations import placed_in
from oarlock.runtime.startup.opened_log import OpenedLog
from oarlock.runtime.state.durable_state import is_live_copy
from oarlock.storage.checkpoint_record import Checkpoint
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt


def check_log_end(directory: DataDirectory, opened: OpenedLog) -> None:
    """Call it before the state file is rolled back. Raises Corrupt or OSError."""
    record, files = opened.base, directory.files
    if not isinstance(record, Checkpoint) or record.is_final or not files.exists(directory.state / record.file):
        return
    if is_live_copy(directory, record):  # Its files were copied at different times.
        return
    handle = files.open(directory.state / record.file)
    try:  # The newest transaction was never synced, so LMDB must not read it. A checksum confirms the index.
        pages = PageReader(partial(read_or_zeros, partial(files.read, handle), set()), files.size(handle))
        applied = max((applied_index(pages, root) for root in pages.roots(only_named=True)), default=0)
    finally:
        files.close(handle)
    if applied <= opened.last_index:
        return
    configuration = [record.placed, *placed_in(opened.entries)][-1].configuration
    if configuration.voter_ids == (directory.identity.node_id,):
        raise Corrupt(f"the log ends at entry {opened.last_index}, but this member has applied entry {applied}")
