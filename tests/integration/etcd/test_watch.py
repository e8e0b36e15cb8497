"""Tests etcd's Watch service against three members, through a real gRPC client."""

import base64
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.integration.support.shared_cluster import SharedCluster, eventually, frozen, shared_cluster
from tests.support.etcd_client import EtcdClient, Stream, status_of
from tests.support.metrics import metric
from tests.support.process_cluster import MemberProcess

from oarlock.api.etcd.watch_responses import FRAGMENT_BYTES

REQUIRE_LEADER = ("hasleader", "true")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    options = ("--watch-progress-ms", "200")
    with shared_cluster(tmp_path_factory.mktemp("watch"), "a", "b", "c", options=options) as shared:
        yield shared


@pytest.fixture
def client(cluster: SharedCluster) -> Iterator[EtcdClient]:
    """A client of a follower."""
    with EtcdClient(cluster.by_role()[1].client_url) as connected:
        yield connected


def watch(stream: Stream, prefix: bytes, **fields: Any) -> Any:
    stream.send(create_request={"key": prefix + b"/", "range_end": prefix + b"0", **fields})
    created = stream.receive()
    assert (created.created, created.canceled) == (True, False)
    return created


def fetch_metric(cluster: SharedCluster, member: MemberProcess, name: str) -> float:
    return metric(cluster.http.get(f"{member.ops_url}/metrics").text, name)


def test_watcher_receives_writes_of_both_apis_and_then_progress(cluster: SharedCluster, client: EtcdClient) -> None:
    first = client.call("Put", key=b"both/a", value=b"1").header.revision
    stream = client.stream("Watch")
    assert watch(stream, b"both", prev_kv=True).header.revision >= first
    lease = client.call("LeaseGrant", ID=-5, TTL=60).ID
    client.call("Put", key=b"both/a", value=b"2", lease=lease)
    cluster.http.delete(f"{cluster.urls[0]}/v1/kv/both/a").raise_for_status()
    (put,), (deleted,) = stream.receive().events, stream.receive().events
    assert (put.kv.value, put.kv.version, put.kv.lease, put.prev_kv.value) == (b"2", 2, -5, b"1")
    assert (deleted.type, deleted.kv.mod_revision, deleted.prev_kv.lease) == (deleted.DELETE, first + 2, -5)

    unrelated = client.call("Put", key=b"unrelated").header.revision
    stream.send(progress_request={})
    requested = stream.receive()
    assert (requested.watch_id, requested.header.revision) == (-1, unrelated)
    watch_id = watch(stream, b"both", progress_notify=True).watch_id
    periodic = stream.receive(seconds=8)  # The default interval is ten seconds.
    assert (periodic.watch_id, periodic.header.revision, list(periodic.events)) == (watch_id, unrelated, [])


def test_json_gateway_streams_events_after_the_request_has_ended(cluster: SharedCluster, client: EtcdClient) -> None:
    key = base64.b64encode(b"gateway").decode()
    with cluster.http.stream("POST", f"{cluster.urls[0]}/v3/watch", json={"create_request": {"key": key}}) as response:
        results = (json.loads(line)["result"] for line in response.iter_lines())
        assert next(results)["created"]
        client.call("Put", key=b"gateway")
        assert next(results)["events"][0]["kv"]["key"] == key


def test_fragments_of_two_watchers_on_one_stream_are_not_interleaved(client: EtcdClient) -> None:
    keys = [b"fragments/%d" % n for n in range(8)]
    for key in keys:
        client.call("Put", key=key, value=bytes(500_000))
    stream = client.stream("Watch")
    for _ in range(2):
        watch(stream, b"fragments", prev_kv=True, fragment=True)
    client.call("DeleteRange", key=b"fragments/", range_end=b"fragments0")
    responses = [stream.receive() for _ in range(6)]
    assert [one.fragment for one in responses] == [True, True, False] * 2
    assert sorted([[one.watch_id for one in responses[at : at + 3]] for at in (0, 3)]) == [[0] * 3, [1] * 3]
    assert [event.prev_kv.key for one in responses for event in one.events] == keys * 2
    assert max(one.ByteSize() for one in responses) <= FRAGMENT_BYTES


