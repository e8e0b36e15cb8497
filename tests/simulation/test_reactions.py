"""On an idle cluster, a client waits only for messages and syncs, and never for a timer (safety rule 62).

Computation takes no virtual time, and every message and sync takes a fixed time. The limits are therefore exact.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from tests.simulation.infrastructure import http_exchange, query_threads
from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import Call, ScriptedCluster, running_cluster

from oarlock import Machine, NotYet, Value, command, query
from oarlock.embedded.events import Committed, follow
from oarlock.typed import TypedMachine

HOP, SYNC = 0.0003, 0.0002  # in seconds; both are shorter than any timer
COMMIT = 2 * HOP + SYNC
PAUSES = (0.031, 0.047, 0.113, 0.023, 0.359, 0.071)  # Each reaction is repeated at different phases of the timers.
ROLES = pytest.mark.parametrize("hops", [0, 1], ids=["leader", "follower"])


class Mailbox(Machine):
    letter: Value[str] = Value("")

    @command
    def post(self, letter: str) -> None:
        self.letter.set(letter)

    @command
    def take(self) -> str:
        if not (letter := self.letter.get()):
            raise NotYet
        self.letter.set("")
        return letter

    @query
    def peek(self) -> str:
        return self.letter.get()


@contextmanager
def steady_cluster(size: int = 3, machine=None, **settings) -> Iterator[ScriptedCluster]:
    with (
        patch.object(http_exchange, "TURN_SECONDS", (0, 0)),
        patch.object(query_threads, "DELAYS", (0,)),
        running_cluster(1, size, machine, **settings) as cluster,
    ):
        cluster.network.delay = lambda: HOP
        for member in cluster.members:
            member.disk.write_seconds = lambda: SYNC
        cluster.sleep(5)
        yield cluster


@pytest.fixture
def cluster() -> Iterator[ScriptedCluster]:
    with steady_cluster() as running:
        yield running


@pytest.fixture
def mailbox() -> Iterator[ScriptedCluster]:
    with steady_cluster(machine=lambda _: TypedMachine(Mailbox)) as running:
        yield running


def member_at(cluster: ScriptedCluster, hops: int) -> Process:
    """Returns the leader, or a member that is one message away from it."""
    return cluster.followers[0] if hops else cluster.leader


def rounds(cluster: ScriptedCluster) -> Iterator[int]:
    for number, seconds in enumerate(PAUSES):
        cluster.sleep(seconds)
        yield number


def expect_within(cluster: ScriptedCluster, seconds: float, condition: Callable[[], object]) -> None:
    started_at = cluster.now
    cluster.until(condition)
    assert cluster.now - started_at <= seconds + 1e-6


def expect_success(cluster: ScriptedCluster, seconds: float, call: Call) -> Call:
    expect_within(cluster, seconds, lambda: call.response)
    assert call.status < 300, call.json
    return call


def expect_line(cluster: ScriptedCluster, seconds: float, stream: Call, **fields: object) -> None:
    def has_arrived() -> bool:
        return any(fields.items() <= one.items() for line in stream.lines for one in line.get("events", [line]))

    expect_within(cluster, seconds, has_arrived)


def open_stream(cluster: ScriptedCluster, member: Process, target: str) -> Call:
    return cluster.send(member, "GET", target, accept="application/x-ndjson")


@ROLES
def test_write_and_read(cluster: ScriptedCluster, hops: int) -> None:
    member = member_at(cluster, hops)
    for _ in rounds(cluster):
        put = expect_success(cluster, COMMIT + 2 * hops * HOP, cluster.send(member, "PUT", "/v1/kv/key", b"value"))
        own_write = f"/v1/kv/key?consistency=stale&min_revision={put.json['revision']}"
        expect_success(cluster, 0, cluster.send(member, "GET", own_write))
        expect_success(cluster, 2 * HOP, cluster.send(member, "GET", "/v1/kv/key"))


@pytest.mark.parametrize("size", [3, 5])
@pytest.mark.parametrize(("writer_hops", "watcher_hops"), [(0, 0), (0, 1), (1, 0), (1, 1)])
def test_event(size: int, writer_hops: int, watcher_hops: int) -> None:
    with steady_cluster(size) as cluster:
        writer = cluster.followers[1] if writer_hops else cluster.leader
        watch = open_stream(cluster, member_at(cluster, watcher_hops), "/v1/watch?prefix=key")
        for number in rounds(cluster):
            cluster.send(writer, "PUT", f"/v1/kv/key{number}", b"value")
            expect_line(cluster, COMMIT + (writer_hops + watcher_hops) * HOP, watch, key=f"key{number}")


def test_watcher_that_arrives_while_a_write_is_being_committed(cluster: ScriptedCluster) -> None:
    for number in rounds(cluster):
        cluster.sleep(0.2)  # The leader forgets the previous watcher.
        cluster.send(cluster.leader, "PUT", f"/v1/kv/key{number}", b"value")
        cluster.sleep(COMMIT - HOP / 2)
        watch = open_stream(cluster, cluster.followers[0], "/v1/watch?prefix=key")
        expect_line(cluster, 2 * HOP, watch, key=f"key{number}")
        watch.disconnect()


def test_first_event_after_an_election() -> None:
    with steady_cluster(5) as cluster:
        watches = {member: open_stream(cluster, member, "/v1/watch?prefix=key") for member in cluster.followers}
        cluster.sleep(1)
        cluster.leader.kill()
        cluster.until(lambda: cluster.leader.node.driver.core.noop_committed)
        watch = next(watch for member, watch in watches.items() if member is not cluster.leader)
        cluster.sleep(2 * COMMIT)
        cluster.send(cluster.leader, "PUT", "/v1/kv/key", b"value")
        expect_line(cluster, COMMIT + HOP, watch, key="key")


def acquire(cluster: ScriptedCluster, member: Process, **fields: object) -> Call:
    return cluster.send(member, "POST", "/v1/locks/name", {"ttl_seconds": 60, "wait_seconds": 30, **fields})


def release(cluster: ScriptedCluster, member: Process, held: Call) -> Call:
    return cluster.send(member, "DELETE", "/v1/locks/name", if_match=f'"{held.json["token"]}"')


@ROLES
def test_lock_and_unlock(cluster: ScriptedCluster, hops: int) -> None:
    member, write_seconds = member_at(cluster, hops), COMMIT + 2 * hops * HOP
    for _ in rounds(cluster):
        held = expect_success(cluster, write_seconds, acquire(cluster, member))
        expect_success(cluster, write_seconds, release(cluster, member, held))


@ROLES
def test_handover_of_a_lock(cluster: ScriptedCluster, hops: int) -> None:
    """The waiter sees the release, and then confirms its hold with a write."""
    held = cluster.finish(acquire(cluster, cluster.leader))
    for seconds in PAUSES:
        waiting = acquire(cluster, member_at(cluster, hops))
        cluster.sleep(seconds)
        release(cluster, cluster.leader, held)
        held = expect_success(cluster, 2 * COMMIT + 3 * hops * HOP, waiting)


@ROLES
def test_keepalives_in_a_row(cluster: ScriptedCluster, hops: int) -> None:
    target = f"/v1/leases/{cluster.lease_key('key', 60)}/keepalive"
    for _ in range(3):
        expect_success(cluster, (2 + 2 * hops) * HOP, cluster.send(member_at(cluster, hops), "POST", target))


@pytest.mark.parametrize(("hops", "heartbeat_seconds"), [(0, 0.1), (1, 0.1), (0, 1.0)])
def test_expiry_of_a_lease(hops: int, heartbeat_seconds: float) -> None:
    """The TTL starts when the grant is committed. The event loop's timers are rounded up by a millisecond."""
    timing = {"heartbeat_seconds": heartbeat_seconds, "election_timeout_seconds": 10 * heartbeat_seconds}
    with steady_cluster(**timing) as cluster:
        watch = open_stream(cluster, member_at(cluster, hops), "/v1/watch?prefix=key")
        for number in rounds(cluster):
            cluster.lease_key(f"key{number}", 2)
            cluster.sleep(2 - COMMIT)
            assert cluster.has_key(f"key{number}")
            expect_line(cluster, 0.001 + 2 * COMMIT + hops * HOP, watch, key=f"key{number}", type="delete")


