"""Tests `oarlock.testing.isolated` with an application that is created once, as an imported module would be."""

import asyncio
import math
import socket
from collections.abc import Iterator
from pathlib import Path

import httpx
import pytest
from fastapi import FastAPI
from fastapi.testclient import TestClient
from tests.support.process_cluster import free_ports
from tests.support.waiting import async_wait_until

import oarlock
from oarlock import Error, Machine, Member, NotYet, Value, command, query
from oarlock.embedded import ThreadedMember
from oarlock.embedded.events import MemberAdded
from oarlock.testing import isolated


class Counter(Machine):
    count: Value[int] = Value(0)

    @command
    def add(self) -> int:
        self.count.set(self.count.get() + 1)
        return self.count.get()

    @command
    def add_soon(self) -> None:
        self.context.after(0.01, Counter.add)

    @command
    def expect(self, count: int) -> int:
        if self.count.get() < count:
            raise NotYet
        return self.count.get()

    @query
    def current(self) -> int:
        return self.count.get()


class Application:
    def __init__(self, home: Path) -> None:
        self.home, urls = home, [f"https://127.0.0.1:{port}/raft" for port in free_ports(3)]
        production = {"join": urls, "bootstrap": False, "ca_file": home / "absent", "hold_cluster_version": True}
        member = self.member = Member(Counter, name="a", data_dir=home, url=urls[1], timeout=60, **production)
        self.threaded, self.waiting = member.in_thread(f"127.0.0.1:{free_ports(1)[0]}"), member.waiting(math.inf)
        self.app = FastAPI(lifespan=member.lifespan)
        self.app.mount("/raft", member.asgi)
        self.app.add_exception_handler(Error, oarlock.problem)

        @self.app.post("/add")
        async def add() -> list[int]:
            await member.ready(60)
            counts = [await member.do(Counter.add), await member.query(Counter.current)]
            async with member.read() as state:
                return [*counts, state.current()]


@pytest.fixture(scope="module")
def application(tmp_path_factory: pytest.TempPathFactory) -> Application:
    return Application(tmp_path_factory.mktemp("production"))


@pytest.fixture
def counter(application: Application, monkeypatch: pytest.MonkeyPatch) -> Iterator[ThreadedMember[Counter]]:
    """Isolates the member, and checks that the test has used neither the network nor the real data directory."""
    used = []

    def forbid(*arguments: object, **_: object) -> None:
        used.append(arguments)
        raise OSError("an isolated member must not use the network")

    for owner, name in ((socket.socket, "bind"), (socket.socket, "connect"), (socket, "getaddrinfo")):
        monkeypatch.setattr(owner, name, forbid)
    monkeypatch.setenv("OARLOCK_CA_FILE", str(application.home / "absent"))
    with isolated(application.member) as counter:
        yield counter
    assert (used, list(application.home.iterdir())) == ([], [])


def test_routes_work_with_and_without_the_lifespan(application: Application, counter: ThreadedMember[Counter]) -> None:
    assert TestClient(application.app).post("/add").json() == [1, 1, 1]
    for count in (2, 3):
        with TestClient(application.app) as client:
            assert client.post("/add").json() == [count] * 3
            assert client.get("/raft/admin/status").status_code == 503
    assert TestClient(application.app).post("/add").json() == [4, 4, 4]
    assert counter.query(Counter.current) == 4


async def test_every_call_works_in_an_async_test(application: Application, counter: ThreadedMember[Counter]) -> None:
    member = application.member
    async with httpx.AsyncClient(transport=httpx.ASGITransport(application.app), base_url="http://test") as client:
        assert (await client.post("/add")).json() == [1, 1, 1]
    assert [await member.once("key").do(Counter.add) for _ in range(2)] == [2, 2]
    watch = member.watch_query(Counter.current)
    assert await anext(watch) == 2
    await member.do(Counter.add_soon)
    assert (await application.waiting.do(Counter.expect, 3), await anext(watch)) == (3, 3)
    await watch.aclose()
    await async_wait_until(lambda: counter._inspect(lambda node: node.metrics.live_queries) == 0)
    assert await member.failed_timers.retry_all() == 0
    assert await member.snapshot() > 0
    assert [(peer.id, peer.leader) for peer in member.members] == [(member.id, True)]
    for change in (member.leave, member.transfer):
        with pytest.raises(Error, match="only voter"):
            await change()
    async with member.read() as state:
        await asyncio.sleep(0)
        with pytest.raises(RuntimeError, match="do not `await`"):
            state.current()


@pytest.mark.usefixtures("counter")
async def test_the_end_of_the_lifespan_ends_endless_calls(application: Application) -> None:
    member = application.member
    async with member.lifespan():
        events, watch = member.events(), member.watch_query(Counter.current)
        await anext(events), await anext(watch)
        pending = asyncio.gather(anext(watch), application.waiting.do(Counter.expect, 1), return_exceptions=True)
    assert [error.code for error in await pending] == ["stopping", "stopping"]
    assert MemberAdded(member.id, True) in [event async for event in events]
    async with member.lifespan():
        await member.do(Counter.add_soon)
        assert await application.waiting.do(Counter.expect, 1) == 1


@pytest.mark.usefixtures("counter")
def test_members_in_threads_are_isolated_too(application: Application) -> None:
    assert application.threaded.do(Counter.add) == 1
    created_later = application.member.in_thread("127.0.0.1:1")
    for count, threaded in enumerate((application.threaded, created_later), 2):
        with threaded:
            assert threaded.do(Counter.add) == count
            with threaded.read() as state:
                assert state.current() == count
            with pytest.raises(Error, match="only voter"):
                threaded.leave()


def test_a_failing_test_leaves_nothing_behind(application: Application) -> None:
    for member in (application.member, application.threaded):
        with pytest.raises(ZeroDivisionError), isolated(member) as counter:
            _ = 1 / (counter.do(Counter.add) - 1)
        assert not counter._runner.settings.data_dir.exists()
        with pytest.raises(Error, match="has stopped"):
            counter.start().do(Counter.add)
        with pytest.raises(Error, match=r"not been started.*oarlock\.testing\.isolated"):
            asyncio.run(application.member.do(Counter.add))


def test_misuse_is_explained_and_the_real_member_still_starts(tmp_path: Path) -> None:
    member = Member(Counter, name="a", data_dir=tmp_path, url=f"http://127.0.0.1:{free_ports(1)[0]}")
    with pytest.raises(TypeError, match="LocalMember"), isolated(Counter):
        pass
    with isolated(member), pytest.raises(RuntimeError, match="already isolated"), isolated(member):
        pass
    with member.in_thread(), pytest.raises(RuntimeError, match="already running"), isolated(member):
        pass
