"""The stand-in's thread closes only the right connections, and uses no descriptor that the event loop has closed."""

import asyncio
import os
import socket
import threading
from contextlib import suppress
from unittest.mock import AsyncMock, Mock

import pytest
import uvloop

from oarlock.api import stand_in


@pytest.fixture
def idle(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps the stand-in from watching or copying anything, and makes it believe that the loop is blocked."""
    monkeypatch.setattr(stand_in.StandIn, "_watch", Mock())
    monkeypatch.setattr(stand_in, "member_status", Mock())
    monkeypatch.setattr(stand_in, "BlockDetector", lambda *_: Mock(has_run=lambda: False))


def blocked(listener: socket.socket | None = None, clients: frozenset[Mock] = frozenset()) -> stand_in.StandIn:
    standing = stand_in.StandIn(node(), listener, clients, AsyncMock(), 0)
    standing._blocked_seconds = 3.0
    return standing


def node() -> Mock:
    return Mock(driver=None, settings=Mock(election_timeout_seconds=1), clients=Mock(on_change=[]))


def is_shut_down(peer: socket.socket) -> bool:
    with suppress(BlockingIOError):
        return peer.recv(1, socket.MSG_DONTWAIT) == b""
    return False


@pytest.mark.usefixtures("idle")
@pytest.mark.parametrize("is_reused", [False, True])
def test_only_the_clients_socket_is_shut_down_if_the_loop_resumes(is_reused: bool) -> None:
    async def check() -> None:
        (own, client), (other, other_peer) = socket.socketpair(), socket.socketpair()
        with client, other, other_peer:
            loop = asyncio.get_running_loop()
            transport, _ = await loop.connect_accepted_socket(asyncio.Protocol, own)
            real, reused = transport.get_extra_info("socket"), []

            async def reuse(number: int) -> None:
                transport.abort()
                await asyncio.sleep(0)
                reused.append(os.dup2(other.fileno(), number))

            def fileno() -> int:
                """Right after the thread has read the number, the loop closes it and accepts a new connection."""
                number = real.fileno()
                if is_reused and not reused:
                    asyncio.run_coroutine_threadsafe(reuse(number), loop).result()
                return number

            connection = Mock()
            connection.output.transport.get_extra_info.return_value = Mock(fileno=fileno)
            await asyncio.to_thread(blocked(clients=frozenset({connection}))._disconnect_clients)
            assert (is_shut_down(client), is_shut_down(other_peer), len(reused)) == (True, False, is_reused)
            transport.abort()
            for number in reused:
                os.close(number)

    uvloop.run(check())


@pytest.mark.usefixtures("idle")
def test_the_listeners_are_not_copied_during_or_after_a_close() -> None:
    async def serve(*_: object) -> None:
        closing.start()
        closing.join(0.05)
        raise InterruptedError("the close waits" if closing.is_alive() else "the listeners may be closed already")

    standing = stand_in.StandIn(node(), Mock(), set(), serve, 0)
    closing = threading.Thread(target=standing.close)
    with pytest.raises(InterruptedError, match="the close waits"):
        asyncio.run(standing._stand_in())
    closing.join()
    asyncio.run(standing._stand_in())  # It would raise an error if it served again.


@pytest.mark.usefixtures("idle")
@pytest.mark.parametrize(
    ("case", "is_closed"),
    [("the others work", True), ("the block lasts", True), ("a brief stall", False), ("the loop has resumed", False)],
)
async def test_new_connections_are_closed_unless_the_member_may_serve_them(
    case: str, is_closed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(stand_in, "WAIT_SECONDS", 0.0 if case == "the block lasts" else 60.0)
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as client:
        listener.setblocking(False)
        standing, others_work = blocked(listener), asyncio.Event()
        standing._detector.has_run = lambda: case == "the loop has resumed"
        if case in ("the others work", "the loop has resumed"):
            others_work.set()
        closing = asyncio.create_task(standing._close_new_connections(others_work))
        for _ in range(10):
            await asyncio.sleep(0)
        assert (is_shut_down(client), closing.done()) == (is_closed, False)
        closing.cancel()
