"""Rule 8 (outcomes): errors that follow a write, incomplete requests, and headers that would corrupt a value."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from tests.support.in_process_member import TOKEN, RunningMember, running_member
from tests.support.raw_http import DATE, Connection, Port

from oarlock.api.client_port import ClientApp
from oarlock.api.peer_port import PeerApp
from oarlock.runtime.admin import freeze
from oarlock.runtime.errors import RequestError
from oarlock.service.consensus import Consensus
from oarlock.service.errors import ServiceError

PUT = b"PUT /v1/kv/k HTTP/1.1\r\nhost: x\r\n"
CHUNKED = b"transfer-encoding: chunked\r\n\r\n"


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path / "data") as running:
        yield running


@pytest.fixture
def port(member: RunningMember) -> Port:
    return Port(ClientApp(member.node, member.limits, member.counts))


@pytest.fixture
def lagging(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the member behave like a follower that does not apply the leader's result in time."""

    async def lag(_: Consensus, revision: int) -> None:
        raise ServiceError("timeout", "this member lags", retryable=True)

    monkeypatch.setattr(Consensus, "wait_for_revision", lag)


async def test_a_request_followed_by_garbage_gets_its_own_response(member: RunningMember, port: Port) -> None:
    (response,) = await port.exchange(PUT + "content-length: 5\r\n\r\nGrüße".encode())
    assert (response.status, response.headers[b"connection"]) == (201, b"close")
    assert (await member.client.get("/v1/kv/k")).content == "Grüße".encode()[:5]


async def test_a_request_that_was_rejected_early_gets_no_second_response(port: Port) -> None:
    connection = Connection(port)
    connection.send(b"PUT /v1/kv/k?nonsense=1 HTTP/1.1\r\nhost: x\r\n" + CHUNKED)
    await port.settle()
    connection.send(b"zz\r\n")
    assert [response.problem["code"] for response in await connection.finish()] == ["unknown_parameter"]


async def test_an_incomplete_admin_request_changes_nothing(member: RunningMember) -> None:
    assert (await member.peer.post("/admin/tokens", json={"name": "web", "read": ["a"]})).status_code == 201
    port = Port(PeerApp(member.node, member.limits, member.counts))
    head = b"DELETE /admin/tokens/web HTTP/1.1\r\nhost: x\r\nauthorization: Bearer %s\r\n" % TOKEN.encode()
    (response,) = await port.exchange(head + CHUNKED + b"zz\r\n")
    assert response.problem["outcome"] == "not_applied"
    (response,) = await port.exchange(head + CHUNKED + b"0\r\n\r\n")
    assert response.status == 204, "the token still existed"


@pytest.mark.usefixtures("lagging")
@pytest.mark.parametrize(
    ("body", "headers", "expected"),
    [
        ({"then": [{"put": "k", "value": "v"}, {"get": "k"}]}, {}, ("unknown", False)),
        ({"then": [{"put": "k", "value": "v"}, {"get": "k"}]}, {"idempotency-key": "a"}, ("unknown", True)),
        ({"then": [{"delete": "absent"}, {"get": "k"}]}, {}, ("not_applied", True)),
    ],
)
async def test_transaction_whose_reads_fail_reports_the_correct_outcome(
    member: RunningMember, body: dict[str, Any], headers: dict[str, str], expected: tuple[str, bool]
) -> None:
    problem = (await member.client.post("/v1/txn", json=body, headers=headers)).json()
    assert (problem["outcome"], problem["retryable"]) == expected


@pytest.mark.usefixtures("lagging")
async def test_an_error_after_entering_the_queue_of_a_lock_is_unknown(member: RunningMember) -> None:
    assert (await member.client.post("/v1/locks/a", json={"ttl_seconds": 60})).status_code == 201
    wait = {"ttl_seconds": 60, "wait_seconds": 5}
    problem = (await member.client.post("/v1/locks/a", json=wait, headers={"idempotency-key": "a"})).json()
    assert (problem["code"], problem["outcome"]) == ("timeout", "unknown")


