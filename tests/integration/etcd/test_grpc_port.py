"""Tests gRPC on the client port of real members, with grpcio as the client, with and without TLS."""

import asyncio
import datetime
import socket
import ssl
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import grpc
import httpx
import pytest
from tests.integration.support.shared_cluster import eventually
from tests.support.etcd_client import EtcdClient, status_of
from tests.support.metrics import metric
from tests.support.process_cluster import MemberProcess, ProcessCluster

from oarlock.cli.dev.ca import DevCa

LARGE = bytes(range(256)) * 5000
GZIP = ("grpc.default_compression_algorithm", int(grpc.Compression.Gzip))
PINGS = (
    ("grpc.keepalive_time_ms", 100),
    ("grpc.keepalive_permit_without_calls", 1),
    ("grpc.http2.max_pings_without_data", 0),
)


@dataclass
class Member:
    process: MemberProcess
    ca_file: Path | None
    http: httpx.Client

    def connect(self, *options: tuple[str, int]) -> EtcdClient:
        credentials = grpc.ssl_channel_credentials(self.ca_file.read_bytes()) if self.ca_file else None
        return EtcdClient(self.process.client_url, credentials=credentials, options=options)

    def metric(self, series: str) -> float:
        return metric(self.http.get(f"{self.process.ops_url}/metrics").text, series)


@pytest.fixture(params=["plaintext", "tls"])
def member(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Member]:
    options, ca_file = ["--idle-timeout-ms", "1000"], None
    if request.param == "tls":
        files = DevCa(tmp_path, datetime.datetime.now(datetime.UTC)).issue("a", ["127.0.0.1"])
        options += ["--tls-cert", str(files.certificate), "--tls-key", str(files.key)]
        options += ["--tls-ca", str(files.authority), "--tls-ops", "permissive"]
        ca_file = files.authority
    trusted = ssl.create_default_context(cafile=ca_file)
    with asyncio.Runner() as runner, httpx.Client(trust_env=False, timeout=20, verify=trusted) as http:
        cluster = ProcessCluster(tmp_path, options, ca_file=ca_file)
        try:
            runner.run(cluster.begin("a"))
            yield Member(cluster.members["a"], ca_file, http)
            assert cluster.complaints() == []
        finally:
            runner.run(cluster.close())


def test_grpc_and_http_share_the_port(member: Member) -> None:
    with member.connect() as client, member.connect(GZIP) as compressing:
        for put in [client.start("Put", key=b"large/%d" % number, value=LARGE) for number in range(6)]:
            put.result()
        compressing.call("Put", key=b"large/gzip", value=LARGE)
        assert [item.value for item in client.call("Range", key=b"large/", range_end=b"large0").kvs] == [LARGE] * 7
        assert member.http.get(f"{member.process.client_url}/v1/kv/large/gzip").content == LARGE

        for sender in (client, compressing):
            code, text = status_of(sender.call, "Put", key=b"a", value=LARGE * 3)
            assert (code, "larger than max" in text) == ("RESOURCE_EXHAUSTED", True)
        assert member.metric('oarlock_grpc_calls_rejected_total{reason="too_large"}') == 2
        assert status_of(client.channel.unary_unary("/no.Such/Method"), b"", timeout=20)[0] == "UNIMPLEMENTED"
        eventually(lambda: member.metric("oarlock_grpc_streams") == 0)
        assert member.metric("oarlock_http_reading_bytes") == member.metric("oarlock_grpc_queued_bytes") == 0

    if member.ca_file is not None:
        client_port, peer_port, ops_port = member.process.ports
        assert negotiated(client_port, member.ca_file, "h2") == "h2"
        assert negotiated(client_port, member.ca_file, "http/1.1", "h2") == "h2"
        assert negotiated(client_port, member.ca_file, "http/1.1") == "http/1.1"
        assert negotiated(peer_port, member.ca_file, "h2") is None
        assert negotiated(ops_port, member.ca_file, "h2") is None


def negotiated(port: int, ca_file: Path, *protocols: str) -> str | None:
    context = ssl.create_default_context(cafile=ca_file)
    context.set_alpn_protocols(protocols)
    with context.wrap_socket(socket.create_connection(("127.0.0.1", port)), server_hostname="127.0.0.1") as connection:
        return connection.selected_alpn_protocol()


@pytest.mark.long
def test_watch_survives_the_idle_timeout_and_a_slow_reader_and_ends_at_shutdown(member: Member) -> None:
    with member.connect(*PINGS, ("grpc.http2.bdp_probe", 0)) as client:
        watch = client.stream("Watch")
        watch.send(create_request={"key": b"watched"})
        assert watch.receive().created
        with member.connect(*PINGS) as idle:
            idle.call("Status")
            eventually(lambda: member.metric("oarlock_grpc_connections") == 1)

        revisions = [client.call("Put", key=b"watched", value=LARGE).header.revision for _ in range(6)]
        eventually(lambda: member.metric("oarlock_grpc_queued_bytes") > 0)
        assert member.metric("oarlock_grpc_queued_bytes") < 3 * len(LARGE)
        received: list[int] = []
        while len(received) < len(revisions):
            received += [event.kv.mod_revision for event in watch.receive().events]
        assert received == revisions

        assert member.process.stop() == 0
        assert status_of(watch.receive)[0] == "UNAVAILABLE"
