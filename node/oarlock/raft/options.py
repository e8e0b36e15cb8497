"""Defines the tunable settings of the consensus core. All durations are in seconds, and all sizes are in bytes."""

from dataclasses import dataclass

KIB = 1024
MIB = 1024 * KIB

HUNG_TIMEOUTS = 5
"""A sync that takes this many election timeouts is hung rather than slow, so no timeout waits for it."""

SILENT_TIMEOUTS = 1.5
"""A leader waits this many election timeouts for a quorum. When the latency jumps, TCP's retransmission timeout holds
the replies back, so they pause for 1.5 round trips although the followers still hear the leader."""

SLOWER_FACTOR = 4
"""A disk is worse than the others if it needs this many times as long. Jitter alone can exceed a smaller factor."""


@dataclass(frozen=True, slots=True)
class Options:
    election_timeout_seconds: float = 1.0
    """The minimum election timeout T. Each actual timeout is in the range [T, 2T). A leader steps down if it
    has had no contact with a quorum for 1.5 T (CheckQuorum). T is also the minimum time limit of a transfer, and the
    duration of the leader lease. The leader lease means that a member rejects vote requests for the time T after each
    contact with a leader."""

    heartbeat_seconds: float = 0.1

    commit_notice_seconds: float = 0.01
    """The delay before the leader announces a new commit index with an extra heartbeat. Under load, Append messages
    carry the commit index, so no extra heartbeat is sent. In an idle cluster, the extra heartbeat lets followers learn
    of the commit without waiting for the next regular heartbeat. A follower whose clients are waiting for changes gets
    a CommitNotice instead, without any delay."""

    max_append_bytes: int = 256 * KIB
    """The size limit of one Append. An entry that exceeds the limit is sent alone."""

    max_inflight_appends: int = 256
    max_inflight_bytes: int = 8 * MIB
    """The flow control window, which limits the unacknowledged appends and bytes for each peer (thesis 10.2.1)."""

    max_uncommitted_bytes: int = 64 * MIB
    """The size limit of the leader's uncommitted entries. The same limit applies separately to the entries that are not
    yet on the leader's disk. A proposal is rejected if it would make either size exceed the limit."""

    max_delivered_bytes: int = 8 * MIB
    """The core delivers no more committed entries while the delivered but unapplied entries take this much memory."""

    def __post_init__(self) -> None:
        if not 0 < self.heartbeat_seconds < self.election_timeout_seconds:
            raise ValueError("the heartbeat interval must be positive and shorter than the election timeout")
