"""A token is not sent to a port that requires TLS, even if its URL says `http://`."""

import asyncio
import contextlib
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator

import httpx
import pytest

from oarlock.admin_client.client import http_client
from oarlock.api.transport.acceptor import NEEDS_TLS
from oarlock.archive.writing.members import Members
from oarlock.client import AsyncClient, Client, Error, plaintext
from oarlock.errors import CallError

TOKEN = "web." + "sEcret" * 7 + "1"
OK = b'HTTP/1.1 200 OK\r\noarlock-member: m1\r\nconnection: close\r\ncontent-length: 14\r\n\r\n{"revision":1}'
REDIRECT = b"HTTP/1.1 308 Permanent Redirect\r\nlocation: https://127.0.0.1:1/\r\ncontent-length: 0\r\n\r\n"
Write = Callable[[str], object]


@contextlib.contextmanager
def serving(response: bytes) -> Iterator[tuple[str, list[bytes]]]:
    """Yields the URL of a server, and the requests that it receives."""
    seen: list[bytes] = []

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            seen.append(self.request.recv(65_536))
            self.request.sendall(response)

    with socketserver.TCPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_address[1]}", seen
        finally:
            server.shutdown()


@pytest.fixture(params=["sync", "async"])
def write_twice(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Write:
    monkeypatch.setattr(plaintext, "_is_loopback", lambda _: False)

    def blocking(url: str) -> None:
        with Client(url, token=TOKEN, timeout=1) as client:
            for _ in range(2):
                client.put("private-key", "")

    async def awaiting(url: str) -> None:
        async with AsyncClient(url, token=TOKEN, timeout=1) as client:
            for _ in range(2):
                await client.put("private-key", "")

    return blocking if request.param == "sync" else lambda url: asyncio.run(awaiting(url))


@pytest.mark.parametrize(("response", "code"), [(NEEDS_TLS, "tls_required"), (REDIRECT, None), (b"", "unreachable")])
def test_tls_port_receives_neither_the_token_nor_the_key(write_twice: Write, response: bytes, code: str | None) -> None:
    with serving(response) as (url, seen), pytest.raises(Error) as raised:
        write_twice(url)
    assert {request.partition(b"\r\n")[0] for request in seen} == {b"GET /version HTTP/1.1"}
    assert b"sEcret" not in b"".join(seen)
    assert code is None or (raised.value.code, raised.value.outcome) == (code, "not_applied")


@pytest.mark.slow
def test_a_write_is_not_applied_if_its_check_gets_no_response(write_twice: Write) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(Error) as raised:
        write_twice(f"http://127.0.0.1:{silent.getsockname()[1]}")
    assert (raised.value.code, raised.value.outcome) == ("unreachable", "not_applied")


def test_plaintext_port_is_checked_once_and_then_gets_the_token(write_twice: Write) -> None:
    with serving(OK) as (url, seen):
        write_twice(f"{url}/prefix")
    assert seen[0].startswith(b"GET /prefix/version ")
    assert [TOKEN.encode() in request for request in seen] == [False, True, True]


@pytest.mark.parametrize(("response", "has_token"), [(NEEDS_TLS, [False]), (OK, [False, True])])
def test_cluster_token_is_protected_too(
    monkeypatch: pytest.MonkeyPatch, response: bytes, has_token: list[bool]
) -> None:
    monkeypatch.setattr(plaintext, "_is_loopback", lambda _: False)
    with serving(response) as (url, seen), http_client(TOKEN) as http:
        http.get(f"{url}/admin/status")
    assert [TOKEN.encode() in request for request in seen] == has_token


async def test_archiver_does_not_send_the_cluster_token_to_a_tls_port(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(plaintext, "_is_loopback", lambda _: False)
    with serving(NEEDS_TLS) as (url, seen):
        async with contextlib.aclosing(Members([url], lambda: TOKEN)) as members:
            with pytest.raises(CallError, match="TLS"):
                await members.page(url)
    assert [TOKEN.encode() in request for request in seen] == [False]


def test_only_a_token_for_another_host_without_tls_needs_the_check() -> None:
    def is_checked(url: str, **headers: str) -> bool:
        return plaintext.probe_for(httpx.Request("GET", url, headers=headers), set()) is not None

    assert is_checked("http://member.invalid/v1/kv", authorization="x")
    assert not is_checked("http://member.invalid/v1/kv")
    for url in ("https://member.invalid", "http://127.0.0.2", "http://[::1]", "http://localhost"):
        assert not is_checked(f"{url}/v1/kv", authorization="x")
