"""Opens the port on which a member in a background thread serves the other members, and explains port conflicts."""

from __future__ import annotations

import errno
import os
import re
import socket
from urllib.parse import urlsplit

from oarlock.api.server import bind
from oarlock.errors import Error
from oarlock.peers.handshake import BadHandshake, split_url

_ADDRESS = re.compile(r"(?:\[(?P<v6>[^\]/]+)\]|(?P<host>[^\[\]:/\s]*)):(?P<port>[0-9]{1,5})")


class PortBusy(Error):
    """Another socket is already listening on the address."""

    code = "cannot_listen"


def listen_address(listen: str | None, url: str) -> tuple[str, int]:
    """Returns the host and the port from `listen`, or from `url` if `listen` is None. Raises ValueError."""
    try:
        scheme, host, port, _ = split_url(url)
    except BadHandshake as error:
        raise ValueError(f"the member's url cannot be used: {error}") from None
    if listen is None:
        if scheme == "https":
            raise ValueError(
                f"a member in a thread serves plain HTTP, so {url} needs a TLS proxy; pass the address to which that"
                ' proxy forwards as listen="HOST:PORT"'
            )
        return host, port
    match = _ADDRESS.fullmatch(listen) if isinstance(listen, str) else None
    if match is None or not 0 < int(match["port"]) < 65536:
        raise ValueError(f'listen must be "HOST:PORT", "[IPV6]:PORT" or ":PORT" for all addresses, not {listen!r}')
    return match["v6"] or ("" if match["host"] == "*" else match["host"]), int(match["port"])


def mount_path(url: str) -> str:
    return urlsplit(url).path


def open_listener(host: str, port: int) -> socket.socket:
    """Returns a listening socket. Raises Error."""
    try:
        return bind(host, port)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise PortBusy(str(error.strerror)) from None
        reason = f"{error.strerror}; pass an address of this host as `listen`"
        raise Error(reason, code="cannot_listen") from None


def conflict_remedy() -> str:
    """Returns the most likely remedy if another process is using the member's port or its data directory."""
    if os.environ.get("WERKZEUG_RUN_MAIN") == "true":
        return (
            "Flask's reloader imports the program in two processes; in debug mode, start the member only if"
            " `werkzeug.serving.is_running_from_reloader()` returns True"
        )
    if os.environ.get("RUN_MAIN") == "true":
        return (
            "Django's reloader runs `AppConfig.ready` in two processes; start the member in wsgi.py instead, or only if"
            ' `os.environ.get("RUN_MAIN") == "true"`'
        )
    return (
        "the member needs a port of its own, and only one process can run it, so use one worker with several threads"
        " (--workers 1 --threads 8); if a new worker starts before the old worker has exited, pass `wait_seconds`"
    )
