"""Decides when a checkpoint is due, and when applying must wait for one. The functions are pure.

LMDB cannot reuse the pages that were freed since the last checkpoint, so every page that it writes reaches the disk.
Frequent checkpoints therefore add few writes. They keep the syncs, the growth of the file and the replay small.

Without a checkpoint, LMDB reuses the same few pages, and the page cache absorbs most writes. A busy member with a small
state therefore suspends its checkpoints, because its retained snapshots already bound the replay. They resume if a
due snapshot is delayed, or does not keep up with the writes.

Details of safety rule 46 (checkpoints):

* Applying and sweeping wait while three intervals are not durable. Bulk writes get earlier checkpoints, because their
  keys may be scattered. An empty state gets no checkpoint.
* A pin halves the throughput of small puts on a slow disk. A member that retains snapshots of a state below 256 MiB
  therefore suspends checkpoints while it writes about 4 MiB in five seconds. It clears both records before it closes
  the pin. This requires the whole log or a snapshot that this process took of the current state, a checked log after
  it, and no delayed snapshot. The member takes a checkpoint when any condition ends, and when it stops.
"""

from typing import NamedTuple

# LMDB does not count the pages that it writes, so these figures estimate them.
COMMIT_BYTES = 32 << 10
COMMAND_BYTES = 1 << 10
CHANGE_BYTES = 256  # This is counted for each key of a transaction, and thus bounds the replay of bulk writes.
SCATTERED_KEY_BYTES = 4 << 10  # At worst, each key of a transaction is on a different page.
SWEEP_STEP_BYTES = 256 << 10

# Scattered small writes change several times as many pages as estimated, and several intervals can be pinned at once.
# An interval is therefore at most the free space divided by this number.
FREE_SPACE_DIVISOR = 64
MAX_INTERVALS = 3  # Applying waits while more than this many intervals are not durable.


class Progress(NamedTuple):
    """Counters that grow as a state file is written."""

    commits: int
    file_bytes: int
    work_bytes: int  # the applied log, plus the estimates for commands, changes and sweep steps
    bulk_keys: int = 0  # the changed keys in excess of one per command


def backlog_bytes(durable: Progress, now: Progress) -> int:
    """Estimates the bytes that were written since the last checkpoint. The result is 0 only if nothing has changed."""
    estimate = (now.commits - durable.commits) * COMMIT_BYTES + now.work_bytes - durable.work_bytes
    return max(estimate, now.file_bytes - durable.file_bytes)


def scattered_bytes(durable: Progress, now: Progress) -> int:
    """Estimates the bytes that bulk writes have written since the last checkpoint, if their keys are scattered.

    This estimate starts checkpoints early, because a large checkpoint delays the log's syncs. It is far too high for
    adjacent keys, so it does not decide whether applying must wait.
    """
    return (now.bulk_keys - durable.bulk_keys) * SCATTERED_KEY_BYTES


def interval_bytes(max_bytes: int, free_bytes: int) -> int:
    """Returns the backlog at which a checkpoint is due. On a full disk, every transaction gets a checkpoint."""
    return max(0, min(max_bytes, free_bytes // FREE_SPACE_DIVISOR))


def is_due(backlog: int, interval: int, age_seconds: float, max_seconds: float) -> bool:
    return backlog > 0 and (backlog >= interval or age_seconds >= max_seconds)


def is_quiet(written_bytes: int, busy_bytes: int) -> bool:
    """Returns whether suspended checkpoints should resume, given the writes of one checkpoint period."""
    return written_bytes < busy_bytes * 3 // 4


def is_behind(backlog: int, interval: int) -> bool:
    return backlog > MAX_INTERVALS * interval
