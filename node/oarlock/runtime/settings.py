"""Defines the settings that a member receives at startup.

Durations are in seconds and sizes are in bytes. No setting changes while the member runs.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

from oarlock.cluster_scope import scope_of

DEFAULT_KEEP_REVISIONS = 10_000
MIN_HISTORY_SECONDS = 300
DEFAULT_REQUEST_MEMORY_BYTES = 512 << 20  # the memory budget of a member whose memory is not limited


class RetainSnapshots(StrEnum):
    """Whether a member keeps snapshots beside its state file. See safety rule 47 (snapshot policy)."""

    AUTO = "auto"
    ALWAYS = "always"
    NEVER = "never"


@dataclass(frozen=True, slots=True)
class Tuning:
    """Sizes and intervals that users cannot change. Tests scale them down to reach the code paths of large stores."""

    retain_below_bytes: int = 256 << 20  # AUTO retains snapshots below this state size, and stops at 1.5 times the size
    temporary_snapshot_seconds: float = 120.0  # how long an unused temporary snapshot or partial download is kept
    paced_copy_bytes: int = 128 << 20  # A larger copy or download is synced in steps while it is written.
    # A checkpoint is due after about `checkpoint_bytes` were written to the state, or after `checkpoint_seconds` if
    # anything was written. See safety rule 46 (checkpoints).
    checkpoint_bytes: int = 16 << 20
    checkpoint_seconds: float = 5.0
    busy_bytes: int = 4 << 20  # A small store suspends its checkpoints while it writes this much in that time.
    segment_bytes: int = 16 << 20
    # The next three fields implement safety rule 48 (log tail).
    trailing_bytes: int = 16 << 20  # how much of the log stays in memory for lagging peers
    backlog_bytes: int = 64 << 20  # how much of the log stays in memory while it waits to be applied
    log_tail_seconds: float = 600.0  # how long the log stays on disk for lagging peers
    # The next two fields implement safety rule 5 (disk failures and full disks).
    low_space_bytes: int = 64 << 20  # the free space below which puts are rejected
    ballast_bytes: int = 8 << 20  # reserved space that is released on a full disk, so that deletes can still be written
    idle_file_check_seconds: float = 5.0  # how often an idle member checks its ballast and looks for quarantines
    scrub_seconds: float = 86_400.0  # the interval between scrubs of the state; see rule 51 (damage never spreads)
    # A member defragments automatically if most of its state file, and at least this much, has been free for this long.
    defragment_min_bytes: int = 256 << 20
    defragment_after_seconds: float = 600.0


@dataclass(frozen=True, slots=True)
class NodeSettings:
    name: str  # a stable name, such as the Pod name; the node ID adds the data directory's random suffix (incarnation)
    data_dir: Path
    peer_url: str  # the URL at which other members reach this member's peer port
    client_url: str  # the URL at which clients reach this member's client port
    token: str = field(repr=False)  # the initial cluster token for the peer port; `Node.tokens` has the current token
    advertise_ip: str = ""  # Peers try this address before the host name in `peer_url`.
    election_timeout_seconds: float = 1.0  # T; each actual timeout is chosen randomly from [T, 2T)
    heartbeat_seconds: float = 0.1
    # A snapshot is due after `snapshot_entries` entries. It is also due when the log since the last snapshot exceeds
    # both `snapshot_wal_bytes` and a quarter of that snapshot's size. See safety rule 20 (snapshot scheduling).
    snapshot_entries: int = 100_000
    snapshot_wal_bytes: int = 64 << 20
    retain_snapshots: RetainSnapshots = RetainSnapshots.AUTO
    log_tail_bytes: int = 256 << 20  # how much of the log stays on disk for lagging peers; see rule 48 (log tail)
    command_timeout_seconds: float = 30.0  # the time limit for one command of a custom state machine
    query_timeout_seconds: float = 5.0  # less than a client's default timeout, so that the client receives the error
    watch_progress_seconds: float = 10.0  # the interval of progress notifications in etcd's Watch service
    allow_auth_setup: bool = False  # whether clients may set up, enable and disable authentication through etcd's API
    etcd_metrics: bool = False  # whether /metrics includes etcd's metric names, and is also on the client port
    console: bool = True  # whether the client port serves the web console
    pod_uid: str = ""
    scope: str = ""  # where this cluster is installed; if empty, it is derived from `peer_url` where possible
    accepted_tokens: tuple[str, ...] = field(default=(), repr=False)  # additional tokens, accepted during a rotation
    further_peers: tuple[str, ...] = ()  # peer URLs to try for members that do not respond at their configured URLs
    # As the leader, the member keeps this many revisions even if they are older than five minutes. None keeps them all.
    keep_revisions: int | None = DEFAULT_KEEP_REVISIONS
    keep_history_seconds: int = MIN_HISTORY_SECONDS  # As the leader, the member keeps all history of this period.
    hold_cluster_version: bool = False  # whether the cluster must keep its version; see rule 34 (mixed versions)
    hold_class_version: bool = False  # whether a custom state machine must keep its active version
    admission_seconds: float = 4.0  # how long a write may wait for admission; less than the request timeout
    request_memory_bytes: int = DEFAULT_REQUEST_MEMORY_BYTES  # the memory budget; see safety rule 53 (fair sharing)
    tuning: Tuning = field(default_factory=Tuning)

    @property
    def effective_scope(self) -> str:
        """The member's scope, or "" if it has none. See safety rule 38 (copy isolation)."""
        return self.scope or scope_of(self.peer_url)
