"""A request's failure ends only that request, whereas a fault of the log, the state or Raft halts the member.

`served_pair` and `running_member` fail a test whose member has halted.
"""

import asyncio
import errno
import json
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NoReturn
from unittest.mock import patch

import httpx
import pytest
from tests.integration.support.served_cluster import ServedMember, eventually, served_pair
from tests.support import raw_http2
from tests.support.in_process_member import RunningMember, running_member
from tests.support.reader_slots import no_reader_slots

from oarlock.api.http.fast_path import FastRequest
from oarlock.api.rpc import Code
from oarlock.client import uuid7
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv import encode_put
from oarlock.kv.leases.lessor import Lessor, TimeLeft, encode_lease_request
from oarlock.machine.apply import ApplyJob
from oarlock.machine.errors import ReaderUnavailable
from oarlock.peers import transport
from oarlock.peers.messages import Forward
from oarlock.raft.core import Core
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.storage.wal import Wal

Pair = tuple[ServedMember, ServedMember]
OVERLOADED = (429, "overloaded", True, "not_applied")
SHORTAGES: dict[str, Callable[[], Exception]] = {
    "memory": MemoryError,
    "file descriptors": lambda: OSError(errno.EMFILE, "Too many open files"),
    "threads": lambda: RuntimeError("can't start new thread"),
    "read transactions": ReaderUnavailable,
}


def raising(create: Callable[[], Exception] = MemoryError) -> Callable[..., NoReturn]:
    def fail(*_: object, **__: object) -> NoReturn:
        raise create()

    return fail


def problem_of(response: httpx.Response) -> tuple[int, str, bool, str]:
    problem = response.json()
    return response.status_code, problem["code"], problem["retryable"], problem["outcome"]


@contextmanager
def reported_failures() -> Iterator[list[BaseException]]:
    loop, failures = asyncio.get_running_loop(), list[BaseException]()
    previous = loop.get_exception_handler()
    loop.set_exception_handler(lambda _, details: failures.append(details["exception"]))
    try:
        yield failures
    finally:
        loop.set_exception_handler(previous)


@pytest.fixture
async def pair(tmp_path: Path) -> AsyncIterator[Pair]:
    async with served_pair(tmp_path, request_seconds=4) as members:
        yield members


@pytest.fixture
async def http(pair: Pair) -> AsyncIterator[httpx.AsyncClient]:
    """A client of the leader."""
    async with httpx.AsyncClient(base_url=pair[0].url, trust_env=False, verify=False, timeout=30) as client:
        (await client.put("/v1/kv/a", content=b"1")).raise_for_status()
        yield client


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path) as running:
        yield running


async def call(member: ServedMember, method: str, request: Any) -> raw_http2.Response:
    async with raw_http2.connect(member.ports[0]) as client:
        return await client.complete(f"/etcdserverpb.KV/{method}", raw_http2.message(request.SerializeToString()))


async def flushed(node: Node) -> None:
    """Waits until reads need a slot, which they do not while the last writes share a transaction."""
    await eventually(lambda: not node.environment.pending.entries)


async def next_event(lines: AsyncIterator[str]) -> dict[str, Any]:
    async for message in (json.loads(line) async for line in lines if line):
        if "code" in message or message.get("events"):
            return dict(message)
    raise AssertionError("The watch has ended without an error.")


def watch(http: httpx.AsyncClient, **query: object) -> Any:
    return http.stream("GET", "/v1/watch", params={"key": "a", **query}, headers={"accept": "application/x-ndjson"})


# -- a lack of reader slots -------------------------------------------------------------------------------------------


async def test_lack_of_reader_slots_fails_reads_and_keepalives(pair: Pair, http: httpx.AsyncClient) -> None:
    leader, follower = pair
    lease = (await http.post("/v1/leases", json={"ttl_seconds": 60})).json()["lease"]
    await flushed(leader.node)
    with no_reader_slots(leader.node.environment):
        for path in ("/v1/kv/a", "/v1/kv?prefix=a", "/v1/locks/job", f"/v1/leases/{lease}"):
            assert problem_of(await http.get(path)) == OVERLOADED
        for url in (leader.url, follower.url):
            assert problem_of(await http.post(f"{url}/v1/leases/{lease}/keepalive")) == OVERLOADED
        failed = await call(leader, "Range", pb.RangeRequest(key=b"a"))
        assert (failed.code, failed.outcome) == (Code.RESOURCE_EXHAUSTED, "not_applied")
        assert (await http.post("/v3/kv/range", json={"key": "YQ=="})).json()["code"] == Code.RESOURCE_EXHAUSTED
        assert (await http.get(f"{follower.url}/v1/kv/a")).text == "1"
    assert (await http.get("/v1/kv/a")).text == "1"
    assert (await http.post(f"{follower.url}/v1/leases/{lease}/keepalive")).status_code == 200


