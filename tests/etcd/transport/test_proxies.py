"""Runs real proxies with the configurations of the guide. All three addresses of the guide lead to one member."""

import asyncio
import base64
import contextlib
import hashlib
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

import grpc
import pytest
from tests.etcd.applications import installation
from tests.integration.support.proxies import PROXIES, TRAEFIK_OFFLINE, command_for, listening
from tests.integration.support.shared_cluster import eventually
from tests.support import manual
from tests.support.client_certificates import new_ca
from tests.support.curl import Curl
from tests.support.etcd_client import EtcdClient, status_of
from tests.support.process_cluster import ProcessCluster, free_ports

from oarlock.client import Client
from oarlock.tls import TlsFiles

pytestmark = pytest.mark.long


GUIDE = manual.sections(manual.page("run/hosts.md").replace("\n### ", "\n## "))
ONE_ROUTE, PATH_PREFIX = GUIDE["Serve all APIs through one route"], GUIDE["Serve the HTTP API below a path prefix"]
LANGUAGES = {"nginx": "nginx", "haproxy": "haproxy", "traefik": "yaml"}
LARGE = bytes(range(256)) * 5000


@dataclass
class Member:
    ports: list[int]
    files: TlsFiles

    @contextlib.contextmanager
    def behind(self, kind: str, root: Path, *blocks: str) -> Iterator[int]:
        """Runs a proxy with the guide's code blocks, in which only addresses are replaced. Yields the proxy's port."""
        (port,) = free_ports(1)

        def localize(text: str) -> str:
            text = re.sub(r'(listen |bind |address: "):?(443|80)\b', rf"\g<1>127.0.0.1:{port}", text)
            text = text.replace("port 2381", f"port {self.ports[2]}")
            return re.sub(r"10\.0\.0\.\d:2379", f"127.0.0.1:{self.ports[0]}", text)

        shutil.copy(self.files.authority, root / "ca.pem")
        (root / "proxy.pem").write_bytes(self.files.certificate.read_bytes() + self.files.key.read_bytes())
        if kind == "traefik":
            (root / "traefik.yml").write_text(TRAEFIK_OFFLINE + localize(blocks[0]))
            (root / "routes.yml").write_text(localize(blocks[1]))
            command = [installation.traefik(), "--configFile=traefik.yml"]
        else:
            command = command_for(kind, root, localize(*blocks))
        with listening(command, root, port):
            yield port


@pytest.fixture(scope="module")
def member(tmp_path_factory) -> Iterator[Member]:
    root = tmp_path_factory.mktemp("member")
    files = new_ca(root / "ca").issue("a", ["127.0.0.1", "oarlock.internal"])
    options = ["--tls-cert", files.certificate, "--tls-key", files.key, "--tls-ca", files.authority]
    with asyncio.Runner() as runner:
        cluster = ProcessCluster(root, map(str, options), ca_file=files.authority)
        try:
            runner.run(cluster.begin("a"))
            eventually(lambda: runner.run(cluster.status("a"))["cluster_version"] >= 4)
            yield Member(cluster.members["a"].ports, files)
            assert cluster.complaints() == []
        finally:
            runner.run(cluster.close())


@pytest.fixture(scope="module", params=[*PROXIES, pytest.param("traefik", marks=pytest.mark.long)])
def url(request, member: Member, tmp_path_factory) -> Iterator[str]:
    blocks = manual.code_blocks(ONE_ROUTE, LANGUAGES[request.param])
    with member.behind(request.param, tmp_path_factory.mktemp(request.param), *blocks) as port:
        url = f"https://127.0.0.1:{port}"
        # Traefik opens its port before it has loaded its certificate and its routes.
        eventually(lambda: Curl(url, member.files.authority)("/health")[0] == 200, ignore=(AssertionError,))
        yield url


@pytest.fixture(params=["2", "1.1"])
def curl(request, url: str, member: Member) -> Curl:
    return Curl(url, member.files.authority, request.param)


def test_grpc_calls_and_streams(url: str, member: Member) -> None:
    with EtcdClient(url, credentials=grpc.ssl_channel_credentials(member.files.authority.read_bytes())) as client:
        watch = client.stream("Watch")
        for key in (b"grpc/a", b"grpc/b"):
            watch.send(create_request={"key": key})
            assert watch.receive().created
            client.call("Put", key=key, value=LARGE)
            assert watch.receive().events[0].kv.value == LARGE
        assert status_of(client.call, "Put") == ("INVALID_ARGUMENT", "etcdserver: key is not provided")


