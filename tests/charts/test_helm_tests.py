"""The programs of `helm test`, as the charts render them, against an API server with an ordinary certificate."""

import asyncio
import base64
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
from tests.support.client_certificates import certifying_member
from tests.support.process_cluster import cluster

PROGRAMS = {"served": OPERATOR, "writes": CLUSTER}
MOUNT, SERVER = "/var/run/secrets/kubernetes.io/serviceaccount", "https://kubernetes.default.svc/"
WAITING = {"type": "Available", "status": "False", "reason": "AwaitingBootstrap", "message": "two pods are missing"}
RESPONSE: dict[str, Any] = {"metadata": {"generation": 1}, "status": {"observedGeneration": 1, "conditions": [WAITING]}}
OBJECTS: dict[str, Any] = {}  # Secrets and ConfigMaps by path
WRITTEN = "a test key was written and read back through"


class Answers(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        found = OBJECTS.get(self.path) if self.path.startswith("/api/v1/") else RESPONSE
        body = json.dumps(found).encode()
        self.send_response(200 if found else 404)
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
    program = program.replace('Path("/certificate")', f'Path("{directory}/certificate")')
    environment = {"PATH": str(Path(sys.executable).parent), "TMPDIR": str(directory)}
    arguments = [f"http://127.0.0.1:{port}/healthz", ""] if which == "served" else container["args"]
    done = subprocess.run(
        [sys.executable, "-c", program, *arguments],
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


@pytest.fixture
def api(tmp_path: Path, serve: Any, monkeypatch: pytest.MonkeyPatch) -> int:
    """The port of an API server whose RaftCluster is Available."""
    monkeypatch.setitem(WAITING, "status", "True")
    monkeypatch.setitem(RESPONSE, "status", dict(RESPONSE["status"]))
    monkeypatch.setitem(RESPONSE, "spec", {})
    port: int = serve(authority(tmp_path))
    (tmp_path / "token").write_text("a")
    return port


def store(monkeypatch: pytest.MonkeyPatch, path: str, **data: str) -> None:
    monkeypatch.setitem(OBJECTS, f"/api/v1/namespaces/ns/{path}", {"data": data})


@pytest.mark.parametrize("security", [{}, {"tls": {"mode": "Off"}, "auth": {"enabled": False}}])
async def test_open_cluster_passes_without_a_ca_or_a_token(tmp_path: Path, api: int, security: dict[str, Any]) -> None:
    RESPONSE["status"]["security"] = security
    async with cluster(tmp_path, "m1") as running:
        output = await asyncio.to_thread(run, "writes", tmp_path, api, running.members["m1"].ports[0])
    assert f"{WRITTEN} http://" in output


@pytest.mark.parametrize(
    "fields",
    [
        pytest.param({"status": {"security": {"tls": {"mode": "Required"}, "auth": {"enabled": True}}}}, id="recorded"),
        pytest.param({"spec": {"tls": {"mode": "Required"}}, "status": {"authLeftEnabled": True}}, id="older operator"),
    ],
)
async def test_secure_cluster_passes_with_the_default_values(
    tmp_path: Path, api: int, monkeypatch: pytest.MonkeyPatch, fields: dict[str, Any]
) -> None:
    for section, content in fields.items():
        RESPONSE[section].update(content)
    async with certifying_member(tmp_path, ca_option="") as member:
        token = await member.switch_authentication(True)
        store(monkeypatch, "configmaps/op-ca", **{"ca.crt": await asyncio.to_thread(member.own.authority.read_text)})
        assert "secrets/op-client-admin: 404" in await asyncio.to_thread(run, "writes", tmp_path, api, member.port)
        store(monkeypatch, "secrets/op-client-admin", token=base64.b64encode(token.encode()).decode())
        assert f"{WRITTEN} https://" in await asyncio.to_thread(run, "writes", tmp_path, api, member.port)


async def test_cluster_with_a_client_ca_needs_the_certificate_for_a_write(
    tmp_path: Path, api: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    RESPONSE["status"]["security"] = {"tls": {"mode": "Required", "clientCA": {"secretName": "clients"}}}
    async with certifying_member(tmp_path) as member:
        store(monkeypatch, "configmaps/op-ca", **{"ca.crt": await asyncio.to_thread(member.own.authority.read_text)})
        output = await asyncio.to_thread(run, "writes", tmp_path, api, member.port)
        assert output.endswith("To test a write too, set test.certificateSecretName\nexit 0")
        files, mount = member.certificate("test"), tmp_path / "certificate"
        mount.mkdir()
        (mount / "tls.crt").symlink_to(files.certificate)
        (mount / "tls.key").symlink_to(files.key)
        assert WRITTEN in await asyncio.to_thread(run, "writes", tmp_path, api, member.port)
