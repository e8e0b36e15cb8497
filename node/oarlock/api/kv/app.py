"""Routes each request for the key-value store to its handler, as a raw ASGI application.

A handler parses the request, calls `oarlock.service`, and encodes the result. Structured bodies are parsed as JSON
regardless of their Content-Type, and anything that a handler does not understand is rejected.
"""

from typing import Final
from urllib.parse import quote, urlencode

from oarlock.api import permissions
from oarlock.api.counters import HttpCounts
from oarlock.api.http.asgi import Scope
from oarlock.api.http.errors import ApiError, bad_request
from oarlock.api.http.fast_path import FastRequest, PreparedCall, has_no_body, is_small
from oarlock.api.http.request_headers import RequestHeaders
from oarlock.api.http.request_values import decode_base64, parse_query, unescape
from oarlock.api.http.strict_writes import check_no_body, check_write_headers
from oarlock.api.kv import batches, browsing, elections, keys, leases, listing, locks, txn, undo, usage, watch
from oarlock.api.kv.keys import PREFIX
from oarlock.api.limits import Limits
from oarlock.api.load import routes as load
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Endpoint, bind_routes, index_endpoints, method_not_allowed
from oarlock.api.routing.route import Route
from oarlock.runtime.node import Node
from oarlock.service.store import Store

ROUTES: Final[tuple[Route, ...]] = tuple(
    route
    for module in (
        keys,
        listing,
        browsing,
        usage,
        txn,
        batches,
        undo,
        watch,
        leases,
        locks,
        elections,
        permissions,
        load,
    )
    for route in module.ROUTES
)
RESOURCES: Final = frozenset(route.path.split("/")[2].encode() for route in ROUTES)
"""This application serves `/v1/NAME` and the paths below it, for each of these names."""

_PREFIX_BYTES: Final = len(PREFIX)
_LEASES: Final = b"/v1/leases/"
_KEEPALIVE: Final = b"/keepalive"
_LEASE_ID: Final = slice(len(_LEASES), -len(_KEEPALIVE))
_PLACEHOLDERS: Final = {
    segments[2]: segments[3] for route in ROUTES if len(segments := route.path.encode().split(b"/")) > 3
}
"""The path parameter that follows the name of a resource, such as `{lease}` for `leases`."""

_NAMED_ROUTES: Final = [route for route in ROUTES if locks.NAME in route.parameters]
_NAMED_QUERY: Final = frozenset({locks.NAME_B64.name}).union(*(route.query_names for route in _NAMED_ROUTES))


