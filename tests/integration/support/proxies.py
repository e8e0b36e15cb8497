"""Real nginx and HAProxy in front of members, configured to be as awkward as common installations are.

Both compress every response that they may, serve the cluster below a path prefix, and close silent connections early.
nginx also buffers responses and normalizes paths. Tests that use this module must be marked `slow`, because they
need more than the virtual environment.
"""

from __future__ import annotations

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


def _nginx(root: Path, port: int, addresses: Sequence[str], idle: int) -> tuple[str, list[str]]:
    temporary = "".join(
        f"{kind}_temp_path {root}/{kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    servers = "".join(f"server {address} max_fails=0;" for address in addresses)
    config = f"""
        daemon off; master_process off; pid {root}/pid; error_log stderr; events {{}}
        http {{
            access_log off; {temporary}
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
            }}
        }}"""
    return config, ["-e", "stderr", "-p", str(root), "-c"]


def _haproxy(root: Path, port: int, addresses: Sequence[str], idle: int) -> tuple[str, list[str]]:
    lines = [
        *("global", "  maxconn 200", "  nbthread 1"),
        *("defaults", "  mode http", "  timeout connect 2s", f"  timeout client {idle}s", f"  timeout server {idle}s"),
        *("listen members", f"  bind 127.0.0.1:{port}", "  retries 0", "  compression algo gzip"),
        f"  http-request return status 404 unless {{ path_beg {PREFIX}/ }}",
        f"  http-request replace-path {PREFIX}(/.*) \\1",
        *(f"  server m{number} {address}" for number, address in enumerate(addresses)),
    ]
    return "\n".join(lines) + "\n", ["-db", "-f"]


@contextlib.contextmanager
def proxy(kind: str, root: Path, *member_urls: str, idle_seconds: int = IDLE_SECONDS) -> Iterator[str]:
    """Yields the URL, with its path prefix, at which the proxy balances requests over the members."""
    program = shutil.which(kind, path=f"{os.environ['PATH']}:/usr/sbin")
    if program is None:
        pytest.skip(f"needs the Debian package {kind}")
    (port,) = free_ports(1)
    root = root / f"{kind}-{port}"
    root.mkdir()
    addresses = [url.removeprefix("http://") for url in member_urls]
    config, options = {"nginx": _nginx, "haproxy": _haproxy}[kind](root, port, addresses, idle_seconds)
    (root / "config").write_text(config)
    with open(root / "log", "wb") as log:
        process = subprocess.Popen([program, *options, root / "config"], stdout=log, stderr=log)
    try:
        while True:
            assert process.poll() is None, (root / "log").read_text()
            with contextlib.suppress(ConnectionRefusedError), socket.create_connection(("127.0.0.1", port)):
                break
            time.sleep(0.02)
        yield f"http://127.0.0.1:{port}{PREFIX}"
    finally:
        process.send_signal(signal.SIGKILL)
        process.wait()
