"""Defines the counted workloads, and runs them as the child process of `callgrind.py`.

Clients work in rounds: each sends one request, and the member then runs until all of them have their responses. Only
the member's part of a round is counted.
"""

import ctypes
import itertools
import random
import sys
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from functools import partial

import ngh2
from benchmarks.instructions.member import WRITE_SECONDS, Member, running_member
from tests.support import raw_http2

from oarlock.etcd_messages import etcdserverpb as pb

VALUE = random.Random(0).randbytes(256)
STORED_KEYS, PAGE_KEYS, BULK_PUTS = 2048, 512, 128
CLIENTS_PER_CONNECTION = 8
WARM_UP_ROUNDS = 10  # The interpreter specializes a function only after several calls.
GO_CLIENT_HEADERS = {"user_agent": "grpc-go/1.79.3", "te": "trailers", "client_api_version": "3.6"}
GRPC_PREFIX_BYTES = 5
LIST_START, LIST_END = b"/registry/pods/", b"/registry/pods0"

Client = Generator[tuple[str, bytes], bytes]
"""A gRPC client. It yields a method of the KV service with an encoded request, and receives the encoded response."""


def put(number: int) -> Client:
    for count in itertools.count():
        yield "Put", pb.PutRequest(key=b"put/%02d/%04d" % (number, count), value=VALUE).SerializeToString()


def compare_and_put(number: int) -> Client:
    """Updates one key as Kubernetes does: if its revision is unchanged, put the value, and otherwise read the key."""
    key = b"/registry/leases/default/node-%02d" % number
    request = pb.TxnRequest(
        compare=[pb.Compare(key=key, target=pb.Compare.MOD, mod_revision=0)],
        success=[pb.RequestOp(request_put=pb.PutRequest(key=key, value=VALUE))],
        failure=[pb.RequestOp(request_range=pb.RangeRequest(key=key))],
    )
    while True:
        response = pb.TxnResponse.FromString((yield "Txn", request.SerializeToString()))
        assert response.succeeded, response
        request.compare[0].mod_revision = response.header.revision


def read(number: int) -> Client:
    """Writes one key, and then reads it linearizably."""
    key = b"read/%02d" % number
    yield "Put", pb.PutRequest(key=key, value=VALUE).SerializeToString()
    while True:
        response = pb.RangeResponse.FromString((yield "Range", pb.RangeRequest(key=key).SerializeToString()))
        assert response.kvs[0].value == VALUE


def _transaction_of_puts(keys: Sequence[bytes], value: bytes) -> tuple[str, bytes]:
    puts = [pb.RequestOp(request_put=pb.PutRequest(key=key, value=value)) for key in keys]
    return "Txn", pb.TxnRequest(success=puts).SerializeToString()


def bulk(number: int) -> Client:
    while True:
        request = _transaction_of_puts([b"/bulk/%02d/%03d" % (number, key) for key in range(BULK_PUTS)], VALUE[:16])
        assert len(pb.TxnResponse.FromString((yield request)).responses) == BULK_PUTS


def _fill(value: bytes) -> Client:
    keys = [LIST_START + b"default/pod-%06d" % number for number in range(STORED_KEYS)]
    for start in range(0, STORED_KEYS, BULK_PUTS):
        yield _transaction_of_puts(keys[start : start + BULK_PUTS], value)


def listing(_: int) -> Client:
    """Lists values of 2 KiB in pages. The member counts the range only once, because its revision stays the same."""
    yield from _fill(8 * VALUE)
    request = pb.RangeRequest(key=LIST_START, range_end=LIST_END, limit=PAGE_KEYS)
    while True:
        response = pb.RangeResponse.FromString((yield "Range", request.SerializeToString()))
        assert len(response.kvs) == PAGE_KEYS
        request.key = response.kvs[-1].key + b"\0" if response.more else LIST_START


def count(_: int) -> Client:
    yield from _fill(b"")
    for attempt in itertools.count():  # A different end prevents the use of a cached count.
        request = pb.RangeRequest(key=LIST_START, range_end=LIST_END + b"%d" % attempt, count_only=True)
        assert pb.RangeResponse.FromString((yield "Range", request.SerializeToString())).count == STORED_KEYS


def sweep(_: int) -> Client:
    """Writes each key several times, and then compacts one transaction with each request."""
    for _ in range(3):
        yield from _fill(VALUE)
    response = yield "Range", pb.RangeRequest(key=LIST_START).SerializeToString()
    for revision in itertools.count(pb.RangeResponse.FromString(response).header.revision - 31):
        yield "Compact", pb.CompactionRequest(revision=revision, physical=True).SerializeToString()


