"""Rejects the requests that a web page on another site sends through a visitor's browser.

* Cross-site request forgery: a page sends a write to the member's own address. A browser adds `Origin` to every request
  whose method is not GET or HEAD, and a page cannot change that header.
* DNS rebinding: a site makes its own host name resolve to the member's address. The browser then treats the member as
  part of that site, and also lets the page read the responses. Only `Host` reveals this.

Programs may use any host name, so these checks apply only to requests with headers that a page cannot remove.
"""

import ipaddress
from collections.abc import Mapping
from typing import Final
from urllib.parse import urlsplit

from oarlock.api.http.asgi import Scope
from oarlock.api.http.errors import ApiError
from oarlock.api.http.request_headers import is_cross_origin

_BROWSER_HEADERS: Final = frozenset({b"accept-language", b"origin", b"referer"})
_CROSS_ORIGIN = (
    "cross-origin requests are not allowed; the Origin header does not match Host"
    " (if there is a proxy, it must forward the Host header)"
)
_UNKNOWN_HOST = (
    "a browser may not use this host name, because the request could be a DNS rebinding attack;"
    " use an IP address, localhost or the member's client URL, or enable TLS or authentication"
)


def browser_error(scope: Scope, client_url: str, *, authentication: bool) -> ApiError | None:
    """Returns the error for a request that may come from a page of another site, or None for any other request."""
    if not may_be_browser(scope):
        return None
    headers = dict(scope["headers"])
    if authentication and b"authorization" in headers:
        return None  # The token decides, and a browser does not add a token automatically.
    if b"origin" in headers and scope["method"] not in ("GET", "HEAD", "OPTIONS") and is_cross_origin(scope):
        return ApiError("foreign_origin", _CROSS_ORIGIN)
    if not authentication and _is_direct_plaintext(scope, headers) and _is_foreign_host(headers, client_url):
        return ApiError("foreign_origin", _UNKNOWN_HOST)
    return None


def may_be_browser(scope: Scope) -> bool:
    """Returns False for the requests of almost all programs. This is the only check that they pay for.

    A page can change the value of `Accept-Language`, but cannot remove the header. The other headers identify a browser
    whose user has configured no language.
    """
    for name, value in scope["headers"]:
        if name in _BROWSER_HEADERS or (name == b"user-agent" and b"Gecko" in value):
            return True
    return False


def _is_direct_plaintext(scope: Scope, headers: Mapping[bytes, bytes]) -> bool:
    """Returns True if a browser may have sent the request over plain HTTP, and not through an HTTP proxy.

    HTTPS needs no check, because the browser verifies the host name against the server's certificate. Behind an HTTP
    proxy, the member cannot know which host names are legitimate, so the proxy must check them.

    A page can neither add nor remove these headers:

    * A browser sends `Connection: keep-alive`. Port forwarding preserves it, but an HTTP proxy does not forward it.
      HTTP/2 has no such header, and browsers never use HTTP/2 without TLS.
    * A browser sends `Sec-Fetch-Mode` only to HTTPS URLs and to loopback names. The `fetch` of Node.js, whose other
      headers look like a browser's, always sends it.
    """
    if scope.get("scheme") == "https" or headers.get(b"origin", b"").startswith(b"https://"):
        return False
    return headers.get(b"connection", b"").lower() == b"keep-alive" and b"sec-fetch-mode" not in headers


def _is_foreign_host(headers: Mapping[bytes, bytes], client_url: str) -> bool:
    """Returns True if the host name could belong to a public site."""
    host = _host_of("//" + headers.get(b"host", b"").decode("latin-1"))
    is_local_name = host.replace("-", "").isalnum()  # No public site has a name without a dot, such as localhost.
    return not (is_local_name or _is_address(host) or host == _host_of(client_url))


def _host_of(url: str) -> str:
    try:
        return urlsplit(url).hostname or ""
    except ValueError:
        return ""


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
