"""Defines the limits of a member's HTTP servers, as required by safety rule 33 (bounded resources).

`oarlock serve` creates one immutable `Limits` object, which all other code shares. A field that is declared with
`option` is also an option of that command.
"""

from dataclasses import dataclass

from oarlock.cluster.request_limits import (
    CEILING_REQUEST_BYTES,
    CEILING_TXN_OPERATIONS,
    DEFAULT_REQUEST_BYTES,
    DEFAULT_TXN_OPERATIONS,
    KEY_BYTES,
)
from oarlock.runtime.options import Section, Unit, option

MAX_ADMIN_TIMEOUT_SECONDS = 600  # the largest `timeout_seconds` of an admin request


@dataclass(frozen=True, slots=True)
class Limits:
    """Size and time limits. If a request exceeds a limit, it is rejected and counted. Other clients are unaffected."""

    max_key_bytes: int = KEY_BYTES
    max_body_bytes: int = option(
        "--max-request-bytes",
        Section.REQUEST_SIZES,
        "Maximum size in bytes of a request to the key-value store. It can be at most an eighth of"
        " --request-memory-mib.",
        default=DEFAULT_REQUEST_BYTES,
        min=DEFAULT_REQUEST_BYTES,
        max=CEILING_REQUEST_BYTES,
    )
    max_txn_operations: int = option(
        "--max-txn-ops",
        Section.REQUEST_SIZES,
        "Maximum number of operations, and of comparisons, in a transaction.",
        default=DEFAULT_TXN_OPERATIONS,
        min=DEFAULT_TXN_OPERATIONS,
        max=CEILING_TXN_OPERATIONS,
    )
    max_admin_body_bytes: int = 64 * 1024
    # A request gets 431 if its request line and headers exceed this size. A key of 1,536 bytes takes up to 4.5 KiB when
    # percent-encoded.
    max_head_bytes: int = 32 * 1024
    # This is the limit of the client port. `oarlock serve` derives the next two limits from the same option.
    max_connections: int = option(
        "--max-connections",
        Section.CONNECTIONS,
        "Maximum number of connections per port. A low open file limit reduces this number. At the limit, the member"
        " makes space for a new connection by closing the connection that has been idle longest. If no connection is"
        " idle, the new connection gets status 503.",
        default=4096,
        min=16,
    )
    max_peer_connections: int = 4096  # Connections from peers and administrators.
    max_ops_connections: int = 4096  # Connections from probes and scrapers.
    max_connection_streams: int = 10_000  # Concurrent gRPC calls on one connection. A client queues further calls.
    max_streams: int = 50_000  # Concurrent gRPC calls on all connections. Further calls are rejected.
    head_seconds: float = 10.0  # The time from connecting, or from a request's first byte, to the end of the headers.
    body_seconds: float = 30.0  # The time in which a body must end, or a large body must make progress.
    stalled_write_seconds: float = 30.0  # A client is disconnected if it reads almost nothing for this long.
    # The time limit of a snapshot download is `snapshot_seconds`, plus the time needed to send the file at this rate.
    snapshot_bytes_per_second: int = 1 << 20
    snapshot_seconds: float = 60.0
    # The idle timeout of the client port. It is longer than the idle timeouts of Envoy (one hour) and of Google's load
    # balancers (600 s). These proxies return 502 if they send a request on a connection that the member has closed.
    idle_seconds: float = option(
        "--idle-timeout-ms",
        Section.CONNECTIONS,
        "Close client connections that have been idle for this many milliseconds. This value must exceed the idle"
        " timeout of any proxy in front of the member.",
        default=3660.0,
        unit=Unit.MILLISECONDS,
        min=1000,
    )
    inner_idle_seconds: float = 65.0  # The idle timeout of the peer port and the metrics port.
    request_seconds: float = option(
        "--request-timeout-ms",
        Section.CONNECTIONS,
        "Timeout for a read or a write in milliseconds, after which the request fails with status 504.",
        default=5.0,
        unit=Unit.MILLISECONDS,
        min=100,
    )
    drain_seconds: float = option(
        "--drain-timeout-ms",
        Section.CONNECTIONS,
        "Time in milliseconds that requests in progress have to finish when the member stops or is removed.",
        default=8.0,
        unit=Unit.MILLISECONDS,
        min=100,
    )
    admin_seconds: float = 30.0  # A membership change or leadership transfer gets 504 if it takes longer.
