"""A member drops a write whose client has left before the write was proposed (rule 8, write outcomes)."""

import asyncio
import base64
import contextlib
import json
import socket
import struct
import time
from pathlib import Path

import httpx
import ngh2
import pytest
from tests.integration.support.served_cluster import eventually, served_pair
from tests.support.client_certificates import CertifyingMember, certifying_member
from tests.support.in_process_member import TOKEN
from tests.support.process_cluster import pause, resume
from tests.support.raw_http2 import request_fields

from oarlock.api.transport.departures import HALF_CLOSE_SECONDS
from oarlock.etcd_messages import etcdserverpb as pb

pytestmark = pytest.mark.skipif(not hasattr(socket, "TCP_INFO"), reason="only Linux reports the state of a socket")

KINDS = ("fast", "cached", "task", "batch", "gateway", "http2 fast", "http2 task", "grpc fast", "grpc task")


def http1(method: str, path: str, body: bytes = b"", *lines: str) -> bytes:
    head = [f"{method} {path} HTTP/1.1", "host: 127.0.0.1", *lines, f"content-length: {len(body)}", "", ""]
    return "\r\n".join(head).encode() + body


def http2(fields: list[tuple[bytes, bytes]], body: bytes) -> tuple[bytes, bytes]:
    """Returns the start of a connection with one request, and the frame that cancels that request."""
    connection = ngh2.Connection(ngh2.Role.CLIENT)
    connection.initiate_connection({})
    stream = connection.send_request(fields)
    connection.send_data(stream, body, end_stream=True)
    return connection.data_to_send(), struct.pack(">IBII", 4 << 8 | 3, 0, stream, 8)


def write_of(kind: str, key: str) -> tuple[bytes, bytes]:
    """Returns a request that creates `key`, and the bytes that cancel it if the protocol has any."""
    txn = json.dumps({"then": [{"put": key, "value": ""}]}).encode()
    if kind in ("fast", "cached"):
        return http1("PUT", f"/v1/kv/{key}", b"x"), b""
    if kind == "task":
        return http1("POST", "/v1/txn", txn), b""
    if kind == "batch":
        return http1("POST", "/v1/batch", txn.replace(b"then", b"operations")), b""
    if kind == "gateway":
        return http1("POST", "/v3/kv/put", b'{"key":"%s"}' % base64.b64encode(key.encode())), b""
    if kind == "http2 fast":
        return http2(request_fields(f"/v1/kv/{key}", method="PUT", content_type="a/b", content_length="1"), b"x")
    if kind == "http2 task":
        return http2(request_fields("/v1/txn", content_type="application/json"), txn)
    message = pb.PutRequest(key=key.encode(), prev_kv=kind == "grpc task").SerializeToString()
    return http2(request_fields("/etcdserverpb.KV/Put"), struct.pack(">BI", 0, len(message)) + message)


def connect(member: CertifyingMember, kind: str, *, tls: bool) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", member.port), 10)
    if tls:
        context = member.context()
        context.set_alpn_protocols(["h2" if kind.startswith(("http2", "grpc")) else "http/1.1"])
        connection = context.wrap_socket(connection, server_hostname="127.0.0.1")
    if kind == "cached":
        for _ in range(3):
            connection.sendall(write_of(kind, "warm")[0])
            assert connection.recv(4096).startswith(b"HTTP/1.1 20")
    return connection


async def keys_below(url: str, prefix: str) -> set[str]:
    async with httpx.AsyncClient(verify=False, trust_env=False, timeout=30) as http:
        return {item["key"] for item in (await http.get(f"{url}/v1/kv?prefix={prefix}")).json()["items"]}


async def until_written(url: str, keys: set[str], prefix: str) -> None:
    async def are_written() -> bool:
        return keys <= await keys_below(url, prefix)

    await eventually(are_written, interval=0.05)


