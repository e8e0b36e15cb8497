"""Peers over TLS: reached by the IP of a hello, believed by the name in the peer URL."""

import asyncio
import contextlib
import datetime
from pathlib import Path

import pytest
import uvloop
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from tests.support.transport_harness import FAST, TestMember, open_raw, running, until

from oarlock.peers.client import PeerUnreachable
from oarlock.peers.handshake import HandshakeKind
from oarlock.raft.messages import Heartbeat
from oarlock.raft.types import Member


@pytest.fixture
def certificate(tmp_path: Path) -> Path:
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "test")])
    now = datetime.datetime.now(datetime.UTC)
    made = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(days=1))
        .add_extension(
            x509.SubjectAlternativeName([x509.DNSName("*.peers.invalid"), x509.DNSName("localhost")]), critical=False
        )
        .sign(key, hashes.SHA256())
    )
    path = tmp_path / "test.pem"
    path.write_bytes(
        key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
        + made.public_bytes(serialization.Encoding.PEM)
    )
    return path


async def test_the_name_is_verified_and_the_ip_is_dialled(certificate: Path) -> None:
    a, b = TestMember("a", certificate=certificate), TestMember("b", certificate=certificate)
    async with running(a, b):
        # No name here resolves: a member is reached only where a hello has told its IP.
        a.peer_url, b.peer_url = f"https://a.peers.invalid:{a.port}", f"https://b.peers.invalid:{b.port}"
        a.transport.set_peers([b.member])
        with pytest.raises(PeerUnreachable):
            await a.transport.dial(b.member)
        _, writer = await open_raw(a, "/raft/stream?kind=data", b.handshake_to(a, HandshakeKind.DATA))
        await until(lambda: a.transport.connected(b.id) and b.transport.connected(a.id), "both are open")
        assert (await a.transport.dial(b.member)).node_id == b.id
        assert a.transport.send(Heartbeat(a.id, b.id, 1, 0, 1))
        await until(lambda: b.got, "it arrives")
        writer.close()
        # The same member under a name that the certificate does not have is not believed, whatever its IP.
        with pytest.raises(PeerUnreachable):
            await a.transport.dial(Member(b.id, f"https://b.elsewhere.invalid:{b.port}", ""))


async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(ConnectionError):
        while data := await reader.read(1 << 16):
            writer.write(data)


async def connect_through_a_slow_proxy(certificate: Path) -> None:
    """The proxy closes its first connections at once, never responds on the next ones, and delays the others."""
    a, b = TestMember("a", certificate=certificate), TestMember("b", certificate=certificate)
    connections, loop_errors = [], []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: loop_errors.append(context))

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        connections.append(writer)
        with contextlib.closing(writer), contextlib.suppress(ConnectionError, asyncio.CancelledError):
            if len(connections) > 4:
                await asyncio.sleep(1.25 * FAST.dial_timeout_seconds)
                from_peer, to_peer = await asyncio.open_connection("127.0.0.1", b.port)
                await asyncio.gather(relay(reader, to_peer), relay(from_peer, writer))
            elif len(connections) > 2:
                await reader.read()

    async with await asyncio.start_server(serve, "127.0.0.1", 0) as proxy, running(a, b):
        a.peer_url, b.peer_url = f"https://localhost:{a.port}", f"https://localhost:{proxy.sockets[0].getsockname()[1]}"
        a.transport.set_peers([b.member])
        await until(lambda: a.transport.connected(b.id) and b.transport.connected(a.id), "both are open")
    assert loop_errors == []


@pytest.mark.long
@pytest.mark.parametrize("run", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_tls_handshake_may_take_longer_than_the_dial_timeout(certificate: Path, run) -> None:
    run(connect_through_a_slow_proxy(certificate))
