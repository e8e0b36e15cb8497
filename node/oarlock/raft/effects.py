"""Defines `Ready`, which lists what the driver must persist, send and apply on behalf of the core.

The driver must follow these ordering rules:
* `messages` may be sent immediately. `messages_after_persist` may be sent only when `token` is durable.
* The data of each Ready is written to the write-ahead log as one frame, in the order of the tokens.
  `Core.persisted(token)` acknowledges everything up to and including that token (safety rule 7, ordered persistence).
  If a Ready has nothing to persist, its `token` is None and `messages_after_persist` is empty.
* Each entry in `committed` is applied once and in log order, after all entries of earlier Ready objects. If a Ready has
  a snapshot in `install`, that snapshot is installed before the entries are applied.
"""

from collections.abc import Sequence

from msgspec import Struct

from oarlock.raft.messages import RaftMessage
from oarlock.raft.types import Entry, HardState, NodeId, SnapshotMeta


class PersistToken(Struct, frozen=True):
    term: int
    sequence: int


class ReadReady(Struct, frozen=True):
    """The result of a read index request.

    Once the state machine has applied `index`, the member may serve the reads with this `context`. An index of -1 means
    that the request failed and should be retried.
    """

    context: int
    index: int


class LogRead(Struct, frozen=True):
    """A request to read committed entries from disk, for `peer` or, if that is NOBODY, for the state machine.

    The result starts at `first`, has at least one entry, and ends at `last` or once it totals `max_bytes`.
    """

    peer: NodeId
    first: int
    last: int
    max_bytes: int


class Ready(Struct):
    token: PersistToken | None = None
    hard_state: HardState = HardState()  # The complete hard state. It is valid only if `token` is set.
    entries: tuple[Entry, ...] = ()  # Entries to append. They replace the log from entries[0].index onward.
    # A snapshot after which the log restarts. Persist it as a snapshot marker in the write-ahead log, load the snapshot
    # into the state machine, and then call applied().
    install: SnapshotMeta | None = None
    messages: list[RaftMessage] = []
    messages_after_persist: list[RaftMessage] = []
    committed: list[Entry] = []
    reads: list[ReadReady] = []
    # A snapshot to download from the leader. Report the result with install() or refuse_snapshot().
    fetch: tuple[NodeId, SnapshotMeta] | None = None
    # A local snapshot that a peer rejected. Verify its file, and take a new snapshot if the file is damaged.
    suspect_snapshot: SnapshotMeta | None = None
    # Entries to read from disk. Report each result with log_read() or log_read_failed(), in any order.
    log_reads: Sequence[LogRead] = ()
