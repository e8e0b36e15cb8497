"""Represents response headers in their wire format. The functions are pure.

This format is faster to build than ASGI's list of name-value pairs. One string formatting operation can produce several
headers, whereas the list needs new objects for each header.
"""

from collections.abc import Iterable

from oarlock.api.http.asgi import JSON, NO_STORE
from oarlock.api.http.errors import Headers

type HeaderBytes = bytes
"""One `name: value` line for each header, terminated by CRLF. Values must not contain line breaks."""


def encode_headers(headers: Iterable[tuple[bytes, bytes]]) -> HeaderBytes:
    return b"".join([b"%s: %s\r\n" % header for header in headers])


def decode_headers(lines: HeaderBytes) -> Headers:
    return [line.partition(b": ")[::2] for line in lines.splitlines()]


JSON_LINE = encode_headers([JSON])
NO_STORE_LINE = encode_headers([NO_STORE])
UNCACHED_JSON = JSON_LINE + NO_STORE_LINE
ETAG_LINE = b'etag: "%d"\r\n'
