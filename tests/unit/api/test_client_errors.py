"""`oarlock_client_errors_total` counts each request once if it failed through no fault of the client."""

import re
from pathlib import Path

import pytest
from tests.support.grpc_server import DUPLEX, UNARY, serving, until
from tests.support.in_process_member import running_member
from tests.support.raw_http2 import connect, message

from oarlock.api.limits import Limits
from oarlock.api.rpc import Call, Code, Method, RpcError


async def test_http_errors_include_the_gateway_but_not_probes_or_bad_requests(tmp_path: Path) -> None:
    async with running_member(tmp_path, bootstrap=False, limits=Limits(request_seconds=0.1)) as member:

        async def errors() -> list[tuple[str, str]]:
            text = (await member.ops.get("/metrics")).text
            return re.findall(r'^oarlock_client_errors_total\{api="(\w+)",started="[\d.]+"\} (.+)', text, re.M)

        assert (await member.ops.get("/healthz/ready")).status_code == 503
        assert (await member.client.get("/health")).status_code == 503
        assert (await member.client.get("/v1/status?unknown=1")).status_code == 400
        assert await errors() == [("HTTP", "0.0"), ("gRPC", "0.0")]
        assert (await member.client.put("/v1/kv/a", content=b"1")).status_code == 503
        assert (await member.client.post("/v3/kv/put", json={"key": "YQ=="})).status_code == 503
        assert await errors() == [("HTTP", "2.0"), ("gRPC", "0.0")]


@pytest.mark.parametrize(
    ("path", "code", "text", "failed"),
    [
        (UNARY, Code.UNAVAILABLE, "server stopped", 1),
        (UNARY, Code.RESOURCE_EXHAUSTED, "too many requests", 1),
        (UNARY, Code.NOT_FOUND, "requested lease not found", 0),
        (DUPLEX, Code.UNAVAILABLE, "no leader", 1),
        (DUPLEX, Code.UNAVAILABLE, "server stopped", 0),
    ],
)
async def test_grpc_errors_depend_on_the_status(path: str, code: Code, text: str, failed: int) -> None:
    async with serving() as server, connect(server.port) as client:
        response = await client.call(path, message(b""))
        (await server.started()).call.finish(RpcError(code, f"etcdserver: {text}"))
        await client.closed(response)
        assert server.counts.grpc_transport.failed == failed


@pytest.mark.parametrize(("path", "failed"), [("/etcdserverpb.KV/Range", 1), ("/v3lockpb.Lock/Lock", 0)])
async def test_abandoned_call_is_an_error_unless_it_waits_for_a_lock(path: str, failed: int) -> None:
    calls: list[Call] = []
    async with serving(methods=[Method(path, False, False, lambda call, _: calls.append(call))]) as server:
        async with connect(server.port) as client:
            await client.call(path, message(b""), grpc_timeout="1H")
            await until(lambda: calls)
        await until(lambda: calls[0].ended)
        assert server.counts.grpc_transport.failed == failed
