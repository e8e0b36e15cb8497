"""Converts the headers of an HTTP/2 request to the ASGI scope that the same request would have over HTTP/1.1."""

from __future__ import annotations

from http import HTTPMethod
from typing import Final, NamedTuple
from urllib.parse import unquote

import httptools
from uvicorn.server import ServerState

from oarlock.api.grpc.http2 import Fields
from oarlock.api.http.asgi import App, Scope
from oarlock.api.http.connection import FastPathApp
from oarlock.api.http.request_head import head_error, malformed

# HTTP/2 allows any word as a method, but methods become metric labels (safety rule 33, bounded resources).
_METHODS: Final = frozenset(method.encode() for method in HTTPMethod) - {b"CONNECT"}


class HttpEndpoint(NamedTuple):
    """The application that serves a connection's HTTP requests, and the addresses of that connection."""

    app: App
    fast_app: FastPathApp | None
    state: ServerState
    scheme: str
    client: tuple[str, int] | None
    server: tuple[str, int | None] | None


def scope_of(endpoint: HttpEndpoint, fields: Fields) -> Scope:
    """Returns the scope of a request. Raises ApiError if the request is invalid."""
    named = dict(fields)
    method, target = named[b":method"], named.get(b":path", b"")
    if method not in _METHODS:
        raise malformed("the request's method is not supported")
    headers = [(name, value) for name, value in fields if not name.startswith(b":")]
    if (authority := named.get(b":authority")) is not None:
        if b"host" not in named:
            headers.append((b"host", authority))
        elif named[b"host"].lower() != authority.lower():  # A proxy may have checked the other one (RFC 9113, 8.3.1).
            raise malformed("the Host header differs from :authority; send only one of them")
    if (error := head_error(method, "1.1", headers)) is not None:
        raise error
    try:
        url = httptools.parse_url(target)
        path = url.path.decode("ascii")
    except (httptools.HttpParserInvalidURLError, UnicodeDecodeError):
        raise malformed("the request's path is invalid; percent-encode its special characters") from None
    return {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "http_version": "2",
        "scheme": endpoint.scheme,
        "client": endpoint.client,
        "server": endpoint.server,
        "method": method.decode(),
        "root_path": "",
        "path": unquote(path),
        "raw_path": url.path,
        "query_string": url.query or b"",
        "headers": headers,
    }
