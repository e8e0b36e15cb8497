"""How a plain port accepts connections. test_tls.py has the ports with TLS."""

import asyncio
import errno
import socket
from collections import Counter
from contextlib import ExitStack

import pytest
import uvloop
from structlog.testing import capture_logs

from oarlock.api.limits import Limits
from oarlock.api.server import bind
from oarlock.api.transport import acceptor as accepting
from oarlock.api.transport.acceptor import Acceptor, TlsPolicy
from oarlock.api.transport.http1.server import PortServer, configuration
from oarlock.tls import Mode


class Closing(asyncio.Protocol):
    def connection_made(self, transport):
        transport.close()


class Listener(socket.socket):
    """The first `failures` calls find no file."""

    failures = 0

    def accept(self):
        if self.failures:
            self.failures -= 1
            raise OSError(errno.EMFILE, "too many open files")
        return super().accept()


async def accepted_by_turn(waiting, capacity, failures=0):
    turn, made = 0, Counter()

    def make():
        made[turn] += 1
        return Closing()

    with Listener() as listener, ExitStack() as clients:
        listener.failures = failures
        listener.bind(("127.0.0.1", 0))
        listener.listen(waiting)
        listener.setblocking(False)
        for _ in range(waiting):
            clients.enter_context(socket.create_connection(listener.getsockname()))
        acceptor = Acceptor(listener, None, make, pytest.fail, lambda: capacity - made.total(), 10)
        async with asyncio.timeout(10):
            while made.total() < waiting:
                turn += 1
                await asyncio.sleep(0)
        acceptor.close()
        await acceptor.wait_closed()
    return list(made.values())


async def test_pending_connections_are_accepted_in_batches(monkeypatch):
    monkeypatch.setattr(accepting, "ACCEPTS_PER_ITERATION", 20)
    assert await accepted_by_turn(50, capacity=1000) == [20, 20, 10]


async def test_port_over_its_limit_accepts_one_connection_per_loop_iteration():
    assert await accepted_by_turn(8, capacity=5) == [5, 1, 1, 1]


async def test_port_out_of_file_descriptors_pauses_and_loses_no_connection(monkeypatch):
    monkeypatch.setattr(accepting, "ACCEPT_RETRY_SECONDS", 0)
    with capture_logs() as logs:
        assert await accepted_by_turn(3, capacity=1000, failures=2) == [3]
    assert [line["event"] for line in logs] == ["connection_not_accepted"] * 2


@pytest.mark.slow
@pytest.mark.parametrize("turns", [1, 2, 3])
async def test_a_connection_that_comes_just_before_a_stop_is_closed_too(turns):
    config = configuration(lambda scope, receive, send: None, Limits(), {})
    config.load()
    server = PortServer(config, None, Limits(), {})
    server.lifespan = config.lifespan_class(config)
    with bind("127.0.0.1", 0) as listener:
        await server.startup([listener])
        with socket.create_connection(listener.getsockname()):
            for _ in range(turns):
                await asyncio.sleep(0)
            await server.shutdown([listener])
            assert not server.server_state.connections


@pytest.mark.slow
@pytest.mark.parametrize("turns", range(1, 7))
def test_stopping_a_permissive_port_leaves_no_plaintext_connection_behind(turns):
    async def stop_while_connecting():
        config = configuration(lambda scope, receive, send: None, Limits(), {})
        config.load()
        server = PortServer(config, TlsPolicy(Mode.PERMISSIVE, pytest.fail), Limits(), {})
        server.lifespan = config.lifespan_class(config)
        with bind("127.0.0.1", 0) as listener:
            await server.startup([listener])
            with socket.create_connection(listener.getsockname()) as client:
                client.sendall(b"G")
                for _ in range(turns):
                    await asyncio.sleep(0)
                await server.shutdown([listener])
                assert not server.server_state.connections

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        runner.run(stop_while_connecting())


async def test_server_updates_the_date_header_until_it_is_stopped(monkeypatch):
    monkeypatch.setattr("oarlock.api.transport.http1.server.DATE_SECONDS", 0.001)
    server = PortServer(configuration(lambda scope, receive, send: None, Limits(), {}), None, Limits(), {})
    serving = asyncio.create_task(server.main_loop())
    await asyncio.sleep(0)
    [(name, date)] = first = server.server_state.default_headers
    assert (name, date[-4:]) == (b"date", b" GMT")
    await asyncio.sleep(0.005)  # This timer is due after the server's timer.
    assert server.server_state.default_headers is not first
    server.stop()
    await serving