@pytest.mark.parametrize("cause", ["slow network", "batch", "pause"])
def test_expiry_waits_for_a_keepalive_that_has_reached_the_leader(cluster: ScriptedCluster, cause: str) -> None:
    """Rule 29 (lease timing)."""
    leader, other = cluster.leader, cluster.lease_key("other", 60)
    for number in rounds(cluster):
        cluster.network.delay = lambda: HOP
        lease = cluster.lease_key(f"key{number}", 2)
        cluster.network.delay = lambda: HOP if cause == "batch" else 0.02
        cluster.sleep(1.7 if cause == "pause" else 1.97)
        for _ in range(2 * (cause == "batch")):
            cluster.send(leader, "POST", f"/v1/leases/{other}/keepalive")
        cluster.sleep(0.001)
        keepalive = cluster.send(member_at(cluster, cause == "pause"), "POST", f"/v1/leases/{lease}/keepalive")
        if cause == "pause":
            cluster.pause(leader, 0.45)
        assert cluster.finish(keepalive).status == 200


def test_steady_keepalives_of_other_leases_delay_an_expiry_by_at_most_two_batches(cluster: ScriptedCluster) -> None:
    other = cluster.lease_key("other", 60)
    cluster.lease_key("key", 1)
    end = cluster.now + 1 + 2 * (0.05 + 0.01)
    while cluster.now < end:
        for _ in range(2):
            cluster.send(cluster.leader, "POST", f"/v1/leases/{other}/keepalive")
        cluster.sleep(0.004)
    assert not cluster.has_key("key")


