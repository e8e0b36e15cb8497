"""Serves the operator's /metrics endpoint and its /healthz and /readyz probes.

The server runs in its own thread, so that it can still report the problem when the event loop is blocked.
"""

import socket
import threading
from collections.abc import Callable, Iterable
from socketserver import ThreadingMixIn
from typing import TYPE_CHECKING, Any
from wsgiref.simple_server import WSGIRequestHandler, WSGIServer, make_server

from prometheus_client import CollectorRegistry, make_wsgi_app

if TYPE_CHECKING:
    from _typeshed.wsgi import StartResponse, WSGIApplication, WSGIEnvironment


class _Server(ThreadingMixIn, WSGIServer):
    daemon_threads = True


class _Server6(_Server):
    """Listens on IPv6, and on IPv4 too if its address is the wildcard."""

    address_family = socket.AF_INET6

    def server_bind(self) -> None:
        self.socket.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        super().server_bind()


class _QuietHandler(WSGIRequestHandler):
    def log_message(self, format: str, *args: Any) -> None:
        """Logs nothing, because a line for every probe would flood the log."""


Probe = Callable[[], str]
"""Returns a description of the problem, or an empty string if there is none. It is called from a server thread."""


def build_application(registry: CollectorRegistry, check_liveness: Probe, unready: Probe) -> WSGIApplication:
    """Returns the WSGI application. `check_liveness` is the liveness check, and `unready` is the readiness check."""
    metrics: WSGIApplication = make_wsgi_app(registry)
    probes = {"/healthz": check_liveness, "/readyz": unready}

    def app(environ: WSGIEnvironment, start_response: StartResponse) -> Iterable[bytes]:
        path = environ.get("PATH_INFO", "")
        if path == "/metrics":
            return metrics(environ, start_response)
        why = probes[path]() if path in probes else "not found; this port serves /metrics, /healthz and /readyz"
        line = "200 OK" if not why else "503 Service Unavailable" if path in probes else "404 Not Found"
        start_response(line, [("Content-Type", "text/plain; charset=utf-8")])
        return [f"{why or 'ok'}\n".encode()]

    return app


def serve(
    host: str, port: int, registry: CollectorRegistry, check_liveness: Probe, unready: Probe
) -> tuple[int, Callable[[], None]]:
    """Starts the server, and returns its port and a function that stops it. Raises OSError if the port is in use.

    Port 0 selects a free port. An empty host means every IPv4 and IPv6 address.
    """
    host = host or ("::" if socket.has_dualstack_ipv6() else "0.0.0.0")
    kind = _Server6 if ":" in host else _Server
    server = make_server(
        host, port, build_application(registry, check_liveness, unready), server_class=kind, handler_class=_QuietHandler
    )
    thread = threading.Thread(target=server.serve_forever, name="metrics and probes", daemon=True)
    thread.start()

    def stop() -> None:
        server.shutdown()
        server.server_close()

    return server.server_port, stop