@pytest.mark.slow
async def test_background_work_waits_for_a_reader_slot(pair: Pair, http: httpx.AsyncClient) -> None:
    """Checkpoints, watches, the expiry of leases and the housekeeping need slots, and writes do not."""
    node = pair[0].node
    assert node.driver is not None
    async with watch(http) as stream:
        with no_reader_slots(node.environment), patch.object(node.driver.state.applier, "_may_share", lambda: False):
            assert (await http.put("/v1/kv/a?ttl_seconds=1", content=b"2")).is_success
            checkpoint = asyncio.create_task(node.driver.state.checkpoints.take())
            await asyncio.sleep(1.5)
            assert not checkpoint.done()
        await checkpoint
        lines = stream.aiter_lines()
        assert [(await next_event(lines))["events"][0]["type"] for _ in range(2)] == ["put", "delete"]


async def test_failed_waiter_leaves_the_queue(pair: Pair, http: httpx.AsyncClient) -> None:
    """The entry would otherwise last as long as its client renews the lease."""
    lease = (await http.post("/v1/leases", json={"ttl_seconds": 60})).json()["lease"]
    (await http.post("/v1/locks/job", json={"ttl_seconds": 60})).raise_for_status()
    with patch("oarlock.service.kv.locks.entry_before", raising(ReaderUnavailable)):
        failed = await http.post("/v1/locks/job", json={"lease": lease, "wait_seconds": 60})
    assert problem_of(failed) == (429, "overloaded", False, "unknown")
    assert (await http.get("/v1/locks/job")).json()["queue"] == []
    assert pair[0].node.metrics.lock_waiters == 0


# -- the outcome of a write -------------------------------------------------------------------------------------------


async def test_write_that_fails_before_its_proposal_is_not_applied(pair: Pair, http: httpx.AsyncClient) -> None:
    revision = pair[0].node.revision
    for resource, create in SHORTAGES.items():
        with patch.object(Node, "submit", raising(create)):
            for size in (1, 100_000):  # Only the small write takes the fast path.
                failed = await http.put("/v1/kv/a", content=bytes(size))
                assert problem_of(failed) == OVERLOADED
                assert resource in failed.json()["detail"]
            put = await call(pair[0], "Put", pb.PutRequest(key=b"a"))
            assert (put.code, put.outcome) == (Code.RESOURCE_EXHAUSTED, "not_applied")
            assert (await http.post("/v3/kv/put", json={"key": "YQ=="})).json()["code"] == Code.RESOURCE_EXHAUSTED
    with patch("oarlock.runtime.replica.proposals.encode_batch", raising()):
        assert problem_of(await http.put("/v1/kv/a")) == OVERLOADED
    assert pair[0].node.revision == revision


async def test_write_that_fails_after_its_proposal_has_an_unknown_outcome(pair: Pair, http: httpx.AsyncClient) -> None:
    revision = pair[0].node.revision
    with (
        patch("oarlock.service.kv.keys.put_result", raising()),
        patch("oarlock.service.txn.transactions._finish_put", raising()),
        patch("oarlock.api.etcd.kv.step_response", raising()),
    ):
        for size in (1, 100_000):
            assert problem_of(await http.put("/v1/kv/a", content=bytes(size))) == (429, "overloaded", False, "unknown")
            failed = await http.put("/v1/kv/a", content=bytes(size), headers={"idempotency-key": uuid7()})
            assert problem_of(failed) == (429, "overloaded", True, "unknown")
        for prev_kv in (True, False):  # Only the second call takes the fast path.
            put = await call(pair[0], "Put", pb.PutRequest(key=b"a", prev_kv=prev_kv))
            assert (put.code, put.outcome) == (Code.UNAVAILABLE, "unknown")
        assert (await http.post("/v3/kv/put", json={"key": "YQ=="})).json()["code"] == Code.UNAVAILABLE
    assert pair[0].node.revision == revision + 7


async def test_forwarded_write_is_sent_again_after_a_lack_of_memory(pair: Pair, http: httpx.AsyncClient) -> None:
    encode, failures = transport.encode_message, [MemoryError()]

    def encode_or_fail(message: Any) -> bytes:
        if isinstance(message, Forward) and failures:
            raise failures.pop()
        return encode(message)

    with patch.object(transport, "encode_message", encode_or_fail):
        assert (await http.put(f"{pair[1].url}/v1/kv/a", content=b"2")).is_success
    assert not failures


# -- code that runs inside the driver's iteration ---------------------------------------------------------------------


class BrokenWaiter:
    set_result = set_exception = raising()

    def done(self) -> bool:
        return False


