"""Serves the health probes and the metrics on the metrics port (2381).

etcd's probes work as on the client port. No probe below `/healthz` has side effects or contacts another member.

* The startup probe succeeds once the ports are open and the identity is loaded. It does not wait for the log replay.
* The readiness probe succeeds for a voter that participates in the cluster. It also succeeds for a voter that has lost
  contact with the leader, because that member still serves stale reads and returns accurate errors. It fails
  while the member is being drained.
* The liveness probe always succeeds, because any response proves that the event loop is running.
"""

from time import perf_counter

from oarlock.api.counters import OTHER, HttpCounts
from oarlock.api.etcd.gateway.probes import HEALTH_PATHS, Probes
from oarlock.api.http.asgi import NO_STORE, Receive, Scope, Send, respond, respond_problem
from oarlock.api.http.errors import ApiError, Headers
from oarlock.api.limits import Limits
from oarlock.api.metrics.prometheus import CONTENT_TYPE, Exposition
from oarlock.runtime.node import Node
from oarlock.runtime.status import state_of
from oarlock.service.consensus import Consensus

READY_SECONDS = 0.25  # How long the result of the readiness probe is cached.

_TEXT = (b"content-type", b"text/plain; charset=utf-8")


class OpsApp:
    def __init__(self, node: Node, limits: Limits, counts: HttpCounts) -> None:
        self._node = node
        self._counts = counts
        self._exposition = Exposition(node, counts)
        self._etcd_probes = Probes(Consensus(node, limits.request_seconds), counts)
        self._ready: tuple[int, bytes] = (503, b"")
        self._ready_until = 0.0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        started = perf_counter()
        path = scope["path"]
        headers: Headers = [NO_STORE]
        route = f"GET {path}"
        if scope["method"] not in ("GET", "HEAD"):
            allow = [(b"allow", b"GET, HEAD")]
            error = ApiError("method_not_allowed", "this port supports only GET and HEAD", headers=allow)
            await respond_problem(send, error, [])
            self._counts.add(OTHER, 405, perf_counter() - started)
            return
        if path in HEALTH_PATHS:
            await self._etcd_probes(scope, receive, send)
            return
        if path == "/metrics":
            status, body = 200, self._exposition.render()
            headers.append((b"content-type", CONTENT_TYPE))
        elif path in ("/healthz/startup", "/healthz/live"):
            status, body = 200, b"ok\n"
            headers.append(_TEXT)
        elif path == "/healthz/ready":
            status, body = self._readiness(started)
            headers.append(_TEXT)
        else:
            detail = (
                "this port serves only /healthz/startup, /healthz/ready, /healthz/live and /metrics,"
                " and etcd's /health, /livez and /readyz"
            )
            await respond_problem(send, ApiError("no_such_route", detail), [])
            self._counts.add(OTHER, 404, perf_counter() - started)
            return
        await respond(send, status, headers, body)
        self._counts.add(route, status, perf_counter() - started)

    def _readiness(self, now: float) -> tuple[int, bytes]:
        if now >= self._ready_until:
            status, reason = state_of(self._node.lifecycle)
            if not reason and self._node.drain.stage != "none":
                reason = "this member is being drained, so clients should use other members"
            line = f"{status}: {reason}" if reason else status
            self._ready = (200 if self._node.ready else 503, line.encode() + b"\n")
            self._ready_until = now + READY_SECONDS
        return self._ready
