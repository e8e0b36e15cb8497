"""Tests live queries on real members, over HTTP, with both clients, and on embedded members."""

import asyncio
import json
import threading
from collections.abc import Iterator
from contextlib import aclosing, closing
from pathlib import Path

import httpx
import pytest
from tests.integration.api.support import oarlock
from tests.integration.support import threaded_members
from tests.integration.support.shared_cluster import SharedCluster, eventually, shared_cluster
from tests.support import board_machine
from tests.support.board_machine import Board, Score
from tests.support.in_process_member import until
from tests.support.process_cluster import MemberProcess, cluster

from oarlock import Error, MachineError, Rejected
from oarlock.client import AsyncClient, Client
from oarlock.service.live import hub

OPTIONS = ("--machine", f"{board_machine.__file__}:Board")


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with shared_cluster(tmp_path_factory.mktemp("board"), "a", "b", "c", options=OPTIONS) as running:
        with Client(running.urls, timeout=60) as client:
            client.do("note", name="started", text="yes")
        yield running


def open_queries(shared: SharedCluster, member: MemberProcess) -> float:
    lines = shared.http.get(f"{member.ops_url}/metrics").text.splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("oarlock_live_queries "))


def test_follower_streams_events_with_heartbeats_and_a_final_error(shared: SharedCluster) -> None:
    follower, headers = shared.by_role()[1], {"accept": "text/event-stream", "oarlock-heartbeat": "1"}
    url = f"{follower.client_url}/v1/queries/inverse?player=1"
    with Client(shared.urls, timeout=60) as client:
        client.do("set", player=1, points=2)
        plain = shared.http.get(url).json()
        with shared.http.stream("GET", url, headers=headers) as response:
            assert response.headers["content-type"] == "text/event-stream"
            lines = response.iter_lines()
            assert [next(lines), next(lines)] == [f"id: {plain['revision']}", "event: result"]
            assert json.loads(next(lines).removeprefix("data: ")) == plain
            assert "event: progress" in lines
            client.do("set", player=1, points=4)
            assert "event: result" in lines
            assert json.loads(next(lines).removeprefix("data: "))["result"] == 0.25
            client.do("set", player=1, points=0)
            *_, kind, problem, _ = lines
    assert (kind, json.loads(problem.removeprefix("data: "))["code"]) == ("event: problem", "machine_error")
    eventually(lambda: open_queries(shared, follower) == 0)


def test_reader_of_large_results_gets_complete_messages_and_skips_some(shared: SharedCluster) -> None:
    url, size = f"{shared.by_role()[1].client_url}/v1/queries/text", 4 << 20
    request = {"json": {"name": "large"}, "headers": {"accept": "application/x-ndjson"}}
    with Client(shared.urls, timeout=60) as client:
        client.do("note", name="large", text="x", times=size)
        with shared.http.stream("POST", url, **request) as response:
            for text in "abc":
                client.do("note", name="large", text=text)
            shared.http.post(url, json={"name": "started"})  # The follower has now applied all three commands.
            results = (message["result"] for message in map(json.loads, response.iter_lines()) if "result" in message)
            assert [next(results), next(results)] == ["x" * size, "c"]


def test_clients_yield_typed_results_and_raise_rejections(shared: SharedCluster) -> None:
    async def watch_asynchronously() -> None:
        async with AsyncClient(shared.urls, timeout=60) as client:
            scores = client.watch_query(Board.between, 20, stop=30)
            async with aclosing(scores):
                assert await anext(scores) == []
                await client.do("set", player=21, points=2)
                assert await anext(scores) == [Score(21, 2)]

    shared.runner.run(watch_asynchronously())
    with Client(shared.urls, timeout=60) as client:
        assert next(client.watch_query("between", start=20, stop=30)) == [{"player": 21, "points": 2}]
        inverses = client.watch_query(Board.inverse, 21)
        assert next(inverses) == 0.5
        client.do("set", player=21, points=None)
        for results in (inverses, client.watch_query(Board.inverse, 21)):
            with pytest.raises(Rejected) as rejected:
                next(results)
            assert rejected.value.code == "unknown_player"
        with pytest.raises(Error) as unknown:
            next(client.watch_query("missing"))
        assert unknown.value.code == "no_such_query"
        with pytest.raises(TypeError, match="is a @command"):
            client.watch_query(Board.set, 1, 1)
    eventually(lambda: not any(open_queries(shared, member) for member in shared.cluster.members.values()))


