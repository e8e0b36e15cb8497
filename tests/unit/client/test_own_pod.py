"""Tests that a command in a Pod reaches that Pod while the cluster's DNS has no current record of it.

The e2e scenario `operations` has a real kubelet and CoreDNS.
"""

import http.server
import socket
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from tests.support.client_certificates import new_ca

from oarlock.admin_client.client import http_client
from oarlock.cli.connections import create_client

OWN = "three-1.three-peers.default.svc"
FULL_NAME = f"{OWN}.cluster.example"


class Echo(http.server.BaseHTTPRequestHandler):
    def do_PUT(self) -> None:
        body = self.headers["host"].encode() + b" " + self.rfile.read(int(self.headers["content-length"]))
        self.send_response(200)
        self.send_header("oarlock-member", "three-1")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


@pytest.fixture
def port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[int]:
    """Runs the server of a Pod in which only the Pod's full name resolves. The certificate lacks that name."""
    ca, context, resolve = new_ca(tmp_path / "ca"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), socket.getaddrinfo
    files = ca.issue("server", ["*.three-peers.default.svc", "*.three-peers.other.svc"])
    context.load_cert_chain(files.certificate, files.key)

    def from_hosts_file(host, *arguments):
        if host != FULL_NAME:
            raise socket.gaierror(socket.EAI_NONAME, f"{host} has no record")
        return resolve("127.0.0.1", *arguments)

    with http.server.HTTPServer(("127.0.0.1", 0), Echo) as server:
        server.socket = context.wrap_socket(server.socket, server_side=True)
        monkeypatch.setenv("OARLOCK_CA_FILE", str(ca.file))
        monkeypatch.setattr(socket, "gethostname", lambda: "three-1")
        monkeypatch.setattr(socket, "getfqdn", lambda: FULL_NAME)
        monkeypatch.setattr(socket, "getaddrinfo", from_hosts_file)
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        yield server.server_port
        server.shutdown()


def test_both_clients_of_the_command_reach_their_own_pod(port: int) -> None:
    url = f"https://{OWN}:{port}"
    with create_client([url], None) as client, http_client("token") as admin:
        assert client.write("PUT", "/v1/kv/greeting", b"hello").text == f"{OWN}:{port} hello"
        assert admin.put(f"{url}/admin/x", content=b"hello").text == f"{OWN}:{port} hello"


@pytest.mark.parametrize("host", ["three-0.three-peers.default.svc", "three-1.three-peers.other.svc"])
def test_another_pod_is_still_looked_up(port: int, host: str) -> None:
    with http_client("token") as admin, pytest.raises(httpx.ConnectError, match=f"{host} has no record"):
        admin.put(f"https://{host}:{port}/admin/x", content=b"hello")
