"""The operator's client recognizes a blocked process, whose kernel still accepts connections."""

import asyncio
import socket
from datetime import UTC, datetime

import httpx
import pytest

from oarlock.tls.ca import new_ca
from oarlock_operator import names
from oarlock_operator.admin_client import MemberClient, MemberError
from oarlock_operator.state.observed import Endpoint
from oarlock_operator.state.timing import Timing

PLAIN = Endpoint("127.0.0.1", "token")
TLS = Endpoint("127.0.0.1", "token", "member", new_ca("test", datetime.now(UTC), 1).certificate.decode())


@pytest.fixture
async def client(monkeypatch):
    monkeypatch.setattr(Timing, "read_seconds", 0.9)
    client = MemberClient(httpx.AsyncClient(trust_env=False))
    yield client
    await client.close()


@pytest.fixture
def port(monkeypatch):
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        monkeypatch.setattr(names, "PEER_PORT", bound.getsockname()[1])
        yield bound


async def fail(call):
    with pytest.raises(MemberError) as raised:
        await call
    return raised.value


@pytest.mark.parametrize("endpoint", [PLAIN, TLS], ids=["plain", "tls"])
async def test_only_an_accepted_connection_shows_a_blocked_process(client, port, endpoint):
    assert not (await fail(client.status(endpoint))).is_blocked
    port.listen()
    error = await fail(client.status(endpoint))
    assert (error.is_blocked, error.code, "its process is blocked" in error.why) == (True, "unreachable", True)
    assert not (await fail(client.barrier(endpoint))).is_blocked, "a barrier also waits for other members"


async def test_silence_on_an_earlier_connection_shows_nothing(client, port):
    """That is also how a Node that has lost its power appears."""

    async def respond_once(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 503 Busy\r\nContent-Length: 0\r\n\r\n")
        await reader.read()
        writer.close()

    async with await asyncio.start_server(respond_once, sock=port):
        assert (await fail(client.status(PLAIN))).status == 503
        error = await fail(client.status(PLAIN))
    assert (error.is_blocked, "did not respond in time" in error.why) == (False, True)
