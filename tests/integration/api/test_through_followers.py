"""Every call through a member that does not lead, and what a member says when nobody does."""

import asyncio
import pathlib
from collections.abc import AsyncIterator

import httpx
import pytest
import pytest_asyncio
from tests.support.process_cluster import MemberProcess, ProcessCluster, cluster

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def running(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[ProcessCluster]:
    root: pathlib.Path = tmp_path_factory.mktemp("followers")
    async with cluster(root, "a", "b", "c") as made:
        yield made


async def _split(running: ProcessCluster) -> tuple[MemberProcess, list[MemberProcess]]:
    leader = running.members[await running.leader()]
    return leader, [m for m in running.members.values() if m is not leader]


async def test_follower_forwards_writes_and_relays_the_response(running: ProcessCluster) -> None:
    leader, (one, other) = await _split(running)
    async with httpx.AsyncClient(trust_env=False, timeout=15) as http:
        created = await http.put(f"{one.client_url}/v1/kv/a", content=b"1")
        assert created.status_code == 201
        assert created.headers["oarlock-member"].startswith(f"{one.name}-")
        assert created.headers["oarlock-leader"].startswith(f"{leader.name}-")
        got = await http.get(f"{other.client_url}/v1/kv/a")
        assert (got.content, got.headers["etag"]) == (b"1", created.headers["etag"])
        late = await http.put(f"{other.client_url}/v1/kv/a", content=b"2", headers={"if-none-match": "*"})
        assert (late.status_code, late.json()["outcome"]) == (412, "not_applied")
        assert (await http.delete(f"{one.client_url}/v1/kv/a")).status_code == 204
        assert (await http.get(f"{other.client_url}/v1/kv/a")).status_code == 404


async def test_revision_header_from_a_follower_is_never_older_than_the_write(running: ProcessCluster) -> None:
    """`Oarlock-Revision` through a follower, which applies a write some time after its leader."""
    _, followers = await _split(running)
    async with httpx.AsyncClient(trust_env=False, timeout=15) as http:
        for number in range(10):
            url = f"{followers[number % 2].client_url}/v1/kv/revision"
            put = await http.put(url, content=b"x")
            late = await http.put(url, content=b"y", headers={"if-none-match": "*"})
            deleted = await http.delete(url)
            absent = await http.delete(url)
            assert [a.status_code for a in (put, late, deleted, absent)] == [201, 412, 204, 404]
            revision = put.json()["revision"]
            seen = [int(a.headers["oarlock-revision"]) for a in (put, late, deleted, absent)]
            assert seen == [revision, revision, revision + 1, revision + 1]


async def test_repeat_through_another_member_gets_the_first_result(running: ProcessCluster) -> None:
    """X2: the record is replicated, so it does not matter who is asked again."""
    leader, (one, other) = await _split(running)
    headers = {"idempotency-key": "order-7"}
    async with httpx.AsyncClient(trust_env=False, timeout=15) as http:
        responses = [
            await http.put(f"{m.client_url}/v1/kv/once", content=b"x", headers=headers) for m in (one, other, leader)
        ]
    assert [a.status_code for a in responses] == [201, 201, 201]
    assert len({a.json()["revision"] for a in responses}) == 1


async def test_batch_is_applied_once_and_read_through_any_member(running: ProcessCluster) -> None:
    leader, (one, other) = await _split(running)
    body, headers = {"writes": [{"increment": "merged", "ttl_seconds": 600}] * 1000}, {"idempotency-key": "merged"}
    async with httpx.AsyncClient(trust_env=False, timeout=15) as http:
        bodies = []
        for writer, reader in ((one, other), (other, leader), (leader, one)):
            bodies.append((await http.post(f"{writer.client_url}/v1/batch", json=body, headers=headers)).json())
            read = await http.post(f"{reader.client_url}/v1/batch", json={"reads": [{"get": "merged"}]})
            assert read.json()["results"][0]["value"] == "1000"
    assert [result["value"] for result in bodies[0]["results"]] == list(range(1, 1001))
    assert bodies[0] == bodies[1] == bodies[2]


async def test_client_that_half_closes_its_connection_gets_the_response_to_a_write(running: ProcessCluster) -> None:
    """As `nc -N`, socat and some proxies do; the answer takes a round of the cluster."""
    for member in running.members.values():
        for method, status in ((b"PUT", b"201"), (b"DELETE", b"204")):
            reader, writer = await asyncio.open_connection("127.0.0.1", member.ports[0])
            writer.write(method + b" /v1/kv/half HTTP/1.1\r\nhost: x\r\ncontent-length: 0\r\n\r\n")
            writer.write_eof()
            async with asyncio.timeout(15):
                assert (await reader.read()).startswith(b"HTTP/1.1 " + status)
            writer.close()


async def test_redirect_names_the_leader_and_can_be_followed(running: ProcessCluster) -> None:
    leader, (one, _) = await _split(running)
    async with httpx.AsyncClient(trust_env=False, timeout=15) as http:
        url = f"{one.client_url}/v1/kv/re%20direct?redirect=true"
        asked = await http.put(url, content=b"x")
        assert asked.status_code == 307
        assert asked.headers["location"] == f"{leader.client_url}/v1/kv/re%20direct?redirect=true"
        followed = await http.put(url, content=b"x", follow_redirects=True)
        assert followed.status_code == 201
        assert followed.headers["oarlock-member"].startswith(f"{leader.name}-")


async def test_admin_request_to_a_follower_returns_421_with_the_leader(running: ProcessCluster) -> None:
    leader, (one, _) = await _split(running)
    status = await running.status(one.name)
    configuration = status["configuration"]
    body = {"voters": configuration["voters"], "learners": [], "if_config": configuration["id"]}
    response = await running.http.put(f"{one.peer_url}/admin/configuration", json=body)
    assert response.status_code == 421
    assert response.json()["leader"].startswith(f"{leader.name}-")


async def test_member_without_a_quorum_serves_only_stale_reads_and_reports_outcomes(running: ProcessCluster) -> None:
    """Without a majority: stale reads answer, linearizable ones and writes do not, and no write is called failed that
    may yet happen (rule 8). The member stays ready, so that its clients get these answers."""
    leader, (one, other) = await _split(running)
    async with httpx.AsyncClient(trust_env=False, timeout=20) as http:
        await http.put(f"{leader.client_url}/v1/kv/kept", content=b"kept")
        await http.get(f"{one.client_url}/v1/kv/kept")
        leader.kill()
        other.kill()
        stale = await http.get(f"{one.client_url}/v1/kv/kept?consistency=stale")
        assert (stale.status_code, stale.content) == (200, b"kept")
        read = await http.get(f"{one.client_url}/v1/kv/kept")
        assert read.status_code in (503, 504)
        assert read.json()["outcome"] == "not_applied"
        write = await http.put(f"{one.client_url}/v1/kv/kept", content=b"lost?")
        assert write.status_code in (503, 504)
        assert write.json()["outcome"] == ("unknown" if write.status_code == 504 else "not_applied")
        leader.start()
        other.start()
        await running.leader()
        after = await http.get(f"{one.client_url}/v1/kv/kept")
        assert after.status_code == 200
        if write.json()["outcome"] == "not_applied":
            assert after.content == b"kept"
