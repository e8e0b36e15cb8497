"""Rejects the conditions and bodies that a writing route would otherwise ignore.

A client that sends a condition, a fence or an idempotency key relies on it. Every application therefore passes the
requests of its writing routes to these checks, together with the headers that the route declares. `parse_query` does
the same for query parameters, and the model of a body for its fields.
"""

from collections.abc import Iterable
from typing import Final

from oarlock.api.http.errors import bad_request

WRITE_HEADERS: Final = {
    name.lower().encode(): name
    for name in (
        *("If-Match", "If-None-Match", "If-Modified-Since", "If-Unmodified-Since", "If-Range", "If"),
        *("Idempotency-Key", "Oarlock-Fence", "Oarlock-Queue-Entry", "Oarlock-Details"),
    )
}
"""The headers that change whether or how a write takes effect, by their lowercase names."""

_QUOTED_BYTES: Final = 64


def check_write_headers(names: Iterable[bytes], supported: frozenset[bytes] = frozenset()) -> None:
    """Raises ApiError with status 400 if one of the lowercase `names` is in WRITE_HEADERS, but not in `supported`."""
    for name in names:
        if name in WRITE_HEADERS and name not in supported:
            listed = ", ".join(text for known, text in WRITE_HEADERS.items() if known in supported) or "none"
            detail = (
                f"this route does not support the header {WRITE_HEADERS[name]}, so remove it; supported conditions and"
                f" options: {listed}"
            )
            raise bad_request(detail)


def check_no_body(body: bytes) -> None:
    """Raises ApiError with status 400 if a body has content. Many clients send `{}` or `null` instead of no body."""
    if body and body.translate(None, b" \t\r\n") not in (b"", b"{}", b"null"):
        start = body[:_QUOTED_BYTES].decode(errors="replace")
        raise bad_request(f"this route takes no request body, so remove it; the body starts with {start!r}")
