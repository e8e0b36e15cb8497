"""Tests that an embedded member works until the application's requests have ended, and never blocks the shutdown."""

import asyncio
import math
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import httpx
import pytest
import uvicorn
from fastapi import FastAPI
from tests.integration.support.threaded_members import PATIENCE_SECONDS, configured, local_urls, until
from tests.support.clean_stops import has_stopped_cleanly

import oarlock
from oarlock import Machine, Member, NotYet, Value, command, query

PATHS = ("checkout", "wait", "watch", "events")


class Order(Machine):
    state: Value[str] = Value("new")

    @command
    def mark(self, state: str) -> None:
        self.state.set(state)

    @command
    def expect(self, state: str) -> None:
        if self.state.get() != state:
            raise NotYet

    @query
    def current(self) -> str:
        return self.state.get()


def shop(member: Member[Order], started: list[str], paid: threading.Event) -> FastAPI:
    app = FastAPI(lifespan=member.lifespan)
    app.mount("/raft", member.asgi)
    app.add_exception_handler(oarlock.Error, oarlock.problem)

    @app.middleware("http")  # With this middleware, the member's streams do not run in the server's own tasks.
    async def record(request, call_next):
        started.append(request.url.path[1:])
        return await call_next(request)

    @app.get("/checkout")
    async def checkout() -> str:
        await asyncio.to_thread(paid.wait)
        await asyncio.sleep(0.3)  # A member that does not wait for this request has stopped by now.
        await member.ready()
        await asyncio.gather(member.waiting(30).do(Order.expect, "paid"), member.do(Order.mark, "paid"))
        return await member.query(Order.current)

    @app.get("/wait")
    async def wait() -> None:
        await member.waiting(math.inf).do(Order.expect, "never")

    @app.get("/watch")
    async def watch() -> list[str]:
        return [state async for state in member.watch_query(Order.current)]

    @app.get("/events")
    async def events() -> int:
        return len([event async for event in member.events()])

    return app


@pytest.mark.parametrize("has_peer", [False, True])
def test_member_works_until_the_requests_of_the_application_have_ended(tmp_path: Path, has_peer: bool) -> None:
    urls, started, paid = local_urls(2, "/raft"), [], threading.Event()
    member = configured(tmp_path, urls[:1], machine=Order)
    peer = configured(tmp_path, urls, 1, machine=Order).in_thread()
    address = httpx.URL(urls[0])
    server = uvicorn.Server(uvicorn.Config(shop(member, started, paid), port=address.port, log_config=None))
    with ThreadPoolExecutor(1 + len(PATHS)) as pool, httpx.Client(timeout=PATIENCE_SECONDS, trust_env=False) as http:
        serving = pool.submit(server.run)
        try:
            until(lambda: member._server._reached and member._runner.joined)
            if has_peer:
                peer.start()
                peer.ready(PATIENCE_SECONDS)
                peer.waiting(30).do(Order.expect, "new")
            checkout, wait, watch, events = (pool.submit(http.get, address.join(f"/{path}")) for path in PATHS)
            until(lambda: set(started) >= set(PATHS))
            server.should_exit = True

            assert [one.result().json()["code"] for one in (wait, watch)] == ["stopping", "stopping"]
            assert events.result().status_code == 200
            if has_peer:
                until(lambda: [one.id for one in peer.members if one.leader] == [peer.id])
            paid.set()
            assert checkout.result().json() == "paid"
            serving.result(PATIENCE_SECONDS)
            assert has_stopped_cleanly(tmp_path / "m0")
        finally:
            paid.set()
            server.should_exit = server.force_exit = True
            peer.stop()