async def test_broken_waiter_does_not_affect_the_other_requests_of_its_batch(member: RunningMember) -> None:
    node, question = member.node, encode_lease_request(TimeLeft(1))
    command = node.auth.state.build_command(0, encode_put(b"a", b"1"))
    with reported_failures() as failures:
        node.submit(command, BrokenWaiter(), grows=True)
        node.read_for(BrokenWaiter())
        node.ask_leader_for(question, BrokenWaiter())
        await asyncio.gather(node.propose(command.payload), node.read(), node.ask_leader(question))
        with patch("oarlock.runtime.replica.proposals.encode_batch", raising()):
            node.submit(command, BrokenWaiter(), grows=True)
            with pytest.raises(RequestError, match="out of memory"):
                await node.propose(command.payload)
    assert len(failures) == 4


@pytest.mark.slow
async def test_request_times_out_if_its_error_cannot_be_encoded(http: httpx.AsyncClient) -> None:
    with reported_failures() as failures:
        with patch.object(FastRequest, "set_result", raising()):
            puts = [asyncio.create_task(http.put("/v1/kv/a")) for _ in range(2)]
            await eventually(lambda: len(failures) == 2)
        cancel, calls = FastRequest.cancel, iter([raising(), FastRequest.cancel])
        with patch.object(FastRequest, "cancel", lambda request, msg: next(calls, cancel)(request)):
            (done,), (unanswered,) = await asyncio.wait(puts, timeout=20, return_when=asyncio.FIRST_COMPLETED)
        unanswered.cancel()
    assert problem_of(done.result())[1:] == ("timeout", False, "unknown")


async def test_broken_subscriber_does_not_affect_the_others(member: RunningMember) -> None:
    node, notified = member.node, list[str]()

    def leave() -> None:
        node.unsubscribe(leave)

    for subscriber in (raising(), leave, lambda: notified.append("applied")):
        node.subscribe(subscriber)
    node.clients.on_change += [raising(), lambda: notified.append("changed")]
    with reported_failures() as failures:
        await node.propose(encode_put(b"a", b"1"))
        node.lifecycle.notify_changed()
    del node.on_applied[:], node.clients.on_change[-2:]
    assert (notified, len(failures)) == (["applied", "changed"], 2)


async def test_failed_leader_request_fails_alone(pair: Pair, http: httpx.AsyncClient) -> None:
    lease = (await http.post("/v1/leases", json={"ttl_seconds": 60})).json()["lease"]
    for member in pair:
        with pytest.raises(RequestError, match="failed unexpectedly"):
            await member.node.ask_leader(b"not a lease request")
        with patch.object(Lessor, "handle_request", raising()):
            assert problem_of(await http.post(f"{member.url}/v1/leases/{lease}/keepalive")) == OVERLOADED
        assert (await http.post(f"{member.url}/v1/leases/{lease}/keepalive")).status_code == 200


async def test_keepalive_waits_for_an_entry_that_could_not_be_previewed(pair: Pair, http: httpx.AsyncClient) -> None:
    leader, follower = pair
    assert leader.node.driver is not None
    lease = (await http.post("/v1/leases", json={"ttl_seconds": 60})).json()["lease"]
    core = leader.node.driver.core
    with patch.object(Lessor, "on_committed", raising()):
        async with leader.node.driver.state.applier.paused():
            revocation = asyncio.create_task(http.delete(f"/v1/leases/{lease}"))
            await eventually(lambda: core.commit_index > leader.node.environment.applied.index)
            keepalive = asyncio.create_task(http.post(f"{follower.url}/v1/leases/{lease}/keepalive"))
            await eventually(lambda: leader.node.driver._leader_requests.deferred)
        assert ((await revocation).status_code, (await keepalive).status_code) == (204, 404)


@pytest.mark.parametrize("target", ["sender.Sender._send_matches", "topics.Matcher.advance"])
async def test_watch_that_lacks_memory_ends_and_can_resume(http: httpx.AsyncClient, target: str) -> None:
    async with watch(http) as stream:
        with patch(f"oarlock.service.watch.{target}", raising()):
            revision = (await http.put("/v1/kv/a", content=b"2")).headers["oarlock-revision"]
            ended = await next_event(stream.aiter_lines())
    assert (ended["code"], ended["retryable"]) == ("overloaded", True)
    async with watch(http, **{"from": revision}) as stream:
        assert (await next_event(stream.aiter_lines()))["events"][0]["value"] == "2"


# -- faults that must halt the member ---------------------------------------------------------------------------------


@pytest.mark.parametrize("resource", ["memory", "a bug"])
@pytest.mark.parametrize(
    ("owner", "method"), [(ApplyJob, "run"), (Core, "propose"), (Core, "persisted"), (Wal, "append")]
)
async def test_fault_of_the_state_or_raft_or_the_log_halts(pair: Pair, owner: type, method: str, resource: str) -> None:
    leader, follower = pair
    with patch.object(owner, method, raising(SHORTAGES.get(resource, ValueError))):
        write = leader.node.propose(encode_put(b"a", b"1"))
        await eventually(lambda: leader.failures)
    assert write.cancel() or write.exception().outcome == "unknown"
    assert leader.node.driver.halted
    follower.node.driver.halt()
    leader.failures.clear()
    follower.failures.clear()
