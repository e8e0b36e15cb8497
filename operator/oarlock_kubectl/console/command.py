"""Implements `kubectl raft console`."""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import signal
import socket
import threading
import webbrowser
from pathlib import Path
from typing import Annotated

import typer

from oarlock.cli.options import OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_note, print_result
from oarlock_kubectl.console.tunnel import ClientCertificate, Tunnel, check_cluster
from oarlock_kubectl.observe import find_cluster
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NameArgument, NamespaceOption, connect

HEAD_SECONDS = 60.0
PIECE_BYTES = 1 << 16
_LOOPBACK_HOST = re.compile(rb"\r\nhost: *(127\.0\.0\.1|localhost)(:\d+)?\r\n", re.IGNORECASE)
_WRONG_HOST = (
    b"HTTP/1.1 403 Forbidden\r\ncontent-type: text/plain\r\nconnection: close\r\n\r\n"
    b"Open the console at the address that kubectl raft console printed.\n"
)


def open_console(
    name: NameArgument = None,
    port: Annotated[
        int, typer.Option(min=0, max=65535, help="Local port to listen on.", show_default="a free port")
    ] = 0,
    browser: Annotated[bool, typer.Option(help="Open the console in the default browser.")] = True,
    cert_file: Annotated[
        Path | None,
        typer.Option(help="PEM file with a client certificate to present to the members. It requires TLS."),
    ] = None,
    key_file: Annotated[Path | None, typer.Option(help="PEM file with the private key for --cert-file.")] = None,
    namespace: NamespaceOption = None,
    context: ContextOption = None,
    kubeconfig: KubeconfigOption = None,
    output: OutputOption = Output.TEXT,
) -> None:
    """Open a cluster's web console through a forwarded port, until you press Ctrl-C.

    The command prints a URL on 127.0.0.1. If the cluster uses TLS, the command itself makes the TLS connection and
    verifies the member's certificate, so the browser does not need the cluster's CA. If the member stops, the command
    connects to another member.

    Examples:

      kubectl raft console three

      kubectl raft console three --port 8080 --no-browser
    """
    if key_file and not cert_file:
        raise CommandError("--key-file requires --cert-file", USAGE)
    certificate = ClientCertificate(cert_file, key_file) if cert_file else None
    kubectl = connect(namespace, context, kubeconfig)
    cluster = find_cluster(kubectl, name)
    check_cluster(cluster, has_certificate=certificate is not None)
    try:
        listener = socket.create_server(("127.0.0.1", port))
    except OSError as e:
        raise CommandError(f"cannot listen on port {port}: {e.strerror}; choose a different --port") from None
    tunnel = Tunnel(kubectl, cluster, certificate)
    try:
        asyncio.run(_serve(listener, tunnel, output, browser=browser))
    finally:
        tunnel.close()
        listener.close()


async def _serve(listener: socket.socket, tunnel: Tunnel, output: Output, *, browser: bool) -> None:
    stopping = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    await tunnel.check_console()
    server = await asyncio.start_server(Relay(tunnel).serve, sock=listener)
    url = f"http://127.0.0.1:{listener.getsockname()[1]}/console/"
    print_result(json.dumps({"url": url}) if output is Output.JSON else url)
    print_note("the console is available until you press Ctrl-C")
    if browser:  # With some browsers, this call returns only when the browser exits.
        threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
    await stopping.wait()
    server.close()


class Relay:
    """Copies the bytes of each local browser connection to and from a member.

    The relay keeps its local port when it switches to a different member, so a page that is open in the browser keeps
    working. A connection is relayed only if the Host header of its first request names a loopback host. A website that
    points its own host name at 127.0.0.1 (DNS rebinding) can therefore neither reach the member nor use the relay's
    client certificate.
    """

    def __init__(self, tunnel: Tunnel) -> None:
        self._tunnel = tunnel
        self._last_error = ""

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            head = await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), HEAD_SECONDS)
            if _LOOPBACK_HOST.search(head):
                await self._relay(head, reader, writer)
            else:
                writer.write(_WRONG_HOST)
        except CommandError as e:
            if str(e) != self._last_error:  # The page reconnects every second.
                print_note(str(e))
            self._last_error = str(e)
        except (OSError, asyncio.IncompleteReadError, asyncio.LimitOverrunError):
            pass  # The client sent no request.
        except asyncio.CancelledError:
            pass  # The command is exiting, and Python 3.11 logs a traceback for a canceled connection handler.
        finally:
            writer.close()

    async def _relay(self, head: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        member = await self._tunnel.connect()
        self._last_error = ""
        member.writer.write(head)
        requests = asyncio.create_task(_copy(reader, member.writer))
        responses = asyncio.create_task(_copy(member.reader, writer))
        try:
            await asyncio.wait((requests, responses), return_when=asyncio.FIRST_COMPLETED)
            # kubectl accepts a connection even if the Pod is gone, and then closes it without a response.
            if responses.done() and not requests.done() and not responses.result():
                self._tunnel.abandon(member.route)
        finally:
            requests.cancel()
            responses.cancel()
            member.writer.close()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> bool:
    """Copies bytes until either side closes. Returns True if any bytes were read."""
    has_read = False
    with contextlib.suppress(OSError):
        while piece := await reader.read(PIECE_BYTES):
            has_read = True
            writer.write(piece)
            await writer.drain()
    return has_read
