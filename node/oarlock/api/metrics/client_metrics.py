"""Serves `/metrics` on the client port, where etcd's tools expect it. The route exists only with `--etcd-metrics`.

If authentication is enabled, any valid token may read the metrics, even while the cluster has no leader.
"""

from oarlock.api.counters import HttpCounts
from oarlock.api.framework.middleware import RouteName
from oarlock.api.http.asgi import CERTIFICATE_NAME, NO_STORE, Receive, Scope, Send, respond, usage_of
from oarlock.api.http.errors import ApiError
from oarlock.api.http.request_headers import parse_headers
from oarlock.api.metrics.prometheus import CONTENT_TYPE, Exposition
from oarlock.api.routing.base_app import RawApp


class ClientMetrics:
    """The ASGI application. It raises its errors, so it needs a `RequestGuard`."""

    def __init__(self, raw_app: RawApp, counts: HttpCounts) -> None:
        self._raw_app, self._exposition = raw_app, Exposition(raw_app.node, counts)

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["method"] not in ("GET", "HEAD"):
            allow = [(b"allow", b"GET, HEAD")]
            raise ApiError("method_not_allowed", "this route supports only GET and HEAD", headers=allow)
        scope["route"] = RouteName("/metrics")
        node, headers, usage = self._raw_app.node, parse_headers(scope), usage_of(scope)
        if node.auth.state.on:
            await self._raw_app.authenticate_without_leader(headers, scope.get(CERTIFICATE_NAME))
        usage.identify(headers.context.caller.name)
        await node.scheduler.turn(usage.flow)  # A scrape takes milliseconds (safety rule 53, fair sharing).
        body = self._exposition.render()
        usage.check_response(len(body))
        await respond(send, 200, [(b"content-type", CONTENT_TYPE), NO_STORE], body)
