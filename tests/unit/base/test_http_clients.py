"""No client keeps a finished request or its response in memory, even if the garbage collector never runs."""

import asyncio
import gc
import re
import socket
import threading
from collections.abc import Iterator
from contextlib import aclosing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import httpx
import msgspec
import pytest

from oarlock.admin_client.client import http_client
from oarlock.archive.writing.members import Members
from oarlock.base.http_clients import HttpClient, drop_tracebacks
from oarlock.cli.command_client import CommandClient
from oarlock.client import AsyncClient, Client, Error
from oarlock.client.calls import Calls
from oarlock.client.retries import WriteIdentity
from oarlock.peers.log_page import LOG_PATH, EntryId, LogPage

ROOT = Path(__file__).parents[3]
PAGE = LogPage("c", True, False, 1, True, EntryId(1, 1, 1), 1, "", None, [])


class Member(BaseHTTPRequestHandler):
    def do_PUT(self) -> None:
        self.rfile.read(int(self.headers.get("content-length", 0)))
        body = msgspec.msgpack.encode(PAGE) if self.path == LOG_PATH else b'{"revision": 7}'
        self.send_response(200)
        self.send_header("oarlock-member", "m1")
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_PUT

    def log_message(self, *_: object) -> None:
        pass


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with ThreadingHTTPServer(("127.0.0.1", 0), Member) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


@pytest.fixture
def refusing_url() -> Iterator[str]:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{closed.getsockname()[1]}"


@contextmanager
def leftovers() -> Iterator[list[object]]:
    """Disables the collector, and fills the list with the block's requests and responses that still exist after it."""
    found: list[object] = []
    gc.disable()
    try:
        gc.collect(0)
        yield found
        for thread in threading.enumerate():
            if thread.name == "oarlock-attempt":
                thread.join()
        found += [one for one in gc.get_objects(0) if type(one) in (httpx.Request, httpx.Response, WriteIdentity)]
    finally:
        gc.enable()


def test_httpx_alone_keeps_its_response(url: str) -> None:
    """If this fails, httpx no longer has the reference cycle, or `leftovers` no longer finds it."""
    with httpx.Client(trust_env=False) as http, leftovers() as found:
        http.get(url)
    assert {type(one) for one in found} == {httpx.Request, httpx.Response}


def test_the_client_keeps_nothing_after_a_success_or_a_failure(url: str, refusing_url: str) -> None:
    with Client(refusing_url, url) as client, Client(refusing_url, timeout=0.05) as failing, leftovers() as found:
        assert [client.put("k", "v"), client.put("k", "v")] == [7, 7]
        with pytest.raises(Error, match="did not respond"):
            failing.put("k", "v")
    assert found == []


async def test_the_async_client_keeps_nothing_after_a_success_or_a_failure(url: str, refusing_url: str) -> None:
    async with AsyncClient(refusing_url, url) as client, AsyncClient(refusing_url, timeout=0.05) as failing:
        with leftovers() as found:
            assert [await client.put("k", "v"), await client.put("k", "v")] == [7, 7]
            with pytest.raises(Error, match="did not respond"):
                await failing.put("k", "v")
            await asyncio.sleep(0)  # The event loop refers to the last attempt until this task yields.
    assert found == []


def test_the_clients_of_the_commands_keep_nothing(url: str) -> None:
    with CommandClient(url) as client, http_client("token") as admin, leftovers() as found:
        assert client.read("/v1/kv").json() == {"revision": 7}
        assert admin.get(url).json() == {"revision": 7}
    assert found == []


def test_the_collector_closes_the_response_of_an_abandoned_generator(url: str) -> None:
    closed = []

    def stream(http: httpx.Client) -> Iterator[None]:
        with suppress(GeneratorExit), http.stream("GET", url):
            yield
        closed.append(True)

    with HttpClient(trust_env=False) as http, leftovers():
        cycle: list[object] = [generator := stream(http)]
        cycle.append(cycle)
        next(generator)
        del cycle, generator
        gc.collect(0)
    assert closed == [True]


async def test_the_archiver_keeps_no_page(url: str) -> None:
    async with aclosing(Members([url], lambda: "token")) as members:
        with leftovers() as found:
            assert await members.page(url) == PAGE
    assert found == []


def test_a_failed_call_leaves_the_traceback_of_the_applications_exception(url: str, refusing_url: str) -> None:
    with Client(url) as client:
        client.put("k", "v")  # After a quick response, the next attempt runs in this thread.
        client._calls = Calls([refusing_url], 0.5)
        try:
            raise KeyError("the application's")
        except KeyError as error:
            with pytest.raises(Error, match="did not respond"):
                client.put("k", "v")
            assert error.__traceback__ is not None  # noqa: PT017


def test_dropping_tracebacks_keeps_the_causes_and_ends_in_a_circular_chain() -> None:
    errors = [OSError("first"), OSError("second")]
    for error, cause in (errors, errors[::-1]):
        with pytest.raises(OSError, match=str(error)):
            raise error from cause
    drop_tracebacks(errors[0])
    assert [(error.__traceback__, error.__cause__) for error in errors] == [(None, errors[1]), (None, errors[0])]


def test_no_module_creates_a_plain_httpx_client() -> None:
    call = re.compile(r"httpx\.(Client|AsyncClient|request|stream|get|put|post|delete)\(")
    sources = [path for name in ("node", "operator") for path in (ROOT / name).rglob("*.py")]
    assert sources
    assert [path for path in sources if call.search(path.read_text())] == []
