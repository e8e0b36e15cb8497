"""Decides which requests to the local port may use the user's credentials. This module does no I/O.

Every local user and every web page can connect to a loopback port. Only a browser that has opened a sign-in address
gets the credentials, and every other request reaches the member anonymously.

* A sign-in address works once, so it is worthless in the browser's history.
* A session needs both a random path and a cookie for that path. The path alone appears in the address bar. A cookie for
  all paths would not be enough either, because a browser sends it to every port of 127.0.0.1.
* A request in a session must come from the console's own origin. The member cannot check that, because it assumes that
  a browser never adds a token automatically.
* The Host header must name a loopback host, which protects against DNS rebinding.
"""

import re
import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace

from oarlock_kubectl.console.messages import Request, Response

CONSOLE = "/console/"
COOKIE = "oarlock-session"
_LOOPBACK_HOST = re.compile(r"(127\.0\.0\.1|localhost)(:\d+)?", re.IGNORECASE)
_OWN_PATH = re.compile(r"/(sign-in|session)/([\w-]+)(/.*)", re.ASCII)
_WRONG_ADDRESS = Response(403, b"Open the console at the address that kubectl raft console printed.\n")
_NOT_SIGNED_IN = Response(
    403,
    b"This browser is not signed in. Open the latest address that kubectl raft console printed, which works once.\n",
)
_OTHER_SITE = Response(403, b"Only the console's own page may send requests to this address.\n")


@dataclass(frozen=True, slots=True)
class Admitted:
    """A request for the member. It gets the user's credentials if `signed_in` is True."""

    request: Request
    signed_in: bool


class Sessions:
    def __init__(self) -> None:
        self._tickets: dict[str, Callable[[], object]] = {}
        self._cookies: dict[str, str] = {}  # by the random part of the session's path

    def invite(self, on_use: Callable[[], object]) -> str:
        """Returns the path of a new sign-in address. `on_use` is called when a browser signs in with it."""
        ticket = secrets.token_urlsafe(24)
        self._tickets[ticket] = on_use
        return f"/sign-in/{ticket}{CONSOLE}"

    def admit(self, request: Request | None) -> Admitted | Response:
        """Returns the request to pass on, or the relay's own response. None stands for a malformed request."""
        if request is None or not _LOOPBACK_HOST.fullmatch(request.header("host")):
            return _WRONG_ADDRESS
        match = _OWN_PATH.fullmatch(request.target)
        if match is None:
            return Admitted(request, signed_in=False)
        kind, key, target = match.groups()
        if kind == "sign-in":
            return self._sign_in(key)
        if not self._has_cookie(request, key):
            return _NOT_SIGNED_IN
        # The page itself has no data, and a browser reaches it from the file that the command opens.
        if (request.method, target) != ("GET", CONSOLE) and _is_from_other_origin(request):
            return _OTHER_SITE
        headers = tuple(header for header in request.headers if header[0] != "cookie")
        return Admitted(replace(request, target=target, headers=headers), signed_in=True)

    def _sign_in(self, ticket: str) -> Response:
        on_use = self._tickets.pop(ticket, None)
        if on_use is None:
            return _NOT_SIGNED_IN
        on_use()
        session = secrets.token_urlsafe(12)
        self._cookies[session] = secrets.token_urlsafe(32)
        cookie = f"{COOKIE}={self._cookies[session]}; Path=/session/{session}/; HttpOnly; SameSite=Lax"
        return Response(303, headers=(("location", f"/session/{session}{CONSOLE}"), ("set-cookie", cookie)))

    def _has_cookie(self, request: Request, session: str) -> bool:
        return session in self._cookies and any(
            secrets.compare_digest(cookie.strip().encode(), f"{COOKIE}={self._cookies[session]}".encode())
            for cookie in request.header("cookie").split(";")
        )


def _is_from_other_origin(request: Request) -> bool:
    is_own_origin = request.header("origin") in ("", f"http://{request.header('host')}")
    return not is_own_origin or request.header("sec-fetch-site") not in ("", "none", "same-origin")
