"""Sends the requests whose function calls `call_profile.py` counts.

The clients write to sockets directly. A client library would be slower than the member, which would then form smaller
batches and make more calls per request.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Generator

import ngh2
from tests.support import raw_http2

from oarlock.etcd_messages import etcdserverpb as pb

VALUE = os.urandom(256)
HTTP_PUT = b"PUT /v1/kv/key%d HTTP/1.1\r\nHost: member\r\nContent-Length: 256\r\n\r\n" + b"x" * 256
CLIENTS_PER_CONNECTION = 8
GO_CLIENT_HEADERS = {"user_agent": "grpc-go/1.79.3", "te": "trailers", "client_api_version": "3.6"}
GRPC_PREFIX_BYTES = 5

Client = Generator[tuple[str, bytes], bytes]
"""A gRPC client. It yields a method of the KV service with an encoded request, and receives the encoded response."""


async def http_puts(port: int, clients: int, count: int) -> None:
    """Sends `count` puts from each client. Each client has its own connection."""
    await asyncio.gather(*[_http_connection(port, count) for _ in range(clients)])


async def _http_connection(port: int, count: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    for number in range(count):
        writer.write(HTTP_PUT % (number % 1000))
        head = await reader.readuntil(b"\r\n\r\n")
        assert head.split()[1] in (b"200", b"201"), head
        length = head.lower().partition(b"content-length: ")[2].split(b"\r\n")[0]
        await reader.readexactly(int(length))
    writer.close()


def put() -> Client:
    request = pb.PutRequest(key=_new_key(), value=VALUE).SerializeToString()
    while True:
        yield "Put", request


def txn_put() -> Client:
    """Sends transactions with one put and no comparison, like `benchmark txn-put`."""
    request = pb.TxnRequest(success=[pb.RequestOp(request_put=pb.PutRequest(key=_new_key(), value=VALUE))])
    encoded = request.SerializeToString()
    while True:
        yield "Txn", encoded


def compare_and_put() -> Client:
    """Updates one key as Kubernetes does: if its revision is unchanged, put the value, and otherwise read the key."""
    key = _new_key()
    request = pb.TxnRequest(
        compare=[pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=0)],
        success=[pb.RequestOp(request_put=pb.PutRequest(key=key, value=VALUE))],
        failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))],
    )
    while True:
        response = pb.TxnResponse.FromString((yield "Txn", request.SerializeToString()))
        assert response.succeeded, response
        request.compare[0].mod_revision = response.header.revision


def read() -> Client:
    """Writes one key, and then reads it linearizably."""
    key = _new_key()
    yield "Put", pb.PutRequest(key=key, value=VALUE).SerializeToString()
    request = pb.RangeRequest(key=key).SerializeToString()
    while True:
        yield "Range", request


def _new_key() -> bytes:
    return b"key" + os.urandom(6).hex().encode()


async def grpc_requests(make: Callable[[], Client], port: int, clients: int, count: int) -> None:
    """Sends `count` requests from each client. Up to eight clients share a connection."""
    sizes = [min(CLIENTS_PER_CONNECTION, clients - first) for first in range(0, clients, CLIENTS_PER_CONNECTION)]
    await asyncio.gather(*[_grpc_connection(port, [make() for _ in range(size)], count) for size in sizes])


async def _grpc_connection(port: int, clients: list[Client], count: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    h2 = ngh2.Connection(ngh2.Role.CLIENT)
    h2.initiate_connection()
    h2.set_local_window_size(raw_http2.MAX_WINDOW)
    waiting: dict[int, tuple[Client, int, bytearray]] = {}  # by stream: the client, its remaining requests, the body

    def send(client: Client, left: int, method: str, request: bytes) -> None:
        stream = h2.send_request(raw_http2.request_fields(f"/etcdserverpb.KV/{method}", **GO_CLIENT_HEADERS))
        h2.send_data(stream, raw_http2.message(request), end_stream=True)
        waiting[stream] = (client, left, bytearray())

    for client in clients:
        send(client, count - 1, *next(client))
    while waiting:
        writer.write(h2.data_to_send())
        data = await reader.read(1 << 16)
        assert data, "the member has closed the connection"
        h2.receive_data(data)
        for event in h2.events():
            match event:
                case ngh2.ResponseReceived(_, fields) | ngh2.TrailersReceived(_, fields):
                    assert dict(fields).get(b"grpc-status", b"0") == b"0", fields
                case ngh2.DataReceived(stream, data):
                    waiting[stream][2].extend(data)
                case ngh2.StreamClosed(stream):
                    client, left, body = waiting.pop(stream)
                    assert body, "the member has closed a stream without a response"
                    if left:
                        send(client, left - 1, *client.send(bytes(body[GRPC_PREFIX_BYTES:])))
    writer.close()
