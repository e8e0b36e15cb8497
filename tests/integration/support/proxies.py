"""Real nginx and HAProxy in front of members, configured to be as awkward as common installations are.

Both compress every response that they may, serve the cluster below a path prefix, and close silent connections early.
nginx also buffers responses and normalizes paths. Tests that use this module must be marked `slow`, because they
need more than the virtual environment.
"""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from tests.support.process_cluster import free_ports

PROXIES = ("nginx", "haproxy")
PREFIX = "/some/prefix"
IDLE_SECONDS = 3
TRAEFIK_OFFLINE = "global: {checkNewVersion: false, sendAnonymousUsage: false}\n"


def _nginx(port: int, addresses: Sequence[str], idle: int) -> str:
    servers = "".join(f"server {address} max_fails=0;" for address in addresses)
    return f"""
            gzip on; gzip_types *; gzip_min_length 1; gzip_proxied any;
            keepalive_timeout {idle}s;
            client_max_body_size 2m; large_client_header_buffers 4 16k;
            upstream members {{ {servers} }}
            server {{
                listen 127.0.0.1:{port};
                location / {{ return 404; }}
                location {PREFIX}/ {{
                    proxy_pass http://members/;
                    proxy_read_timeout {idle}s;
                    proxy_buffer_size 16k; proxy_buffers 4 16k;
                    proxy_set_header Host $http_host;
                }}
            }}"""


def _haproxy(port: int, addresses: Sequence[str], idle: int) -> str:
    lines = [
        *("defaults", "  mode http", "  timeout connect 2s", f"  timeout client {idle}s", f"  timeout server {idle}s"),
        *("listen members", f"  bind 127.0.0.1:{port}", "  retries 0", "  compression algo gzip"),
        f"  http-request return status 404 unless {{ path_beg {PREFIX}/ }}",
        f"  http-request replace-path {PREFIX}(/.*) \\1",
        *(f"  server m{number} {address}" for number, address in enumerate(addresses)),
    ]
    return "\n".join(lines) + "\n"


@contextlib.contextmanager
def proxy(kind: str, root: Path, *member_urls: str, idle_seconds: int = IDLE_SECONDS) -> Iterator[str]:
    """Yields the URL, with its path prefix, at which the proxy balances requests over the members."""
    (port,) = free_ports(1)
    root = root / f"{kind}-{port}"
    root.mkdir()
    addresses = [url.removeprefix("http://") for url in member_urls]
    config = {"nginx": _nginx, "haproxy": _haproxy}[kind](port, addresses, idle_seconds)
    with listening(command_for(kind, root, config), root, port):
        yield f"http://127.0.0.1:{port}{PREFIX}"


def command_for(kind: str, root: Path, config: str) -> list[str | Path]:
    """Writes the configuration, with the global settings that a test needs, and returns the proxy's command."""
    program = shutil.which(kind, path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip(f"needs the Debian package {kind}")
    if kind == "haproxy":
        (root / "config").write_text(f"global\n  maxconn 200\n  nbthread 1\n{config}")
        return [program, "-db", "-f", root / "config"]
    paths = "".join(f"{use}_temp_path {root}/{use};" for use in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    settings = f"daemon off; master_process off; pid {root}/pid; error_log stderr; events {{}}"
    (root / "config").write_text(f"{settings} http {{ access_log off; {paths}\n{config}\n}}")
    return [program, "-e", "stderr", "-p", root, "-c", root / "config"]


@contextlib.contextmanager
def listening(command: Sequence[str | Path], root: Path, port: int) -> Iterator[None]:
    """Runs a proxy in the directory `root`, and waits until its port is open."""
    with open(root / "log", "wb") as log:
        process = subprocess.Popen(command, cwd=root, stdout=log, stderr=log)
    try:
        while True:
            assert process.poll() is None, (root / "log").read_text()
            with contextlib.suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
                break
            time.sleep(0.02)
        yield
    finally:
        process.send_signal(signal.SIGKILL)
        process.wait()
