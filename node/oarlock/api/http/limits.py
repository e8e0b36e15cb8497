"""Defines the limits of a member's HTTP servers, as required by safety rule 33 (bounded resources).

`oarlock serve` creates one immutable `Limits` object, which all other code shares.
"""

from __future__ import annotations

from dataclasses import dataclass

from oarlock.request_limits import DEFAULT_REQUEST_BYTES, DEFAULT_TXN_OPERATIONS


@dataclass(frozen=True, slots=True)
class Limits:
    """Size and time limits. If a request exceeds a limit, it is rejected and counted. Other clients are unaffected."""

    max_key_bytes: int = 1536  # See safety rule 23 (key size).
    max_body_bytes: int = DEFAULT_REQUEST_BYTES  # A client request with a larger body gets 413.
    max_txn_operations: int = DEFAULT_TXN_OPERATIONS
    max_admin_body_bytes: int = 64 * 1024
    # A request gets 431 if its request line and headers exceed this size. A key of 1,536 bytes takes up to 4.5 KiB when
    # percent-encoded.
    max_head_bytes: int = 32 * 1024
    # The limit on connections to the client port. At the limit, the longest-idle connection is closed. If no connection
    # is idle, the new connection gets 503.
    max_connections: int = 4096
    max_peer_connections: int = 4096  # Connections from peers and administrators.
    max_ops_connections: int = 4096  # Connections from probes and scrapers.
    max_connection_streams: int = 10_000  # Concurrent gRPC calls on one connection. A client queues further calls.
    max_streams: int = 50_000  # Concurrent gRPC calls on all connections. Further calls are rejected.
    head_seconds: float = 10.0  # The time from connecting, or from a request's first byte, to the end of the headers.
    body_seconds: float = 30.0  # The time from the end of the headers to the end of the body.
    stalled_write_seconds: float = 30.0  # A client is disconnected if it reads none of its response for this long.
    # The time limit of a snapshot download is `snapshot_seconds`, plus the time needed to send the file at this rate.
    snapshot_bytes_per_second: int = 1 << 20
    snapshot_seconds: float = 60.0
    # The idle timeout of the client port. It is longer than the idle timeouts of Envoy (one hour) and of Google's load
    # balancers (600 s). These proxies return 502 if they send a request on a connection that the member has closed.
    idle_seconds: float = 3660.0
    inner_idle_seconds: float = 65.0  # The idle timeout of the peer port and the metrics port.
    request_seconds: float = 5.0  # A read or write gets 504 if it takes longer.
    drain_seconds: float = 8.0  # When the member sends its clients away, their calls have this long to finish.
    admin_seconds: float = 30.0  # A membership change or leadership transfer gets 504 if it takes longer.
