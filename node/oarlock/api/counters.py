"""Counts HTTP requests by route and status.

A route is a method and a path template from a fixed list, so clients cannot create new Prometheus time series. See
safety rule 33 (bounded resources).
"""

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from oarlock.base.metric_declarations import Section, metric_field
from oarlock.runtime.metrics import Histogram

OTHER = "other"
"""The route label of a request that matches no route."""

FAILURE_STATUSES = (429, 500, 503, 504, 507)
"""The statuses of requests that failed through no fault of the client."""

ERROR_STATUSES = frozenset(range(400, 600)) - {404, 409, 412}
"""The statuses that count as errors of a caller. A missing key, a held lock and a failed condition are results."""


@dataclass(slots=True)
class GrpcTransportCounts:
    """The counters behind the metrics for gRPC on the client port."""

    connections: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_grpc_connections",
        "gauge",
        "Open HTTP/2 connections on the client port.",
        unit="connections",
    )
    streams: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_grpc_streams",
        "gauge",
        "Open gRPC calls and other HTTP/2 requests, including watch and keepalive streams.",
        unit="calls",
    )
    queued_bytes: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_grpc_queued_bytes",
        "gauge",
        "Memory used by gRPC and other HTTP/2 responses that their clients have not accepted yet.",
    )
    rejected: dict[str, int] = metric_field(
        dict,
        Section.HTTP,
        "oarlock_grpc_calls_rejected_total",
        "counter",
        "gRPC calls and other HTTP/2 requests that the member ended because of a limit or malformed input, by reason.",
        unit="calls",
        labels=("reason",),
    )
    failed: int = 0  # Calls that failed through no fault of the client.


@dataclass(slots=True)
class HttpCounts:
    requests: dict[tuple[str, int], int] = metric_field(
        dict,
        Section.HTTP,
        "oarlock_http_requests_total",
        "counter",
        "Completed HTTP requests, by route and status code.",
        unit="requests",
        labels=("route", "code"),
    )
    seconds: dict[str, Histogram] = metric_field(
        dict,
        Section.HTTP,
        "oarlock_http_request_seconds",
        "histogram",
        "Time until the response to an HTTP request was sent, by route.",
        labels=("route",),
    )
    reading_bytes: int = metric_field(
        int,
        Section.HTTP,
        "oarlock_http_reading_bytes",
        "gauge",
        "Memory used by large request bodies that are still being received.",
    )
    rpc_seconds: dict[str, Histogram] = metric_field(
        dict,
        Section.HTTP,
        "oarlock_etcd_call_seconds",
        "histogram",
        "Time until a call of etcd's API ended, by method.",
        labels=("method",),
    )
    rejected: dict[str, dict[str, int]] = field(default_factory=dict)  # Rejected connections, by port and by reason.
    rpcs: dict[tuple[str, int], int] = field(default_factory=dict)  # Calls of etcd's API, by path and status code.
    open_streams: Callable[[], Iterable[str]] = tuple  # Yields the path of each stream that is not in `rpcs` yet.
    grpc_transport: GrpcTransportCounts = field(default_factory=GrpcTransportCounts)
    started: float = field(default_factory=time.time)  # The Unix time at which all counts were zero.

    @property
    def failed(self) -> int:
        """The number of failed requests to the client API. Probes and the admin API are not included.

        A member that cannot serve clients rejects their requests before routing, so `OTHER` is included.
        """
        return sum(
            count
            for (route, status), count in self.requests.items()
            if status in FAILURE_STATUSES and (route == OTHER or route.partition(" ")[2].startswith(("/v1/", "/v3")))
        )

    def add(self, route: str, status: int, seconds: float) -> None:
        try:
            self.requests[route, status] += 1
            histogram = self.seconds[route]
        except KeyError:
            self.requests[route, status] = 1
            histogram = self.seconds.setdefault(route, Histogram())
        histogram.observe(seconds)

    def port(self, name: str) -> dict[str, int]:
        return self.rejected.setdefault(name, {})
