"""Requests whose head is known: the parser has seen its lines before.

A client repeats itself. From one small request to the next, path and body change, and the header lines hardly ever do:
parsing them again, callback by callback, would cost a third of a write. So a port remembers what the parser has made of
them. Three rules:
* Only a request that comes whole, in one piece, on a connection where nothing is under way. Everything else goes to the
  parser, which misses nothing: it stands between two requests.
* Its header lines are, byte for byte, those of a request that was answered directly (fast_path.py), but for the length
  of the body; its path is plain, and below the same route. Only the routes in `_PATH` are so simple that the
  application takes every path below them alike.
* What differs in every request (an Idempotency-Key) would only fill the memory, and is not remembered.
"""

from __future__ import annotations

import re
from typing import Final, TypeAlias

from oarlock.api.http.asgi import Scope
from oarlock.api.http.fast_path import MAX_BODY_BYTES

MAX_HEADS: Final = 256
MAX_BYTES: Final = 2048  # of one
ALWAYS_NEW: Final = frozenset({b"idempotency-key", b"x-request-id", b"traceparent"})

_PATH = re.compile(rb"(/v1/(?:kv|commands)/)[\w.~/-]+")

RequestShape: TypeAlias = tuple[bytes, bytes, bytes, bytes | None]
"""All of a request but its key and its body: method, route, and the rest of the head before and after the body's
length. None: the head tells no length, and there is no body."""


def cut(data: bytes) -> tuple[RequestShape, bytes, bytes] | None:
    """Shape, path and body, which together determine every byte of `data`. Whether that is a request, and one request
    alone, only the parser says."""
    try:
        head, body = data.split(b"\r\n\r\n", 1)
        method, path, rest = head.split(b" ", 2)
    except ValueError:
        return None
    route, size = _PATH.fullmatch(path), len(body)
    before, length, after = rest.partition(b"ength: %d" % size)  # Content-Length or content-length: see `_is_plain`
    if route is None or size > (MAX_BODY_BYTES if length else 0):
        return None
    return (method, route[1], before, after if length else None), path, body


class HeaderCache:
    """Of one port. Requests of one shape use one scope, one after the other: `raw_path` is the current one's."""

    def __init__(self) -> None:
        self._known: dict[RequestShape, Scope] = {}

    def find(self, data: bytes) -> tuple[Scope, bytes] | None:
        """The scope and the body of the request that `data` is, if its head is known."""
        found = cut(data)
        if found is None:
            return None
        shape, path, body = found
        scope = self._known.get(shape)
        if scope is None:
            return None
        scope["raw_path"] = path
        return scope, body

    def remember(self, data: bytes, scope: Scope) -> None:
        """`data`: of which alone the parser has made this request."""
        found = cut(data)
        if found is None or not _is_plain(found[0], [name for name, _ in scope["headers"]]):
            return
        if len(self._known) >= MAX_HEADS:
            self._known.clear()
        self._known[found[0]] = dict(scope)


def _is_plain(shape: RequestShape, names: list[bytes]) -> bool:
    """Is it worth keeping, and was it cut at the whole number of its Content-Length, not in another header?"""
    method, _, before, after = shape
    if method not in (b"GET", b"PUT", b"POST") or not before.startswith(b"HTTP/1.1\r\n"):
        return False
    if len(before) + len(after or b"") > MAX_BYTES or not ALWAYS_NEW.isdisjoint(names):
        return False
    if after is None:
        return b"content-length" not in names
    return before.lower().endswith(b"\r\ncontent-l") and after[:2] in (b"", b"\r\n")
