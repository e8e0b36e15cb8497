"""Rule 53 (fair sharing): a burst of etcd's calls waits as long as the cluster completes earlier writes."""

import asyncio

import pytest
from tests.simulation.infrastructure.process import LIMITS
from tests.simulation.scripted import running_cluster

from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.memory_sizes import tuning_for
from oarlock.runtime.replica.types import NO_CLIENT
from oarlock.runtime.sharing import write_admission
from oarlock.runtime.sharing.usage import NO_CONNECTION

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


class Call:
    """Implements the part of `api.rpc.Call` that a put uses."""

    certificate_name, account, client = None, NO_CONNECTION, NO_CLIENT

    def __init__(self):
        self.metadata, self.listener, self.ended, self.error = {}, None, False, None

    def reply(self, message):
        self.finish()

    def finish(self, error=None):
        self.ended, self.error = True, error

    def disconnect(self):
        self.ended = True
        self.listener.on_cancel()


def start_puts(cluster, member, count, size=0, **fields):
    async def start(node):
        calls = [Call() for _ in range(count)]
        for number, call in enumerate(calls):
            request = pb.PutRequest(key=b"%s-%d" % (member.name.encode(), number), value=bytes(size), **fields)
            member.etcd.methods["/etcdserverpb.KV/Put"].start(call, request.SerializeToString())
        await asyncio.sleep(0)
        return calls

    return cluster.on(member, start)


def errors(cluster, calls, seconds):
    cluster.until(lambda: all(call.ended for call in calls), seconds)
    return {call.error.message for call in calls if call.error is not None}


@pytest.fixture
def cluster(monkeypatch):
    """Each member completes one write of its clients for each round trip of 0.1 s."""
    with running_cluster(seed=1, admission_seconds=0.8 * LIMITS.request_seconds) as made:
        assert not errors(made, start_puts(made, made.leader, 1), 5)
        made.network.delay = lambda: 0.05
        monkeypatch.setattr(write_admission, "LARGEST_SHARE", 1.0)
        monkeypatch.setattr("oarlock.runtime.driver.SECONDS_PER_STEP", 1.0)
        yield made


@pytest.mark.parametrize("prev_kv", [False, True], ids=["without a task", "in a task"])
def test_a_burst_outlasts_the_request_timeout(cluster, prev_kv):
    before, started_at = cluster.leader.node.revision, cluster.now
    calls = [call for member in cluster.members for call in start_puts(cluster, member, 50, prev_kv=prev_kv)]
    assert not errors(cluster, calls, 30)
    assert cluster.now - started_at > 9
    assert cluster.leader.node.revision == before + 150


def test_a_burst_fails_soon_after_the_cluster_stops_completing_writes(cluster):
    leader = cluster.leader
    calls = start_puts(cluster, leader, 200)
    cluster.sleep(6)
    assert not errors(cluster, [call for call in calls if call.ended], 0)
    leader.node.driver.state.applier.halt()
    assert "etcdserver: too many requests" in errors(cluster, calls, 10)


def test_the_writes_of_a_client_that_has_left_stop_waiting(cluster):
    leader = cluster.leader
    calls = start_puts(cluster, leader, 200, prev_kv=True)
    for call in calls:
        leader.loop.call_soon(call.disconnect)
    cluster.sleep(4.5)
    assert not leader.node.driver.admission.waiting


@pytest.mark.slow
def test_a_long_round_trip_does_not_let_a_member_send_more_than_its_part_of_the_leaders_limit():
    with running_cluster(seed=1) as cluster:
        cluster.network.delay = lambda: 0.03
        follower = cluster.followers[0]
        assert not errors(cluster, start_puts(cluster, follower, 1), 5)
        follower.node.driver.admission._round_trip_seconds = 0.1
        follower.node.driver.admission.free_seconds = 0
        start_puts(cluster, follower, 12, 1 << 20)
        assert 6 << 20 < follower.node.driver.replica.writes.in_flight_bytes < 9 << 20


def test_a_leader_with_little_memory_limits_forwarded_writes_and_keeps_space_for_its_own():
    """The sizes are those of the smallest memory limit, divided by 256."""
    names = ("in_flight_bytes", "forwarded_bytes", "uncommitted_bytes", "replication_bytes")
    sizes = {name: getattr(tuning_for(256 << 20), name) // 256 for name in names}
    with running_cluster(seed=1, prepare=lambda made: made.members[0].settings.update(sizes)) as cluster:
        leader, *followers = cluster.members
        if cluster.leader is not leader:
            cluster.transfer(leader)
        assert not errors(cluster, [start_puts(cluster, member, 1)[0] for member in cluster.members], 5)
        for follower in followers:
            follower.disk.hung = True
        calls = [call for follower in followers for call in start_puts(cluster, follower, 20, 4000)]
        cluster.sleep(0.2)
        driver = leader.node.driver
        forwarded_bytes = driver.replica.writes.in_flight_bytes
        assert sizes["uncommitted_bytes"] < forwarded_bytes <= sizes["forwarded_bytes"]
        calls += start_puts(cluster, leader, 20, 4000)
        cluster.sleep(0.1)
        assert forwarded_bytes < driver.replica.writes.in_flight_bytes <= sizes["in_flight_bytes"]
        assert driver.core.uncommitted_bytes < forwarded_bytes + 4000
        for follower in followers:
            follower.disk.unhang()
        assert not errors(cluster, calls, 10)
