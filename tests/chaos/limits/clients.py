"""Sends many requests with little CPU time, over HTTP/1.1 and gRPC."""

import asyncio
import json
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Any

from tests.support import raw_http2
from tests.support.raw_http import Response

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb

RANGE, PUT, TXN = (f"/etcdserverpb.KV/{name}" for name in ("Range", "Put", "Txn"))
KEEPALIVE = "/etcdserverpb.Lease/LeaseKeepAlive"
WATCH = "/etcdserverpb.Watch/Watch"
TXN_WIDTH = 30  # Four levels of this width are within etcd's limit of 128 operations on a path.


class Http:
    """One connection. The body of a streamed response is left in `reader`."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer

    def send(self, request: str, body: Any = b"", *headers: str) -> None:
        """`request` has the method and the path. A body that is not bytes is sent as JSON."""
        data = body if isinstance(body, bytes) else json.dumps(body).encode()
        lines = (f"{request} HTTP/1.1", "Host: localhost", f"Content-Length: {len(data)}", *headers, "\r\n")
        self.writer.write("\r\n".join(lines).encode() + data)

    async def receive(self) -> Response:
        first, *lines = (await self.reader.readuntil(b"\r\n\r\n"))[:-4].split(b"\r\n")
        headers = dict(line.split(b": ", 1) for line in lines)
        body = await self.reader.readexactly(int(headers.get(b"content-length", 0)))
        return Response(int(first.split()[1]), headers, body)

    async def request(self, request: str, body: Any = b"", *headers: str) -> Response:
        self.send(request, body, *headers)
        return await self.receive()


def error_of(response: Response) -> tuple[int, str | None]:
    return response.status, response.problem.get("code")


async def statuses(connections: Iterable[Http]) -> Counter[int]:
    return Counter([(await connection.receive()).status for connection in connections])


def disconnect(connections: Iterable[Http]) -> None:
    for connection in connections:
        connection.writer.close()


async def start_calls(
    client: raw_http2.Client, path: str, requests: Iterable[bytes | None], **headers: str
) -> list[raw_http2.Response]:
    """Sends all requests in one write. None opens a stream without a message."""
    fields, calls = raw_http2.request_fields(path, **headers), []
    for request in requests:
        stream = client.h2.send_request(fields)
        calls.append(client.responses.setdefault(stream, raw_http2.Response(stream)))
        if request is not None:
            client.h2.send_data(stream, raw_http2.message(request), end_stream=True)
    await client.write()
    return calls


async def codes(client: raw_http2.Client, calls: Iterable[raw_http2.Response]) -> Counter[Code | None]:
    return Counter([(call if call.closed else await client.closed(call)).code for call in calls])


def nested_txn(operations: Sequence[bytes]) -> bytes:
    """Returns a `TxnRequest` that nests the operations. Each is given as a serialized request with one operation."""
    while len(operations) > TXN_WIDTH:
        groups = (operations[start : start + TXN_WIDTH] for start in range(0, len(operations), TXN_WIDTH))
        operations = [nest(b"".join(group)) for group in groups]
    return b"".join(operations)


def nest(txn: bytes) -> bytes:
    """Returns a `TxnRequest` whose only operation is `txn`."""
    return _field(2, _field(4, txn))


def put_txn(key: bytes, value: bytes = b"") -> bytes:
    return _field(2, _field(2, _field(1, key) + (value and _field(2, value))))


def _field(number: int, content: bytes) -> bytes:
    prefix, size = [number << 3 | 2], len(content)
    while size > 127:
        prefix.append(size & 127 | 128)
        size >>= 7
    return bytes([*prefix, size]) + content


def create_watch(key: bytes, **options: bool) -> bytes:
    return raw_http2.message(pb.WatchRequest(create_request={"key": key, **options}).SerializeToString())
