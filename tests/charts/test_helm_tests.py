"""The programs of `helm test`, as the charts render them, against an API server with an ordinary certificate."""

from __future__ import annotations

import asyncio
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from tests.charts.rendering import CLUSTER, OPERATOR, ROOT, manifests
from tests.operator.fake.foreign_certificates import authority
from tests.support.process_cluster import cluster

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
RESPONSE = {"metadata": {"generation": 1}, "status": {"observedGeneration": 1, "conditions": [WAITING]}}


class Answers(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        body = json.dumps(RESPONSE).encode()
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


def run(which: str, directory: Path, api: int, port: int, **values: Any) -> str:
    """Returns the program's output and exit status. `port` is that of the operator or of the cluster's Service."""
    (pod,) = (made for made in manifests(PROGRAMS[which], **values).values() if made["kind"] == "Pod")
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
    program = program.replace("{name}.{namespace}.svc:2379", f"127.0.0.1:{port}")
    environment = {"PATH": str(Path(sys.executable).parent)}
    arguments = [f"http://127.0.0.1:{port}/healthz", ""] if which == "served" else container["args"]
    done = subprocess.run(
        [sys.executable, "-c", STRICT + program, *arguments],
        capture_output=True,
        text=True,
        timeout=120,
        env=environment,
    )
    assert not done.stderr
    return f"{done.stdout}exit {done.returncode}"


@pytest.mark.parametrize(
    ("which", "message"), [("served", "the operator is healthy"), ("writes", "two pods are missing")]
)
def test_ca_without_key_identifiers_is_trusted(which: str, message: str, tmp_path: Path, serve: Any) -> None:
    tls = authority(tmp_path)
    (tmp_path / "token").write_text("a")
    assert message in run(which, tmp_path, serve(tls), serve())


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


async def test_healthy_custom_state_machine_passes(tmp_path: Path, serve: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(WAITING, "status", "True")
    api = serve(authority(tmp_path))
    (tmp_path / "token").write_text("a")
    async with cluster(tmp_path, "m1", options=("--machine", f"{ROOT}/examples/counter.py:Counter")) as running:
        url = running.members["m1"].client_url
        output = await asyncio.to_thread(run, "writes", tmp_path, api, int(url.rpartition(":")[2]))
    assert output.endswith(f"its custom state machine responds at {url}\nexit 0")


def test_network_policy_that_an_older_crd_dropped_fails_the_test(tmp_path: Path, serve: Any) -> None:
    api = serve(authority(tmp_path))
    (tmp_path / "token").write_text("a")
    output = run("writes", tmp_path, api, serve(), networkPolicy__clientsFrom=[])
    assert output.startswith("The values set networkPolicy, but the RaftCluster lacks it.")
    assert output.endswith("exit 1")


def test_authentication_left_enabled_is_reported(tmp_path: Path, serve: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(RESPONSE, "status", {"observedGeneration": 1, "authLeftEnabled": True})
    api = serve(authority(tmp_path))
    (tmp_path / "token").write_text("a")
    output = run("writes", tmp_path, api, serve())
    assert output.startswith("Removing auth.enabled has left authentication enabled.")
    assert output.endswith("exit 1")