def test_client_resumes_on_another_member_without_repeating_a_result(shared: SharedCluster) -> None:
    serving, *others = shared.by_role()
    with Client([member.client_url for member in (serving, *others)], timeout=60) as client:
        points = client.watch_query(Board.points, 40)
        with closing(points):
            assert next(points) is None
            assert open_queries(shared, serving) == 1
            serving.kill()

            def change_after_the_reconnect() -> None:
                eventually(lambda: any(open_queries(shared, member) for member in others), seconds=60)
                client.do("set", player=40, points=1)

            writer = threading.Thread(target=change_after_the_reconnect)
            writer.start()
            assert next(points) == 1
            writer.join()
    serving.start()


@pytest.mark.long
async def test_revoked_or_expired_token_ends_the_live_query(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a", options=OPTIONS) as running, asyncio.timeout(120):
        url = running.members["a"].client_url
        async with AsyncClient(url, timeout=60) as client:
            await client.do("note", name="started", text="yes")
            anonymous = client.watch_query(Board.players)
            await anext(anonymous)
            code, token, errors = await oarlock(running, "auth", "enable")
            assert code == 0, errors
            with pytest.raises(Error, match="token"):
                await anext(anonymous)
        headers = {"authorization": f"Bearer {token.strip()}"}
        async with httpx.AsyncClient(base_url=url, headers=headers, trust_env=False, timeout=60) as admin:
            for name, options in (("revoked", {}), ("expiring", {"ttl_seconds": 5})):
                issued = await admin.post("/v1/tokens", json={"name": name, "call": ["players"], **options})
                async with AsyncClient(url, token=issued.raise_for_status().json()["token"], timeout=60) as client:
                    players = client.watch_query(Board.players)
                    assert await anext(players) == 0
                    if name == "revoked":
                        with pytest.raises(Error, match="may not call best"):
                            await anext(client.watch_query(Board.best))
                        (await admin.delete(f"/v1/tokens/{name}")).raise_for_status()
                    with pytest.raises(Error) as ended:
                        await anext(players)
                    assert ended.value.code == "unauthenticated"


@pytest.mark.long
def test_threaded_follower_watches_through_an_outage_until_it_stops(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(hub, "NO_LEADER_SECONDS", 0.0)
    with threaded_members.cluster(tmp_path, 2, machine=Board) as (leader, follower):
        metrics = follower._runner.running_node().metrics
        best = follower.watch_query(Board.best)
        assert next(best) is None
        leader.do(Board.set, 1, 5)
        assert next(best) == Score(1, 5)
        with closing(follower.watch_query(Board.players)) as players:
            assert (next(players), metrics.live_queries) == (1, 2)
        threaded_members.until(lambda: metrics.live_queries <= 1)
        with threaded_members.paused(leader):
            threaded_members.until(lambda: metrics.live_queries == 0)
        leader.do(Board.set, 2, 6)
        assert next(best) == Score(2, 6)
        threading.Timer(0.1, follower.stop).start()
        with pytest.raises(Error) as ended:
            next(best)
        assert ended.value.code == "stopping"


async def test_embedded_member_yields_separate_copies_and_raises_query_errors(tmp_path: Path) -> None:
    member = threaded_members.configured(tmp_path, threaded_members.local_urls(1), machine=Board)
    async with member.lifespan(), asyncio.timeout(40):
        node = member._runner.running_node()
        await until(node, lambda: node.status().state == "Idle")
        await node.bootstrap("test", "test", 1)  # No server hosts the member, so it cannot bootstrap itself.
        member._runner.joined = True
        await member.do(Board.set, 1, 2)
        first, second = member.watch_query(Board.between, 0, 9), member.watch_query(Board.between, 0, 9)
        (await anext(first)).clear()
        assert await anext(second) == [Score(1, 2)]
        inverses = member.watch_query(Board.inverse, 1)
        assert await anext(inverses) == 0.5
        await member.do(Board.set, 1, 0)
        with pytest.raises(MachineError, match="ZeroDivisionError"):
            await anext(inverses)
        with pytest.raises(Rejected):
            await anext(member.watch_query(Board.inverse, 2))
        with pytest.raises(TypeError):
            member.watch_query(Board.set, 1, 1)
        await first.aclose()
        await second.aclose()
        assert member._runner.running_node().metrics.live_queries == 0