@pytest.mark.long
def test_huge_revision_is_one_response_and_does_not_hold_up_heartbeats(cluster: SharedCluster) -> None:
    leader, *followers = cluster.by_role()
    with EtcdClient(leader.client_url) as client:
        for group in range(4):
            puts = [{"request_put": {"key": b"huge/%d/%d" % (group, n), "value": bytes(100)}} for n in range(5000)]
            nested = [{"request_txn": {"success": puts[at : at + 70]}} for at in range(0, len(puts), 70)]
            for at in range(0, len(nested), 50):
                client.call("Txn", success=nested[at : at + 50])
        streams = [client.stream("Watch") for _ in range(4)]
        for stream in streams:
            term = watch(stream, b"huge", prev_kv=True).header.raft_term
        deleted = client.call("DeleteRange", key=b"huge/", range_end=b"huge0")
        for stream in streams:
            response = stream.receive(seconds=60)
            assert (len(response.events), response.header.revision) == (20_000, deleted.header.revision)
            assert response.ByteSize() > FRAGMENT_BYTES
    assert [fetch_metric(cluster, member, "oarlock_raft_term") for member in (leader, *followers)] == [term] * 3


def test_watcher_that_stops_reading_keeps_its_position_until_compaction(cluster: SharedCluster) -> None:
    member = cluster.by_role()[1]
    small_window = (("grpc.http2.bdp_probe", 0),)
    with EtcdClient(member.client_url) as client, EtcdClient(member.client_url, options=small_window) as slow:
        resumed, overtaken, reading = slow.stream("Watch"), slow.stream("Watch"), client.stream("Watch")
        for stream in (resumed, overtaken, reading):
            watch(stream, b"slow")
        revisions = []
        for _ in range(20):
            revisions.append(client.call("Put", key=b"slow/a", value=bytes(200_000)).header.revision)
            assert reading.receive().events[0].kv.mod_revision == revisions[-1]
        assert fetch_metric(cluster, member, "oarlock_watchers_stalled") == 2

        received: list[int] = []
        while len(received) < len(revisions):
            received += [event.kv.mod_revision for event in resumed.receive().events]
        assert received == revisions

        client.call("Compact", revision=revisions[-1], physical=True)
        received = []
        while not (response := overtaken.receive()).canceled:
            received += [event.kv.mod_revision for event in response.events]
        assert (received, response.compact_revision) == (revisions[: len(received)], revisions[-1])
    eventually(lambda: fetch_metric(cluster, member, "oarlock_watchers") == 0)


def test_a_watch_that_requires_a_leader_can_resume_just_after_the_leader_was_killed(tmp_path: Path) -> None:
    with shared_cluster(tmp_path, "a", "b", options=("--election-timeout-ms", "20000")) as pair:
        leader, survivor = pair.by_role()
        with EtcdClient(survivor.client_url) as client:
            revision = client.call("Put", key=b"resumed/a").header.revision
            client.call("Range", key=b"resumed/a")  # After this read, the survivor has applied the write.
            leader.kill()
            eventually(lambda: "etcdserver: no leader" in client.call("Status").errors)
            stream = client.stream("Watch", REQUIRE_LEADER)
            watch(stream, b"resumed", start_revision=revision)
            assert [event.kv.key for event in stream.receive().events] == [b"resumed/a"]


def test_only_streams_that_require_a_leader_end_without_one(cluster: SharedCluster) -> None:
    leader, member, other = cluster.by_role()
    no_leader = ("UNAVAILABLE", "etcdserver: no leader")
    with EtcdClient(member.client_url) as client:
        strict, tolerant = client.stream("Watch", REQUIRE_LEADER), client.stream("Watch")
        watch(strict, b"leader")
        watch(tolerant, b"leader")
        with frozen(leader, other):
            assert status_of(strict.receive) == no_leader
            assert status_of(client.stream("Watch", REQUIRE_LEADER).receive) == no_leader
        eventually(lambda: not client.call("Status").errors)
        client.call("Put", key=b"leader/a")
        assert [event.kv.key for event in tolerant.receive().events] == [b"leader/a"]