class GrpcClients:
    """The clients that share one HTTP/2 connection. With `watches`, it also watches a prefix that nobody changes."""

    def __init__(self, clients: list[Client], *, watches: bool = False) -> None:
        self._h2 = ngh2.Connection(ngh2.Role.CLIENT)
        self._h2.initiate_connection({ngh2.Setting.INITIAL_WINDOW_SIZE: raw_http2.MAX_WINDOW})
        self._h2.set_local_window_size(raw_http2.MAX_WINDOW)
        self._requests = [(client, next(client)) for client in clients]
        self.waiting: dict[int, tuple[Client, bytearray]] = {}
        if watches:
            request = pb.WatchRequest(create_request=pb.WatchCreateRequest(key=LIST_START, range_end=LIST_END))
            stream = self._h2.send_request(raw_http2.request_fields("/etcdserverpb.Watch/Watch"))
            self._h2.send_data(stream, raw_http2.message(request.SerializeToString()))

    def send(self) -> bytes:
        for client, (method, request) in self._requests:
            stream = self._h2.send_request(raw_http2.request_fields(f"/etcdserverpb.KV/{method}", **GO_CLIENT_HEADERS))
            self._h2.send_data(stream, raw_http2.message(request), end_stream=True)
            self.waiting[stream] = (client, bytearray())
        self._requests.clear()
        return self._h2.data_to_send()

    def receive(self, data: bytes) -> bytes:
        """Returns the input that the member needs next, such as the rest of a large request."""
        self._h2.receive_data(data)
        for event in self._h2.events():
            match event:
                case ngh2.ResponseReceived(_, fields) | ngh2.TrailersReceived(_, fields):
                    assert dict(fields).get(b"grpc-status", b"0") == b"0", fields
                case ngh2.DataReceived(stream, data) if stream in self.waiting:
                    self.waiting[stream][1].extend(data)
                case ngh2.StreamClosed(stream):
                    client, body = self.waiting.pop(stream)
                    self._requests.append((client, client.send(bytes(body[GRPC_PREFIX_BYTES:]))))
        return self._h2.data_to_send()


class HttpPuts:
    """One client that sends puts over HTTP/1.1."""

    def __init__(self, number: int) -> None:
        self._keys = (b"http/%02d/%04d" % (number, count) for count in itertools.count())
        self.waiting = False

    def send(self) -> bytes:
        self.waiting = True
        return b"PUT /v1/kv/%b HTTP/1.1\r\nHost: member\r\nContent-Length: 256\r\n\r\n%b" % (next(self._keys), VALUE)

    def receive(self, data: bytes) -> bytes:
        assert data.startswith(b"HTTP/1.1 201 "), data
        self.waiting = False
        return b""


def grpc(make: Callable[[int], Client], clients: int) -> list[GrpcClients]:
    groups = [range(clients)[first:][:CLIENTS_PER_CONNECTION] for first in range(0, clients, CLIENTS_PER_CONNECTION)]
    return [GrpcClients([make(number) for number in group]) for group in groups]


@dataclass(frozen=True)
class Workload:
    operation: str
    connections: Callable[[], Sequence[GrpcClients | HttpPuts]]
    operations_per_round: int
    rounds: int
    first_rounds: int = 0  # the rounds in which the clients store their keys


_FILLS = STORED_KEYS // BULK_PUTS
WORKLOADS = {
    "put-1": Workload("put of a lone client", partial(grpc, put, 1), 1, 50),
    "put-64": Workload("put, with 64 clients", partial(grpc, put, 64), 64, 4),
    "http-put-64": Workload("HTTP put, with 64 clients", lambda: [HttpPuts(number) for number in range(64)], 64, 4),
    "compare-and-put-64": Workload("compare-and-put, with 64 clients", partial(grpc, compare_and_put, 64), 64, 4),
    "read-64": Workload("linearizable read, with 64 clients", partial(grpc, read, 64), 64, 4, 1),
    "bulk": Workload("put in a transaction of 128", partial(grpc, bulk, 2), 2 * BULK_PUTS, 4),
    "watched-bulk": Workload(
        "such put, beside a watcher", lambda: [GrpcClients([bulk(0), bulk(1)], watches=True)], 2 * BULK_PUTS, 4
    ),
    "list": Workload("listed value of 2 KiB", partial(grpc, listing, 1), PAGE_KEYS, 4, _FILLS),
    "count": Workload("counted key", partial(grpc, count, 1), STORED_KEYS, 2, _FILLS),
    "sweep": Workload("deleted version", partial(grpc, sweep, 1), BULK_PUTS, 8, 3 * _FILLS + 1),
}


def run(member: Member, name: str, callgrind: ctypes.CDLL) -> None:
    workload = WORKLOADS[name]
    wires = {connection: member.connect() for connection in workload.connections()}

    def run_round(toggle: Callable[[], object]) -> None:
        for connection, wire in wires.items():
            member.receive(wire, connection.send())
        while any(connection.waiting for connection in wires):
            toggle()
            member.run_for(WRITE_SECONDS)
            toggle()
            for connection, wire in wires.items():
                if wire.output and (reply := connection.receive(b"".join(wire.output))):
                    member.receive(wire, reply)
                wire.output.clear()

    for _ in range(workload.first_rounds + WARM_UP_ROUNDS):
        run_round(lambda: None)
    callgrind.instrument()
    for _ in range(workload.rounds):
        run_round(callgrind.toggle)
    callgrind.dump(f"{name} {workload.rounds * workload.operations_per_round}".encode())
    callgrind.stop_instrumenting()


if __name__ == "__main__":
    for workload_name in sys.argv[2:]:
        with running_member() as counted_member:
            run(counted_member, workload_name, ctypes.CDLL(sys.argv[1]))
