"""Caches parsed request headers, so that a request with previously seen headers can skip the HTTP parser.

The small requests of a client differ in path and body, but rarely in their headers. The parser makes one callback per
header, and parsing the headers again would account for a third of the time spent on a write. Each port therefore caches
the parsed headers.

Invariants:
* The cache serves only a request that arrives complete, in one read, on an idle connection. All other data goes to the
  parser. The parser's state stays valid, because the cache is used only when the parser is between two requests.
* Except for the body length, the headers must be identical to those of an earlier request that was served on the fast
  path (fast_path.py). The URL must have no escapes or query string, and must belong to the same route as that earlier
  request. Only the routes in `_PATH` qualify, because the application handles all URLs of such a route in the same way.
* A request is not cached if it has a header that is different every time, such as Idempotency-Key. Nor is a
  request with Oarlock-Fence, whose key decides whether it can take the fast path.
"""

import re
from typing import Final

from oarlock.api.http.asgi import Scope
from oarlock.api.http.fast_path import MAX_BODY_BYTES

MAX_ENTRIES: Final = 256
MAX_BYTES: Final = 2048  # The maximum size of one cached request head.
PER_REQUEST_HEADERS: Final = frozenset({b"idempotency-key", b"oarlock-fence", b"x-request-id", b"traceparent"})

_PATH = re.compile(rb"(/v1/(?:kv|commands)/)[\w.~/-]+")

type RequestShape = tuple[bytes, bytes, bytes, bytes | None]
"""The cache key of a request, which is also called its shape.

The first two items are the method and the route. The other two are the raw bytes that follow the URL in the request
head, split into the parts before and after the Content-Length value. The last item is None for a request without
Content-Length.
"""


def split_request(data: bytes) -> tuple[RequestShape, bytes, bytes] | None:
    """Splits a raw HTTP request into its cache key (see `RequestShape`), its path and its body.

    Returns None if `data` cannot be split in this way.

    The split loses no information, so requests with the same three parts are identical.

    This function does not check that `data` is exactly one valid request. Only the HTTP parser can do that.
    """
    try:
        head, body = data.split(b"\r\n\r\n", 1)
        method, path, rest = head.split(b" ", 2)
    except ValueError:
        return None
    route, size = _PATH.fullmatch(path), len(body)
    before, length, after = rest.partition(b"ength: %d" % size)  # `_is_cacheable` checks that this is Content-Length.
    if route is None or size > (MAX_BODY_BYTES if length else 0):
        return None
    return (method, route[1], before, after if length else None), path, body


class HeaderCache:
    """The parsed request headers of one port.

    Requests with the same `RequestShape` share one ASGI scope, in which only `raw_path` changes.
    """

    def __init__(self) -> None:
        self._scopes: dict[RequestShape, Scope] = {}

    def find(self, data: bytes) -> tuple[Scope, bytes] | None:
        """Returns the scope and the body of the request in `data`, or None if its headers are not cached."""
        parts = split_request(data)
        if parts is None:
            return None
        shape, path, body = parts
        scope = self._scopes.get(shape)
        if scope is None:
            return None
        scope["raw_path"] = path
        return scope, body

    def remember(self, data: bytes, scope: Scope) -> None:
        """Caches `scope` as the parsed form of the request in `data`.

        `data` must hold that entire request and nothing else.
        """
        parts = split_request(data)
        if parts is None or not _is_cacheable(parts[0], [name for name, _ in scope["headers"]]):
            return
        if len(self._scopes) >= MAX_ENTRIES:
            self._scopes.clear()
        self._scopes[parts[0]] = dict(scope)


def _is_cacheable(shape: RequestShape, names: list[bytes]) -> bool:
    """Returns True if requests with this method and these headers can be cached.

    The headers must be small, and must not include one that changes with every request. The function `split_request`
    locates the Content-Length header with a simple text search, which could match other text. `_is_cacheable` therefore
    also checks that the search found that header and its complete value.
    """
    method, _, before, after = shape
    if method not in (b"GET", b"PUT", b"POST") or not before.startswith(b"HTTP/1.1\r\n"):
        return False
    if len(before) + len(after or b"") > MAX_BYTES or not PER_REQUEST_HEADERS.isdisjoint(names):
        return False
    if after is None:
        return b"content-length" not in names
    return before.lower().endswith(b"\r\ncontent-l") and after[:2] in (b"", b"\r\n")