async def test_a_command_that_leaves_no_change_is_not_applied(member: RunningMember) -> None:
    await member.client.post("/v1/locks/a", json={"ttl_seconds": 60})
    held = await member.client.post("/v1/locks/a", json={"ttl_seconds": 60, "wait_seconds": 0.01})
    unmatched = await member.client.delete("/v1/kv/absent", headers={"if-match": "*"})
    assert (held.json()["code"], held.json()["outcome"]) == ("held", "not_applied")
    assert (unmatched.status_code, unmatched.json()["outcome"]) == (412, "not_applied")


async def test_a_freeze_that_another_request_takes_over_is_unknown(member: RunningMember) -> None:
    node = member.node
    assert node.cluster_id is not None
    await freeze.freeze(node.lifecycle, "first", node.cluster_id, None)
    await asyncio.wait_for(node.freeze("second", node.cluster_id), 20)
    with pytest.raises(RequestError) as refused:
        await freeze.wait_until_frozen(node.lifecycle, "first", was_frozen=False)
    assert refused.value.outcome == "unknown"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("rest", "status"),
    [
        (b"content-range: bytes 0-2/9\r\ncontent-length: 3\r\n\r\nabc", 400),
        (b"transfer-encoding: gzip, chunked\r\n\r\n3\r\nabc\r\n0\r\n\r\n", 501),
        (b"transfer-encoding: gzip\r\n" + CHUNKED + b"3\r\nabc\r\n0\r\n\r\n", 501),
        (b"content-encoding: gzip\r\ncontent-encoding: identity\r\ncontent-length: 3\r\n\r\nabc", 415),
    ],
)
async def test_a_partial_or_encoded_body_is_rejected(
    member: RunningMember, port: Port, rest: bytes, status: int
) -> None:
    (response,) = await port.exchange(PUT + rest)
    assert (response.status, response.problem["outcome"], response.headers[b"date"]) == (status, "not_applied", DATE)
    assert (await member.client.get("/v1/kv/k")).status_code == 404


async def test_a_trailer_does_not_act_as_a_header(member: RunningMember, port: Port) -> None:
    await member.client.put("/v1/kv/k", content=b"old")
    (response,) = await port.exchange(PUT + CHUNKED + b"3\r\nnew\r\n0\r\nif-none-match: *\r\n\r\n")
    assert response.status == 200


async def test_whitespace_after_a_header_value_is_ignored(port: Port) -> None:
    (response,) = await port.exchange(PUT + b"idempotency-key: a \t\r\ncontent-length: 3 \r\n\r\nabc")
    assert response.status == 201


@pytest.mark.parametrize("body", [b"", b" \r\n"])
async def test_a_transaction_without_a_body_is_rejected(member: RunningMember, body: bytes) -> None:
    assert (await member.client.post("/v1/txn", content=body)).status_code == 400
    assert (await member.client.post("/v1/txn", content=b"{}")).json()["succeeded"]


@pytest.mark.parametrize("resource", ["locks", "elections"])
async def test_the_error_for_a_long_name_states_the_limit(member: RunningMember, resource: str) -> None:
    longest = await member.client.post(f"/v1/{resource}/{'n' * 1519}", json={"ttl_seconds": 60})
    too_long = await member.client.post(f"/v1/{resource}/{'n' * 1520}", json={"ttl_seconds": 60})
    assert (longest.status_code, too_long.status_code) == (201, 400)
    assert "the limit is 1519" in too_long.json()["detail"]


async def test_a_half_closed_long_poll_that_need_not_wait_gets_its_response(member: RunningMember, port: Port) -> None:
    await member.client.put("/v1/kv/k", content=b"v")
    connection = Connection(port)
    connection.send(b"GET /v1/kv/k?wait_revision=0 HTTP/1.1\r\nhost: x\r\n\r\n")
    await asyncio.sleep(0)  # The request now waits for its read barrier.
    (response,) = await connection.finish()
    assert (response.status, response.body) == (200, b"v")