def test_values_lists_and_snapshots(curl: Curl, tmp_path: Path) -> None:
    assert curl("/v1/kv/large", "-XPUT", body=LARGE)[0] in (200, 201)
    assert curl("/v1/kv/large") == (200, LARGE)
    assert b"etag: " in curl("/v1/kv/large", "--head")[1].lower()
    prefix = quote("ü" * 700)
    for name in "ab":
        curl(f"/v1/kv/{prefix}{name}", "-XPUT", body=b"")
    assert json.loads(curl(f"/v1/kv?limit=1&prefix={prefix}")[1])["more"]
    status, snapshot = curl("/v1/snapshot", "--dump-header", tmp_path / "headers")
    assert status == 200
    assert base64.b64encode(hashlib.sha256(snapshot).digest()) in (tmp_path / "headers").read_bytes()


def test_oarlock_command_and_python_client(url: str, member: Member, tmp_path: Path) -> None:
    environment = {**os.environ, "OARLOCK_ENDPOINTS": url, "OARLOCK_CA_FILE": str(member.files.authority)}
    command = [Path(sys.executable).with_name("oarlock"), "snapshot", "save", tmp_path / "backup"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=100)
    assert done.returncode == 0, done.stderr
    keys = {f"odd/{name}" for name in ("a//b", "x/../a", "a b", "a%2Fb", "a?b", "a#b", "a;b", "a\\b", "a\0b", "ü")}
    with Client(url, ca_file=member.files.authority) as store:
        store.delete_prefix("odd/")
        for key in keys:
            store.put(key, "v")
        assert {item.key for item in store.list("odd/")} == keys


def test_gateway_and_the_streams_of_both_http_apis(curl: Curl) -> None:
    with (
        curl.stream("/v3/watch", "-d", '{"create_request": {"key": "a2V5"}}') as v3,
        curl.stream("/v1/watch?key=key", "-H", "Accept: application/x-ndjson", "-H", "Oarlock-Heartbeat: 1") as v1,
    ):
        assert json.loads(v3.readline())["result"]["created"]
        assert "revision" in json.loads(v1.readline())
        assert curl("/v3/kv/put", body=b'{"key": "a2V5", "value": "bmV3"}')[0] == 200
        assert json.loads(v3.readline())["result"]["events"][0]["kv"]["value"] == "bmV3"
        assert any(b'"new"' in line for line in v1)


def test_console_loads_and_only_its_origin_may_write(curl: Curl, url: str) -> None:
    status, page = curl("/console/")
    assert status == 200
    assert curl("/console/" + re.findall(r'src="([^"]+\.js)"', page.decode())[0])[0] == curl("/v1/overview")[0] == 200
    assert curl("/v1/kv/k", "-XPUT", "-H", f"Origin: {url}", body=b"v")[0] in (200, 201)
    assert curl("/v1/kv/k", "-XPUT", "-H", "Origin: https://other.test", body=b"v")[0] == 403


def test_disconnect_removes_a_lock_waiter(curl: Curl, tmp_path: Path) -> None:
    path = f"/v1/locks/{tmp_path.name}"
    assert curl(path, body=b'{"ttl_seconds": 600}')[0] == 201
    with curl.stream(path, "-d", '{"ttl_seconds": 600, "wait_seconds": 60}'):
        eventually(lambda: json.loads(curl(path)[1])["queue"])
    eventually(lambda: not json.loads(curl(path)[1])["queue"])


@pytest.mark.parametrize("name", PROXIES)
def test_http_1_configurations_reach_a_member_with_tls(name: str, member: Member, tmp_path: Path) -> None:
    (config,) = manual.code_blocks(PATH_PREFIX, name)
    if name == "haproxy":  # The guide shows only the line to add.
        config = manual.code_blocks(ONE_ROUTE, name)[0] + config
    with member.behind(name, tmp_path, config) as port:
        curl = Curl(f"https://127.0.0.1:{port}/oarlock", member.files.authority, "1.1")
        assert curl(f"/v1/kv/{name}", "-XPUT", body=LARGE)[0] == 201
        assert curl(f"/v1/kv/{name}") == (200, LARGE)
