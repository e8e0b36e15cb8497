"""Defines the settings and the counters of the peer transport."""

from collections import Counter
from dataclasses import dataclass

from oarlock.base.metric_declarations import Section, metric_field

NARROW_LINK_FACTOR = 60  # A write to a live peer may be blocked for this many times `silence_seconds`.
SLOW_STAGE_FACTOR = 5  # A TLS handshake, or a name lookup that keeps failing, may take this many dial timeouts.


@dataclass(frozen=True, slots=True)
class PeerOptions:
    """Timeouts and size limits of the transport.

    `heartbeat_seconds` is set to Raft's heartbeat interval, and `silence_seconds` to the election timeout. See safety
    rule 31 (peer handshake).
    """

    heartbeat_seconds: float = 0.1  # an idle stream carries an empty frame in every second interval
    silence_seconds: float = 1.0  # a stream is closed if the peer sends nothing for this long
    dial_timeout_seconds: float = 1.0  # for each stage of opening a stream to one address
    backoff_min_seconds: float = 0.05
    backoff_max_seconds: float = 1.0
    data_window_bytes: int = 8 * 1024 * 1024  # the most that may be queued for one peer's connection
    control_window_bytes: int = 1024 * 1024
    chunk_bytes: int = 256 * 1024  # the size of one write to a connection; see rule 31 (peer handshake)
    range_bytes: int = 16 * 1024 * 1024  # the size of one range request for a snapshot
    fetch_stall_seconds: float = 30.0  # a snapshot fetch fails if it receives no data for this long
    max_unconfigured_peers: int = 64  # the limit for connected peers that are not in the configuration yet
    max_snapshot_streams: int = 8
    duplicate_seconds: float = 300.0  # how long a rejected duplicate is remembered and reported

    @property
    def lasting_seconds(self) -> float:
        """The time for which a stream must fail to open before the member's status reports the error."""
        return 10 * max(1.0, self.silence_seconds)


@dataclass(slots=True)
class PeerCounters:
    """Monotonic counters, which are read when metrics are scraped.

    * `dropped` counts outgoing messages by reason: no_stream, window or oversized.
    * `rejected` counts the requests, frames and messages that this member rejected, by reason. For a request, the
      reason is `unauthorized` or a value of HandshakeResult. For a frame or a message, the reason is oversized,
      damaged, undecodable, misaddressed or wrong_stream.
    * `refused` counts how often a peer rejected this member's request for a stream, by error code.
    """

    frames_sent: int = 0
    frames_received: int = 0
    bytes_sent: int = 0
    bytes_received: int = 0
    streams_opened: int = 0  # opened by this member, to receive from a peer
    streams_accepted: int = 0  # opened by a peer, to receive from this member
    snapshot_bytes_sent: int = 0
    snapshot_bytes_received: int = 0
    streams_silent: int = metric_field(
        int,
        Section.PEERS,
        "oarlock_peer_streams_silent_total",
        "counter",
        "Number of streams that the member closed because the peer stopped sending.",
        unit="streams",
    )
    streams_stalled: int = metric_field(
        int,
        Section.PEERS,
        "oarlock_peer_streams_stalled_total",
        "counter",
        "Number of streams that the member closed because the peer stopped reading.",
        unit="streams",
    )
    reconnects: int = metric_field(
        int,
        Section.PEERS,
        "oarlock_peer_reconnects_total",
        "counter",
        "Number of times that an established peer stream ended and had to be reopened.",
        unit="streams",
    )
    dial_failures: int = metric_field(
        int,
        Section.PEERS,
        "oarlock_peer_dial_failures_total",
        "counter",
        "Number of connection attempts that failed because the peer was unreachable.",
        unit="attempts",
    )
    dropped: Counter[str] = metric_field(
        Counter,
        Section.PEERS,
        "oarlock_peer_messages_dropped_total",
        "counter",
        "Number of outgoing peer messages that the member dropped instead of sending, by reason.",
        unit="messages",
        labels=("reason",),
    )
    rejected: Counter[str] = metric_field(
        Counter,
        Section.PEERS,
        "oarlock_peer_rejected_total",
        "counter",
        "Number of incoming peer connections and frames that the member rejected, by reason.",
        unit="connections, frames",
        labels=("reason",),
    )
    refused: Counter[str] = metric_field(
        Counter,
        Section.PEERS,
        "oarlock_peer_refused_total",
        "counter",
        "Number of outgoing connections that were rejected by a peer, by error code.",
        unit="connections",
        labels=("code",),
    )
