"""The handshake rejects members of other scopes and second processes (rules 38 and 39), on real sockets."""

import dataclasses

import pytest
from msgspec.structs import replace
from tests.support.transport_harness import FAST, TestMember, ask, meet, open_raw, running, until

from oarlock.peers.client import HandshakeRejected
from oarlock.peers.handshake import HandshakeKind
from oarlock.raft.types import Member

ROUTES = {
    HandshakeKind.CONTROL: "/raft/stream?kind=control",
    HandshakeKind.DATA: "/raft/stream?kind=data",  # It also carries forwarded requests.
    HandshakeKind.HELLO: "/raft/hello",
    HandshakeKind.SNAPSHOT: f"/raft/snapshot/{'0' * 64}",
}


def receives_from(member: TestMember, other: TestMember) -> bool:
    return any(one.node_id == other.id and len(one.incoming) == 2 for one in member.transport.statuses())


async def connect(*members: TestMember) -> None:
    await meet(*members)
    await until(
        lambda: all(receives_from(a, b) for a in members for b in members if a is not b), "all streams are open"
    )


@pytest.mark.parametrize(
    "foreign",
    [{"scope": "staging/c"}, {"scope": "", "peer_url": "http://c-1.c-peers.staging.svc:2380"}],
    ids=["explicit", "older release"],
)
async def test_another_scope_is_rejected_on_every_route_without_side_effects(foreign: dict[str, str]) -> None:
    a, b = TestMember("a", scope="prod/c"), TestMember("b", scope="prod/c")
    async with running(a, b):
        for kind, path in ROUTES.items():
            response = await ask(a, path, replace(b.handshake_to(a, kind), **foreign))
            assert (response.status_code, response.json()["code"]) == (409, "wrong_scope")
        assert (a.transport.statuses(), a.handshakes, a.events) == ([], {}, [("double", b.id)])
        assert a.transport.duplicates.recent == (b.id,)


async def test_an_idle_member_does_not_join_a_cluster_of_another_scope() -> None:
    a, idle = TestMember("a", scope="prod"), TestMember("b", scope="staging", cluster_id="")
    async with running(a, idle):
        response = await ask(idle, ROUTES[HandshakeKind.DATA], a.handshake_to(idle, HandshakeKind.DATA))
        assert (response.status_code, idle.cluster_id, idle.transport.duplicates.recent) == (409, "", ())


async def test_copy_with_a_removed_id_is_rejected_as_wrong_scope() -> None:
    a, copy = TestMember("a", scope="prod"), TestMember("b", scope="staging")
    a.tombstones.add(copy.id)
    async with running(a, copy):
        handshake = replace(copy.handshake_to(a, HandshakeKind.DATA), target_node_id="c-00")
        assert (await ask(a, ROUTES[HandshakeKind.DATA], handshake)).json()["code"] == "wrong_scope"


async def test_the_response_of_a_copy_that_checks_no_scope_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    """A pod of the copy may get the IP that a pod of the original had, and may run an older release."""
    monkeypatch.setattr(
        "oarlock.peers.handshake.in_other_scope", lambda own, other: False
    )  # on the accepting side only
    a, copy = TestMember("a", scope="prod/c"), TestMember("b", scope="staging/c")
    async with running(a, copy):
        with pytest.raises(HandshakeRejected, match="different scope"):
            await a.transport.dial(copy.member)
        assert a.handshakes == {}


@pytest.mark.parametrize("same_url", [False, True], ids=["older release at another URL", "same URL"])
async def test_a_second_process_is_rejected_while_the_first_is_connected(same_url: bool) -> None:
    options = dataclasses.replace(FAST, silence_seconds=30.0)  # A busy machine must not disconnect the first.
    a, b = TestMember("a", options=options), TestMember("b", process_id="first", options=options)
    second = {"process_id": "second"} if same_url else {"process_id": "", "peer_url": "http://127.0.0.1:9"}
    async with running(a, b):
        await connect(a, b)
        accepted = a.transport.counters.streams_accepted
        for kind, path in ROUTES.items():
            response = await ask(a, path, replace(b.handshake_to(a, kind), **second))
            assert (response.status_code, response.json()["code"]) == (409, "duplicate")
        assert a.transport.counters.streams_accepted == accepted
        assert a.handshakes[b.id].process_id == "first"
        assert a.events == [("connected", b.id)]


async def test_a_second_process_is_reported_once_and_stays_rejected_while_the_first_restarts() -> None:
    a, b = TestMember("a"), TestMember("b", process_id="first")
    async with running(a):
        async with running(b):
            await connect(a, b)
            second = TestMember("b", process_id="second")
            async with running(second):
                second.transport.set_peers([a.member])
                await until(lambda: a.transport.duplicates.recent == (b.id,), "the duplicate is reported")
                handshake = second.handshake_to(a, HandshakeKind.DATA)
        await until(lambda: not a.transport.statuses()[0].incoming, "the first process has gone")
        assert (await ask(a, ROUTES[HandshakeKind.DATA], handshake)).json()["code"] == "duplicate"
        restarted = TestMember("b", port=b.port, process_id="third")
        async with running(restarted):
            await connect(a, restarted)
        assert a.events.count(("double", b.id)) == 1


async def test_a_half_open_stream_does_not_delay_a_restarted_member() -> None:
    """After a power loss nobody closes the stream to the old process, but nothing arrives from that process."""
    a, b = TestMember("a"), TestMember("b", process_id="before")
    async with running(a):
        async with running(b):
            before = b.handshake_to(a, HandshakeKind.DATA)
        a.transport.set_peers([b.member])
        _, old = await open_raw(a, ROUTES[HandshakeKind.DATA], before)
        _, new = await open_raw(a, ROUTES[HandshakeKind.CONTROL], replace(before, kind="control", process_id="after"))
        await until(lambda: a.transport.statuses()[0].outgoing == ("control",), "the old process has no stream left")
        assert a.transport.duplicates.recent == ()
        old.close()
        new.close()


async def test_a_member_finds_the_process_that_has_its_id() -> None:
    first, second, other = TestMember("b", process_id="1"), TestMember("b", process_id="2"), TestMember("c")
    async with running(first, second, other):
        assert not await second.transport.runs_at(second.url), "it has reached itself"
        assert not await second.transport.runs_at(other.url)
        assert second.transport.duplicates.recent == ()
        assert await second.transport.runs_at(first.url)
        assert first.transport.duplicates.recent == (first.id,)
        with pytest.raises(HandshakeRejected, match="wrong_sender"):
            await second.transport.dial(Member(first.id, first.url, ""))
    assert not await _runs_at_after_stop(first.url)


async def _runs_at_after_stop(url: str) -> bool:
    moved = TestMember("b", process_id="3")
    async with running(moved):
        return await moved.transport.runs_at(url)
