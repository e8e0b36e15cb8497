"""Runs the playground's web server in its own thread, because the main thread blocks while it checks the members."""

import asyncio
import contextlib
import logging
import socket
import threading
from collections.abc import Callable, Iterator

import httpx
import uvicorn

from oarlock.api.server import bind
from oarlock.cli.dev.members import Members
from oarlock.cli.dev.playground.actions import Actions
from oarlock.cli.dev.playground.app import PlaygroundApp
from oarlock.cli.dev.playground.forwarding import Forwarder
from oarlock.cli.dev.probe_messages import LoadedClass
from oarlock.tls import default_client_context

PORT_OFFSET = 9  # This offset stays free even if several clusters use ports that are only three apart.
MAX_CONNECTIONS = 256
STOP_SECONDS = 1


@contextlib.contextmanager
def serving(members: Members, actions: Actions, current_class: Callable[[], LoadedClass | None]) -> Iterator[str]:
    """Serves the playground, and yields the console's URL. Raises OSError."""
    listener = _listen(members.host.bound, members.processes[0].client_port + PORT_OFFSET)
    port = listener.getsockname()[1]
    # The transport verifies the members' certificates, and presents no certificate of its own. It keeps no idle
    # connections, so that a write to a killed member fails before it is sent, and can go to another member.
    transport = httpx.AsyncHTTPTransport(default_client_context(), limits=httpx.Limits(max_keepalive_connections=0))
    app = PlaygroundApp(members, actions, Forwarder(members.processes, transport), current_class, port)
    logging.getLogger("uvicorn").addHandler(logging.NullHandler())  # The terminal shows only the cluster's events.
    server = uvicorn.Server(
        uvicorn.Config(
            app,
            ws="none",
            lifespan="off",
            interface="asgi3",
            access_log=False,
            log_config=None,
            server_header=False,
            proxy_headers=False,
            limit_concurrency=MAX_CONNECTIONS,
            timeout_graceful_shutdown=STOP_SECONDS,
        )
    )
    thread = threading.Thread(target=lambda: asyncio.run(server.serve([listener])), name="playground", daemon=True)
    thread.start()
    try:
        yield f"http://{members.host.in_url}:{port}/console/"
    finally:
        server.should_exit = True
        thread.join(2 * STOP_SECONDS)


def _listen(host: str, port: int) -> socket.socket:
    """Listens on `port`, or on any free port if `port` is taken. A port conflict must not stop the cluster."""
    try:
        return bind(host, port)
    except OSError:
        return bind(host, 0)