@ROLES
def test_live_query(mailbox: ScriptedCluster, hops: int) -> None:
    results = open_stream(mailbox, member_at(mailbox, hops), "/v1/queries/peek")
    for number in rounds(mailbox):
        mailbox.send(mailbox.leader, "POST", "/v1/commands/post", {"letter": f"{number}"})
        expect_line(mailbox, COMMIT + hops * HOP, results, result=f"{number}")


@ROLES
def test_waiting_command(mailbox: ScriptedCluster, hops: int) -> None:
    for seconds in PAUSES:
        waiting = mailbox.send(member_at(mailbox, hops), "POST", "/v1/commands/take?wait_seconds=30", {})
        mailbox.sleep(seconds)
        mailbox.send(mailbox.leader, "POST", "/v1/commands/post", {"letter": "hello"})
        assert expect_success(mailbox, 2 * COMMIT + 3 * hops * HOP, waiting).json["result"] == "hello"


@ROLES
def test_event_of_an_embedded_member(mailbox: ScriptedCluster, hops: int) -> None:
    member, indices = member_at(mailbox, hops), []

    async def subscribe() -> None:
        async for event in follow(SimpleNamespace(running_node=lambda: member.node, draining=False)):
            if isinstance(event, Committed):
                indices.append(event.index)

    subscriber = member.loop.create_task(subscribe())
    for _ in rounds(mailbox):
        index = mailbox.leader.node.driver.core.last_index + 1
        mailbox.send(mailbox.leader, "POST", "/v1/commands/post", {"letter": f"{index}"})
        expect_within(mailbox, COMMIT + hops * HOP, lambda index=index: indices[-1] == index)
    assert indices == sorted(set(indices))
    member.loop.call_soon(subscriber.cancel)
    mailbox.until(lambda: not member.node.on_applied)