async def test_a_member_that_resumes_applies_only_the_writes_of_waiting_clients(tmp_path: Path) -> None:
    async with certifying_member(tmp_path, ca_option="") as member:
        url = member.process.client_url
        for seconds in (0.45, 1.5):  # The first pause is too short to make the member confirm its leader.
            cases = [(kind, tls, stays) for stays in (False, True) for kind in KINDS for tls in (False, True)]
            keys = {case: f"{seconds}/{case[0].replace(' ', '-')}-tls.{case[1]}-stays.{case[2]}" for case in cases}
            with contextlib.ExitStack() as stack:
                connections = {case: stack.enter_context(connect(member, case[0], tls=case[1])) for case in cases}
                pause(member.process)
                stack.callback(resume, member.process)
                await asyncio.sleep(0.05)
                unaccepted = stack.enter_context(connect(member, "fast", tls=False))
                unaccepted.sendall(write_of("fast", f"{seconds}/unaccepted")[0])
                unaccepted.close()
                for case, connection in connections.items():
                    connection.sendall(write_of(case[0], keys[case])[0])
                    if not case[2]:
                        connection.shutdown(socket.SHUT_WR)  # A close with unread input would reset the connection.
                await asyncio.sleep(seconds)
                resume(member.process)
                awaited = {key for case, key in keys.items() if case[2]}
                await until_written(url, awaited, f"{seconds}/")
                assert await keys_below(url, f"{seconds}/") == awaited


@pytest.mark.parametrize("cause", ["no leader", "admission"])
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_a_waiting_write_is_dropped_if_its_client_leaves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, role: str, cause: str
) -> None:
    async with served_pair(tmp_path) as (leader, follower):
        member = leader if role == "leader" else follower
        writes, admission = member.node.driver.replica.writes, member.node.driver.admission
        async with httpx.AsyncClient(verify=False, trust_env=False) as http:
            await http.post(f"{member.url}/v3/kv/range", json={"key": "YQ=="})  # This creates the first revision.
        if cause == "no leader":
            writes._pause.holds_writes = True
        else:
            monkeypatch.setattr(writes, "has_room", lambda command: False)
        streams = {}
        for case in [(kind, end) for end in ("closes", "cancels", "stays") for kind in KINDS]:
            streams[case] = await asyncio.open_connection("127.0.0.1", member.ports[0])
            streams[case][1].write(write_of(case[0], "k/" + "-".join(case).replace(" ", "-"))[0])
        await eventually(lambda: len(writes.queue) + len(admission.waiting) == len(streams))
        for (kind, end), (_, writer) in streams.items():
            if end == "closes":
                writer.close()
            elif end == "cancels" and (cancellation := write_of(kind, "k")[1]):
                writer.write(cancellation)
            elif end == "cancels":
                writer.write_eof()
        await asyncio.sleep(2 * HALF_CLOSE_SECONDS)
        writes._pause.holds_writes = False
        monkeypatch.undo()
        member.node.driver.wake()

        awaited = {f"k/{kind.replace(' ', '-')}-stays" for kind in KINDS}
        await until_written(member.url, awaited, "k/")
        await eventually(lambda: not admission.waiting and not writes.in_flight_bytes)
        assert await keys_below(member.url, "k/") == awaited
        problem = json.loads((await streams["fast", "cancels"][0].read()).partition(b"\r\n\r\n")[2])
        assert (problem["code"], problem["outcome"], problem["retryable"]) == ("client_left", "not_applied", True)
        for _, writer in streams.values():
            writer.close()


async def test_a_fresh_half_closed_write_is_applied_right_after_a_stall(tmp_path: Path) -> None:
    async with served_pair(tmp_path) as (member, _):
        member.node.driver.replica.pause.stalled(member.node.driver.now())
        reader, writer = await asyncio.open_connection("127.0.0.1", member.ports[0])
        writer.write(b"".join(write_of("fast", f"k/{number}")[0] for number in range(5)))
        writer.write_eof()
        assert (await reader.read()).count(b"HTTP/1.1 201") == 5
        writer.close()


async def test_the_admin_api_drops_an_abandoned_change(tmp_path: Path) -> None:
    async with served_pair(tmp_path) as (member, _):
        assert (await member.admin("tokens", name="kept")).status_code == 201
        with socket.create_connection(("127.0.0.1", member.ports[1])) as connection:
            connection.sendall(http1("DELETE", "/admin/tokens/kept", b"", f"authorization: Bearer {TOKEN}"))
            connection.shutdown(socket.SHUT_WR)
            time.sleep(2 * HALF_CLOSE_SECONDS)  # noqa: ASYNC251  # This pauses the member, which shares the event loop.
            assert (await asyncio.to_thread(connection.recv, 4096)).startswith(b"HTTP/1.1 408")
        assert (await member.admin("tokens", name="kept")).status_code == 409