class KvApp(RawApp):
    def __init__(self, node: Node, limits: Limits, counts: HttpCounts) -> None:
        super().__init__(node, limits, counts)
        store = self.store = Store(self.consensus)
        self._keys, self._leases = keys.KeyRoutes(self, store), leases.LeaseRoutes(self, store)
        lock_routes = locks.LockRoutes(self, store)
        self._endpoints = index_endpoints(
            *bind_routes(keys.ROUTES, self._keys),
            *bind_routes(listing.ROUTES, listing.ListRoutes(self, store)),
            *bind_routes(browsing.ROUTES, browsing.BrowsingRoutes(self, store)),
            *bind_routes(usage.ROUTES, usage.UsageRoutes(self, store)),
            *bind_routes(txn.ROUTES, txn.TxnRoutes(self, store)),
            *bind_routes(batches.ROUTES, batches.BatchRoutes(self, store)),
            *bind_routes(undo.ROUTES, undo.UndoRoutes(self, store)),
            *bind_routes(watch.ROUTES, watch.WatchRoutes(self, store)),
            *bind_routes(leases.ROUTES, self._leases),
            *bind_routes(locks.ROUTES, lock_routes),
            *bind_routes(elections.ROUTES, elections.ElectionRoutes(self, store, lock_routes)),
            *bind_routes(permissions.ROUTES),
            *bind_routes(load.ROUTES, load.LoadRoutes(node)),
        )

    def find(self, scope: Scope) -> tuple[Endpoint, bytes]:
        method, path, query = scope["method"], scope["raw_path"], scope["query_string"]
        if not path.startswith(PREFIX):
            return self._find_resource(scope)
        methods = self._endpoints["/v1/kv/{key}"]
        if method not in methods:
            raise method_not_allowed(methods, "keys support only GET, HEAD, PUT and DELETE")
        has_key = path != PREFIX or b"key_b64=" in query
        if not has_key and (method in ("GET", "HEAD") or (method == "DELETE" and query)):
            methods = self._endpoints["/v1/kv"]
        return methods[method], b""

    def _find_resource(self, scope: Scope) -> tuple[Endpoint, bytes]:
        method = scope["method"]
        _, _, resource, *names = scope["raw_path"].split(b"/")
        if resource in (b"locks", b"elections") and b"name_b64=" in scope["query_string"]:
            if names not in ([], [b"keepalive"], [b"observe"]):
                raise bad_request("the name is given twice: remove it from the path, or remove name_b64")
            names.insert(0, _take_name(scope))
        placeholder = [_PLACEHOLDERS.get(resource, b"")] if names else []
        template = b"/".join([b"/v1", resource, *placeholder, *names[1:]]).decode("latin-1")
        methods = self._endpoints.get(template)
        if methods is None:
            detail = "there is no such route; see /docs. If a name contains a slash, encode it as %2F or use ?name_b64="
            if resource == b"elections" and names[-1:] == [b"keepalive"]:
                detail = "elections have no keepalive route; renew the lease with POST /v1/leases/{lease}/keepalive"
            raise ApiError("no_such_route", detail)
        if method not in methods:
            raise method_not_allowed(sorted(methods))
        name = unescape(names[0], "the name") if names else b""
        if names and not name:
            raise bad_request("the name is empty")
        return methods[method], name

    def has_fast_path(self, scope: Scope) -> bool:
        path, method = scope["raw_path"], scope["method"]
        if path[:_PREFIX_BYTES] == PREFIX:
            if method == "GET":
                return not scope["query_string"] and path != PREFIX and has_no_body(scope)
            return method == "PUT" and is_small(scope) and not keys.may_release_its_lock(scope)
        is_keepalive = method == "POST" and path.startswith(_LEASES) and path.endswith(_KEEPALIVE)
        return is_keepalive and path[_LEASE_ID].isalnum() and not scope["query_string"] and is_small(scope)

    def prepare_fast(self, scope: Scope, headers: RequestHeaders, body: bytes, request: FastRequest) -> PreparedCall:
        method = scope["method"]
        if method == "PUT":
            request.route = keys.PUT_KEY.label
            if not headers.unconditional:
                check_write_headers(headers, keys.PUT_KEY.header_names)
            return self._keys.prepare_put(scope, headers, body)
        if method == "GET":
            request.route, request.writes = keys.GET_KEY.label, False
            return self._keys.prepare_get(scope, headers)
        request.route = leases.KEEP_ALIVE.label
        if body or not headers.unconditional:
            check_write_headers(headers, leases.KEEP_ALIVE.header_names)
            check_no_body(body)
        return self._leases.prepare_keepalive(scope["raw_path"][_LEASE_ID], headers)


def _take_name(scope: Scope) -> bytes:
    """Removes `name_b64` from the query, and returns the name as a path segment. Clients need `name_b64` for a name
    that contains a slash. Writing the slash as %2F in the path is not reliable, because proxies decode it."""
    parameters = dict(parse_query(scope["query_string"], _NAMED_QUERY))
    name = decode_base64(parameters.pop("name_b64", b""), "name_b64")  # "name_b64=" may have been part of a value.
    scope["query_string"] = urlencode(parameters).encode()
    return quote(name, safe="").encode()
