"""Parses the request headers that the applications understand, and builds the service's request context from them."""

from collections.abc import Mapping
from typing import Final

from oarlock.api.http.asgi import Scope
from oarlock.api.http.errors import ApiError, bad_request
from oarlock.api.http.request_values import idempotency_key, request_id, unescape
from oarlock.api.http.strict_writes import WRITE_HEADERS
from oarlock.service.context import RequestContext
from oarlock.service.types import Fence

ID_LINE: Final = b"x-request-id: %s\r\n"
CLUSTER: Final = b"oarlock-cluster"

_WRITE_OPTIONS: Final = frozenset(WRITE_HEADERS)
_SINGLE: Final = _WRITE_OPTIONS | {b"last-event-id", b"authorization", CLUSTER}
_KNOWN: Final = _SINGLE | {
    b"accept",
    b"content-encoding",
    b"content-length",
    b"oarlock-heartbeat",
    b"upgrade",
    b"x-request-id",
}


class RequestHeaders(dict[bytes, bytes]):
    """The parsed headers of a request.

    On the fast path, requests with identical headers may share one instance. They then also share the `context` object,
    in which each request overwrites the previous request's authenticated caller. For that reason, do not keep a
    reference to `context`.
    """

    __slots__ = ("accepts_json", "context", "id_line", "unconditional")

    def __init__(self, headers: Mapping[bytes, bytes] | None = None) -> None:
        super().__init__(headers or ())
        self.context = RequestContext()
        self.unconditional = False  # True if the request has no header that affects a write.
        self.accepts_json = False
        self.id_line = b""  # The response header that echoes the client's request ID, if it sent a valid one.

    def write_context(self, *, fences: bool = True) -> RequestContext:
        """Returns the context for a write, which includes the Idempotency-Key and Oarlock-Fence headers. Raises a 400
        if either header is invalid. A read request ignores both headers."""
        if fences:
            self.context.fence = fence_of(self)
        if b"idempotency-key" in self:
            self.context.idempotency_key = idempotency_key(self[b"idempotency-key"])
        return self.context


NO_HEADERS: Final = RequestHeaders()


def parse_headers(scope: Scope) -> RequestHeaders:
    """Returns the known headers of a request. Raises a 400 if a header is repeated but must be unique.

    Raises a 415 for a compressed body. The member does not decompress bodies, so it would store the compressed bytes as
    the value. Clients that read the value could not tell that it is compressed.
    """
    headers = RequestHeaders()
    for name, value in scope["headers"]:
        if name in _KNOWN:
            if name in headers and name in _SINGLE:
                raise bad_request(f"the header {name.decode()} is given twice")
            if name == b"content-encoding" and value.lower() != b"identity":
                detail = (
                    "encoded request bodies are not supported; send the body uncompressed, without Content-Encoding"
                )
                raise ApiError("packed_body", detail)
            headers[name] = value
    headers.unconditional = _WRITE_OPTIONS.isdisjoint(headers)
    headers.accepts_json = b"application/json" in headers.get(b"accept", b"")
    if b"x-request-id" in headers and (header := request_id(headers[b"x-request-id"])):
        headers.id_line = ID_LINE % header
    return headers


def bearer_token(authorization: bytes) -> bytes | None:
    scheme, _, secret = authorization.partition(b" ")
    return secret.strip() if scheme.lower() == b"bearer" else None


def fence_of(headers: Mapping[bytes, bytes]) -> Fence | None:
    """Parses `Oarlock-Fence: name;token`, in which the name is percent-encoded."""
    value = headers.get(b"oarlock-fence")
    if value is None:
        return None
    name, separator, token = value.rpartition(b";")
    if not separator or not name.strip() or not token.strip().isdigit() or len(token) > 19:
        raise bad_request("Oarlock-Fence must contain the lock's name and token, such as Oarlock-Fence: nightly;42")
    return Fence(unescape(name.strip(), "Oarlock-Fence"), int(token))


def is_cross_origin(scope: Scope) -> bool:
    """Returns True if a browser sent the request on behalf of a page from a different origin.

    Browsers omit Origin when a page embeds a URL as a script or an image, but they still send Sec-Fetch-Site. That
    header also stays correct if a proxy changes Host. However, browsers send Sec-Fetch-Site only to HTTPS URLs and
    loopback addresses.
    """
    headers = dict(scope["headers"])
    if (site := headers.get(b"sec-fetch-site")) in (b"cross-site", b"same-site", b"same-origin"):
        return bool(site != b"same-origin")
    return (
        b"origin" in headers and headers[b"origin"].partition(b"://")[2].lower() != headers.get(b"host", b"?").lower()
    )
