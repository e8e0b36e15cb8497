"""The programs of `helm test`, as the charts render them, against an API server with an ordinary certificate."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from tests.charts.rendering import CLUSTER, OPERATOR, manifests
from tests.operator.fake.foreign_certificates import authority

PROGRAMS = {"served": OPERATOR, "writes": CLUSTER}
MOUNT, SERVER = "/var/run/secrets/kubernetes.io/serviceaccount", "https://kubernetes.default.svc/"
STRICT = """
import ssl
plain = ssl.create_default_context
def as_python_313_makes_it(*arguments, **options):
    context = plain(*arguments, **options)
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    return context
ssl.create_default_context = as_python_313_makes_it
"""
WAITING = {"type": "Available", "status": "False", "reason": "AwaitingBootstrap", "message": "two pods are missing"}
ANSWER = {"metadata": {"generation": 1}, "status": {"observedGeneration": 1, "conditions": [WAITING]}}


class Answers(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = json.dumps(ANSWER).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: Any) -> None:
        pass


@pytest.fixture
def serve() -> Iterator[Any]:
    running = []

    def start(tls: Any = None) -> int:
        server = ThreadingHTTPServer(("127.0.0.1", 0), Answers)
        if tls is not None:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        running.append(server)
        return server.server_port

    yield start
    for server in running:
        server.shutdown()
        server.server_close()


def run(which: str, directory: Path, api: int, health: int) -> str:
    """What the program says: once, and of this API server."""
    (pod,) = (made for made in manifests(PROGRAMS[which]).values() if made["kind"] == "Pod")
    (container,) = pod["spec"]["containers"]
    *command, program = container["command"]
    assert command == ["python3", "-c"]
    for old, new in (
        (MOUNT, str(directory)),
        (SERVER, f"https://127.0.0.1:{api}/"),
        ("\nSECONDS = ", "\nSECONDS = 0 * "),
    ):
        assert program.count(old) == 1
        program = program.replace(old, new)
    arguments = [f"http://127.0.0.1:{health}/healthz", ""] if which == "served" else container["args"]
    done = subprocess.run(
        [sys.executable, "-c", STRICT + program, *arguments], capture_output=True, text=True, timeout=60
    )
    assert not done.stderr
    return done.stdout


@pytest.mark.parametrize(("which", "says"), [("served", "the operator is healthy"), ("writes", "two pods are missing")])
def test_ca_without_key_identifiers_is_trusted(which: str, says: str, tmp_path: Path, serve: Any) -> None:
    tls = authority(tmp_path)
    (tmp_path / "token").write_text("a")
    assert says in run(which, tmp_path, serve(tls), serve())


@pytest.mark.parametrize("which", PROGRAMS)
@pytest.mark.parametrize("wrong", [{"host": "127.0.0.2"}, {"expired": True}, {"directory": "another"}])
def test_certificate_with_a_wrong_name_date_or_ca_is_rejected(
    which: str, wrong: dict[str, Any], tmp_path: Path, serve: Any
) -> None:
    authority(tmp_path)
    directory = tmp_path / wrong.get("directory", ".")
    tls = authority(directory, host=wrong.get("host", "127.0.0.1"), expired="expired" in wrong)
    (tmp_path / "token").write_text("a")
    assert "certificate verify failed" in run(which, tmp_path, serve(tls), serve())
