"""Defines the settings that a member receives at startup.

Durations are in seconds and sizes are in bytes. No setting changes while the member runs. A field that is declared with
`option` is also an option of `oarlock serve`.
"""

from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path

from oarlock.cluster.scope import scope_of
from oarlock.runtime.options import Section, Unit, option

DEFAULT_KEEP_REVISIONS = 10_000
MIN_HISTORY_SECONDS = 300
STREAM_END_SECONDS = 0.5  # Open streams poll the member's phase, and all end if it rejects them for this long.
DEFAULT_REQUEST_MEMORY_BYTES = 512 << 20  # the memory budget of a member whose memory is not limited
DEFAULT_COMMAND_TIMEOUT_SECONDS = 30.0
DEFAULT_QUERY_TIMEOUT_SECONDS = 5.0  # less than a client's default timeout, so that the client receives the error
MIN_TIMEOUT_SECONDS, MAX_TIMEOUT_SECONDS = 1, 86_400  # the range of these two timeouts
DEFAULT_ADMISSION_SECONDS = 4.0


class RetainSnapshots(StrEnum):
    """Whether a member keeps snapshots beside its state file. See safety rule 47 (snapshot policy)."""

    AUTO = "auto"
    ALWAYS = "always"
    NEVER = "never"


@dataclass(frozen=True, slots=True)
class Tuning:
    """Sizes and intervals that users cannot change. Tests scale them down to reach the code paths of large stores.

    `memory_sizes.py` reduces the sizes in memory for a member with a small memory limit.
    """

    retain_below_bytes: int = 256 << 20  # AUTO retains snapshots below this state size, and stops at 1.5 times the size
    snapshot_log_bytes: int = 64 << 20  # the threshold if `snapshot_wal_bytes` is not set
    replay_operations: int = 75_000  # Without checkpoints, a snapshot is also due after this many commands.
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
    in_flight_bytes: int = 64 << 20  # the size of the unfinished writes at which this member's own writes wait
    forwarded_bytes: int = 128 << 20  # the size of the unfinished writes at which the leader returns forwarded writes
    uncommitted_bytes: int = 64 << 20  # the leader's entries that are not committed, or not on its disk
    replication_bytes: int = 8 << 20  # the entries that a peer has not acknowledged
    read_set_bytes: int = 64 << 20  # the recorded reads of live queries, and separately of waiting commands
    watch_cache_bytes: int = 16 << 20  # the events that were sent recently
    watch_match_bytes: int = 32 << 20  # the retained matches of live watches, and separately of those that catch up
    live_query_bytes: int = 128 << 20  # the arguments and the latest results of all live queries
    export_bytes: int = 64 << 20  # A snapshot of up to this size is converted to etcd's format in memory, in one pass.
    waiting_reads: int = 65_536  # the linearizable reads that wait for the leader
    # The next two fields implement safety rule 5 (disk failures and full disks).
    low_space_bytes: int = 64 << 20  # the free space below which puts are rejected
    ballast_bytes: int = 8 << 20  # reserved space that is released on a full disk, so that deletes can still be written
    idle_file_check_seconds: float = 5.0  # how often an idle member checks its ballast and looks for quarantines
    scrub_seconds: float = 86_400.0  # the interval between scrubs of the state; see rule 51 (damage never spreads)
    page_check_seconds: float = 300.0  # the shortest pause between two checks of the state's pages
    # A member defragments automatically if most of its state file, and at least this much, has been free for this long.
    defragment_min_bytes: int = 256 << 20
    defragment_after_seconds: float = 600.0


TEST_TUNING = Tuning(segment_bytes=1 << 20, ballast_bytes=1 << 20)  # Each test of an application creates these files.


