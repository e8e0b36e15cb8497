"""Implements `kubectl raft console`."""

import asyncio
import contextlib
import json
import os
import signal
import socket
import tempfile
import threading
import webbrowser
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated

import typer

from oarlock.cli.options import OutputOption
from oarlock.cli.output import USAGE, CommandError, Output, print_note, print_result
from oarlock_kubectl.console.admin_token import find_token
from oarlock_kubectl.console.relay import Relay
from oarlock_kubectl.console.sessions import CONSOLE, Sessions
from oarlock_kubectl.console.tunnel import ClientCertificate, Tunnel, check_cluster
from oarlock_kubectl.kubectl import Kubectl
from oarlock_kubectl.observe import find_cluster
from oarlock_kubectl.options import ContextOption, KubeconfigOption, NameArgument, NamespaceOption, connect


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

    If you may read the Secret NAME-client-admin, the command signs your browser in as the administrator. Otherwise, the
    console asks for a token. Other users of your computer can use neither that token nor your client certificate.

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
        asyncio.run(_serve(listener, kubectl, tunnel, output, browser=browser))
    finally:
        tunnel.close()
        listener.close()


async def _serve(listener: socket.socket, kubectl: Kubectl, tunnel: Tunnel, output: Output, *, browser: bool) -> None:
    stopping = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        asyncio.get_running_loop().add_signal_handler(number, stopping.set)
    await tunnel.check_console()
    token = "" if tunnel.has_certificate else await find_token(kubectl, tunnel)
    signs_in, sessions = bool(token) or tunnel.has_certificate, Sessions()
    server = await asyncio.start_server(Relay(tunnel, sessions, token).serve, sock=listener)
    origin = f"http://127.0.0.1:{listener.getsockname()[1]}"

    def invite_again() -> None:
        print_note(f"a browser has signed in. To sign in another browser, open {origin}{sessions.invite(invite_again)}")

    url = origin + (sessions.invite(invite_again) if signs_in else CONSOLE)
    print_result(json.dumps({"url": url}) if output is Output.JSON else url)
    if signs_in:
        print_note(f"this address signs in one browser {'as the administrator' if token else 'with your certificate'}")
    print_note("the console is available until you press Ctrl-C")
    with contextlib.ExitStack() as files:
        if browser:
            start = files.enter_context(_redirect_file(origin + sessions.invite(files.close))) if signs_in else url
            # With some browsers, this call returns only when the browser exits.
            threading.Thread(target=webbrowser.open, args=(start,), daemon=True).start()
        await stopping.wait()
    server.close()


@contextlib.contextmanager
def _redirect_file(url: str) -> Iterator[str]:
    """Yields the URL of a private file that leads to `url`, because every local user can read a browser's arguments.

    The file is in the home directory if possible, because a browser from Snap cannot read /tmp or hidden directories.
    """
    home = os.path.expanduser("~")
    directory = home if os.access(home, os.W_OK) else None
    with tempfile.NamedTemporaryFile("w", dir=directory, prefix="oarlock-console-", suffix=".html") as file:
        file.write(f'<!doctype html><title>Oarlock</title><meta http-equiv="refresh" content="0; url={url}">\n')
        file.flush()
        yield Path(file.name).as_uri()
