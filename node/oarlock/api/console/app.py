"""Serves the console's page and its settings below /console/.

* The responses contain no cluster data, so they need no token. The page gets all data from the public API.
* Every response has a Content-Security-Policy that restricts the page's files and requests to its own origin. The
  policy also prevents the page from interpreting strings as HTML or as code.
* Files are served from a dictionary, so no part of a URL is ever used as a file path.
* Redirects are relative, because a proxy may add a path prefix.
"""

import hashlib
import pathlib
from collections.abc import Callable
from typing import Final, NamedTuple

import msgspec

from oarlock.api.framework.middleware import RouteName
from oarlock.api.http.asgi import CERTIFICATE_NAME, JSON, NO_STORE, Receive, Scope, Send, respond
from oarlock.api.http.errors import ApiError, Headers
from oarlock.runtime.node import Node
from oarlock.version import __version__

PREFIX: Final = "/console/"
POLICY: Final = (
    b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none';"
    b" form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"
)
SECURITY_HEADERS: Final = (
    (b"content-security-policy", POLICY),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"referrer-policy", b"same-origin"),
    (b"x-content-type-options", b"nosniff"),
)
STATIC: Final = pathlib.Path(__file__).parent / "static"
CONTENT_TYPES: Final = {
    ".css": b"text/css; charset=utf-8",
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".svg": b"image/svg+xml",
}


class StaticFile(NamedTuple):
    content: bytes
    content_type: bytes
    etag: bytes


def read_files() -> dict[str, StaticFile]:
    """Returns the files by their path below /console/. This function blocks, so call it in a thread."""
    files = {}
    for path in STATIC.rglob("*"):
        if path.suffix in CONTENT_TYPES:
            content = path.read_bytes()
            etag = b'"%s"' % hashlib.sha256(content).hexdigest()[:32].encode()
            files[path.relative_to(STATIC).as_posix()] = StaticFile(content, CONTENT_TYPES[path.suffix], etag)
    files[""] = files.pop("index.html")
    return files


class PageSettings(msgspec.Struct, frozen=True):
    """The content of /console/settings.json. The type `Settings` in static/views.js describes the fields."""

    version: str
    machine: str | None
    needs_token: bool
    playground: bool = False
    kubernetes: bool = False


class ConsoleApp:
    """Serves `/`, `/console` and the paths below it. Raises ApiError for an unknown path or method.

    The constructor blocks while it reads the console's static files, so call it in a thread. `settings` returns the
    page's settings for a request.
    """

    def __init__(self, settings: Callable[[Scope], PageSettings]) -> None:
        self._settings = settings
        self._files = read_files()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["method"] not in ("GET", "HEAD"):
            allow = [(b"allow", b"GET, HEAD")]
            raise ApiError("method_not_allowed", "the console's files support only GET and HEAD", headers=allow)
        scope["route"] = RouteName("/console")
        status, headers, body = self._response(scope)
        await respond(send, status, [*headers, *SECURITY_HEADERS], body, head=scope["method"] == "HEAD")

    def _response(self, scope: Scope) -> tuple[int, Headers, bytes]:
        if not scope["path"].startswith(PREFIX):
            return 302, [(b"location", b"console/"), NO_STORE], b""
        name = scope["path"].removeprefix(PREFIX)
        if name == "settings.json":
            return 200, [JSON, NO_STORE], msgspec.json.encode(self._settings(scope))
        file = self._files.get(name)
        if file is None:
            raise ApiError("no_such_route", "the console has no such file; open /console/ in a browser")
        # The browser revalidates each file, so that it never uses the files of an earlier version after an upgrade.
        headers = [(b"etag", file.etag), (b"cache-control", b"no-cache")]
        if (b"if-none-match", file.etag) in scope["headers"]:
            return 304, headers, b""
        return 200, [*headers, (b"content-type", file.content_type)], file.content


def member_console(node: Node, *, needs_token: bool = False) -> ConsoleApp:
    """With `needs_token`, the page asks for a token even while authentication is disabled."""
    machine = node.machine.name if node.machine.executes_since else None

    def settings(scope: Scope) -> PageSettings:
        asks_for_token = needs_token or (node.auth.state.on and not scope.get(CERTIFICATE_NAME))
        return PageSettings(__version__, machine, asks_for_token, kubernetes=bool(node.settings.pod_uid))

    return ConsoleApp(settings)