@dataclass(frozen=True, slots=True)
class NodeSettings:
    name: str  # a stable name, such as the Pod name; the node ID adds the data directory's random suffix (incarnation)
    data_dir: Path
    peer_url: str  # the URL at which other members reach this member's peer port
    client_url: str  # the URL at which clients reach this member's client port
    token: str = field(repr=False)  # the initial cluster token for the peer port; `Node.tokens` has the current token
    advertise_ip: str = ""  # Peers try this address before the host name in `peer_url`.
    pod_uid: str = ""
    scope: str = ""  # where this cluster is installed; if empty, it is derived from `peer_url` where possible
    accepted_tokens: tuple[str, ...] = field(default=(), repr=False)  # additional tokens, accepted during a rotation
    further_peers: tuple[str, ...] = ()  # peer URLs to try for members that do not respond at their configured URLs
    # As the leader, the member keeps this many revisions even if they are older than five minutes. None keeps them all.
    keep_revisions: int | None = DEFAULT_KEEP_REVISIONS
    admission_seconds: float = DEFAULT_ADMISSION_SECONDS  # a write's longest wait for admission; below its timeout
    request_memory_bytes: int = DEFAULT_REQUEST_MEMORY_BYTES  # the memory budget; see safety rule 53 (fair sharing)
    memory_limit_bytes: int | None = None  # the limit of the container or systemd unit
    unknown_variables: tuple[tuple[str, str], ...] = ()  # ignored environment variables, and the nearest valid names
    tls_ports: tuple[str, ...] | None = None  # If this is not None, it replaces the record in the identity file.
    has_client_ca: bool = False  # This is recorded together with `tls_ports`.
    tuning: Tuning = field(default_factory=Tuning)

    command_timeout_seconds: float = option(
        "--command-timeout",
        Section.MACHINE,
        "Time after which the leader aborts a state machine command. Migrations have no time limit.",
        default=DEFAULT_COMMAND_TIMEOUT_SECONDS,
        min=MIN_TIMEOUT_SECONDS,
        max=MAX_TIMEOUT_SECONDS,
    )
    query_timeout_seconds: float = option(
        "--query-timeout",
        Section.MACHINE,
        "Time after which the member aborts a state machine query. The state file can grow while a query runs.",
        default=DEFAULT_QUERY_TIMEOUT_SECONDS,
        min=MIN_TIMEOUT_SECONDS,
        max=MAX_TIMEOUT_SECONDS,
    )
    election_timeout_seconds: float = option(
        "--election-timeout-ms",
        Section.RAFT,
        "Election timeout T in milliseconds. A follower starts an election if it receives nothing from the leader for"
        " a time between T and 2T.",
        default=1.0,
        unit=Unit.MILLISECONDS,
        min=50,
        max=60_000,
    )
    heartbeat_seconds: float = option(
        "--heartbeat-ms",
        Section.RAFT,
        "Heartbeat interval in milliseconds. It must be at most a third of the election timeout.",
        default=0.1,
        unit=Unit.MILLISECONDS,
        min=10,
        max=10_000,
    )
    # The next two settings implement safety rule 20 (snapshot scheduling).
    snapshot_entries: int = option(
        "--snapshot-entries", Section.RAFT, "Take a snapshot after this many log entries.", default=100_000, min=1
    )
    snapshot_wal_bytes: int | None = option(
        "--snapshot-wal-mib",
        Section.RAFT,
        "Take a snapshot when the log has grown by this many MiB. The threshold rises to a quarter of the last"
        " snapshot's size if that is larger. Without this option, the threshold is 64 MiB, and heavy writes can delay"
        " a snapshot until the log is four times as long.",
        default=None,
        unit=Unit.MIB,
        min=1,
    )
    # See safety rule 48 (log tail).
    log_tail_bytes: int = option(
        "--log-tail-mib",
        Section.RAFT,
        "Keep the last ten minutes of the log on disk, up to this many MiB, so that a member that was away can catch"
        " up without a snapshot. With 0, such a member receives a snapshot where possible.",
        default=256 << 20,
        unit=Unit.MIB,
        min=0,
    )
    retain_snapshots: RetainSnapshots = option(
        "--retain-snapshots",
        Section.RAFT,
        "Whether to keep two snapshots, from which the member can repair its state without a peer. With 'auto', it"
        " keeps them if it is the only voter or its state is small (up to 256 to 384 MiB). Otherwise, it takes a"
        " snapshot only when a peer or a client needs one. Below cluster version 5, it always keeps them.",
        default=RetainSnapshots.AUTO,
    )
    auto_defragment: bool = option(
        "--auto-defragment",
        Section.RAFT,
        "Defragment the state file automatically when most of it is free. This option does not affect"
        " `oarlock member defragment`.",
        default=True,
    )
    keep_history_seconds: int = option(
        "--keep-history-seconds",
        Section.HISTORY,
        "Keep all history of this many seconds, regardless of --keep-revisions. Only the last five minutes are kept"
        " if a member's disk is too small.",
        default=MIN_HISTORY_SECONDS,
        min=MIN_HISTORY_SECONDS,
        max=1_000_000_000,
    )
    watch_progress_seconds: float = option(
        "--watch-progress-ms",
        Section.CLIENT_FEATURES,
        "Interval in milliseconds between progress notifications on an idle etcd watch. Only watches that set"
        " progress_notify receive these notifications.",
        default=10.0,
        unit=Unit.MILLISECONDS,
        min=100,
        max=3_600_000,
    )
    console: bool = option(
        "--console", Section.CLIENT_FEATURES, "Serve the web console at /console on the client port.", default=True
    )
    allow_auth_setup: bool = option(
        "--allow-auth-setup",
        Section.COMPATIBILITY,
        "As in etcd, let any client create users and enable authentication while it is disabled, and let"
        " administrators disable it. Until authentication is enabled, any client can make itself an administrator.",
        default=False,
    )
    etcd_metrics: bool = option(
        "--etcd-metrics",
        Section.COMPATIBILITY,
        "Also export metrics under etcd's main metric names, such as etcd_server_has_leader, for use by existing"
        " alerts. The client port then also serves /metrics.",
        default=False,
    )
    # See safety rule 34 (mixed versions).
    hold_cluster_version: bool = option(
        "--hold-cluster-version",
        Section.COMPATIBILITY,
        "Keep the active cluster version after an upgrade, so that the members can return to their previous release."
        " A version below 5 cannot be held."
        " The version rises once no member has this option.",
        default=False,
    )
    hold_class_version: bool = option(
        "--hold-class-version",
        Section.COMPATIBILITY,
        "Do not activate a new version of the --machine class, so that the members can return to the previous class."
        " The version is activated once no member has this option.",
        default=False,
    )

    @property
    def effective_scope(self) -> str:
        """The member's scope, or "" if it has none. See safety rule 38 (copy isolation)."""
        return self.scope or scope_of(self.peer_url)
