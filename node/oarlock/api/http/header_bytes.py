"""An answer's headers as they go over the wire. Pure.

One format operation makes several lines. A list of pairs, which ASGI wants, needs objects for each header.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeAlias

from oarlock.api.http.asgi import JSON, NO_STORE
from oarlock.api.http.errors import Headers

Lines: TypeAlias = bytes
"""`name: value` and CRLF, for each header. No value holds a line break."""


def lines_of(headers: Iterable[tuple[bytes, bytes]]) -> Lines:
    return b"".join([b"%s: %s\r\n" % header for header in headers])


def pairs_of(lines: Lines) -> Headers:
    return [line.partition(b": ")[::2] for line in lines.splitlines()]


JSON_LINE = lines_of([JSON])
NO_STORE_LINE = lines_of([NO_STORE])
UNCACHED_JSON = JSON_LINE + NO_STORE_LINE
ETAG_LINE = b'etag: "%d"\r\n'
