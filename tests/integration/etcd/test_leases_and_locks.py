"""Tests etcd's Lease, Lock and Election services against three members, and that /v1 sees the same objects."""

from collections.abc import Iterator

import pytest
from tests.integration.support.shared_cluster import SharedCluster, eventually, shared_cluster
from tests.support.etcd_client import EtcdClient, status_of

from oarlock.api.etcd.leases import MAX_PENDING_KEEPALIVES
from oarlock.service.kv.leases import PAGE_SIZE


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with shared_cluster(tmp_path_factory.mktemp("leases"), "a", "b", "c") as shared:
        yield shared


@pytest.fixture
def client(cluster: SharedCluster) -> Iterator[EtcdClient]:
    """A client of a follower."""
    with EtcdClient(cluster.by_role()[1].client_url) as connected:
        yield connected


def grant(client: EtcdClient, seconds: int = 60) -> int:
    return client.call("LeaseGrant", TTL=seconds).ID


@pytest.mark.parametrize("lease", [7, -1, -(1 << 63), (1 << 63) - 1])
def test_lease_with_a_chosen_id_can_be_used_and_revoked(client: EtcdClient, lease: int) -> None:
    granted = client.call("LeaseGrant", ID=lease, TTL=60)
    assert (lease, 60) == (granted.ID, granted.TTL)
    assert granted.header.revision >= 1
    exists = ("FAILED_PRECONDITION", "etcdserver: lease already exists")
    assert status_of(client.call, "LeaseGrant", ID=lease, TTL=60) == exists
    client.call("Put", key=b"leased", lease=lease)
    found = client.call("LeaseTimeToLive", ID=lease, keys=True)
    assert (found.ID, found.grantedTTL, list(found.keys)) == (lease, 60, [b"leased"])
    assert 0 < found.TTL < 60
    assert lease in [one.ID for one in client.call("LeaseLeases").leases]

    client.call("LeaseRevoke", ID=lease)
    assert client.call("Range", key=b"leased").count == 0
    assert client.call("LeaseTimeToLive", ID=lease).TTL == -1
    assert status_of(client.call, "LeaseRevoke", ID=lease) == ("NOT_FOUND", "etcdserver: requested lease not found")


def test_ttl_is_raised_to_the_minimum_and_rejected_above_the_maximum(client: EtcdClient) -> None:
    assert [client.call("LeaseGrant", TTL=ttl).TTL for ttl in (-5, 0, 1, 9_000_000_000)] == [2, 2, 2, 9_000_000_000]
    assert status_of(client.call, "LeaseGrant", TTL=9_000_000_001) == (
        "OUT_OF_RANGE",
        "etcdserver: too large lease TTL",
    )


def test_keepalives_are_answered_in_order_beyond_the_limit_of_pending_ones(client: EtcdClient) -> None:
    ttls = {grant(client, 60): 60, grant(client, 90): 90, 123456: 0}
    requested = list(ttls) * MAX_PENDING_KEEPALIVES
    stream = client.stream("LeaseKeepAlive")
    for lease in requested:
        stream.send(ID=lease)
    stream.end_requests()
    assert [(response.ID, response.TTL) for response in stream.call] == [(one, ttls[one]) for one in requested]


def test_lists_of_keys_and_leases_are_complete_beyond_one_page(client: EtcdClient) -> None:
    lease, keys = grant(client), [b"many/%05d" % number for number in range(PAGE_SIZE + 100)]
    for first in range(0, len(keys), 100):
        client.call("Txn", success=[{"request_put": {"key": key, "lease": lease}} for key in keys[first : first + 100]])
    assert list(client.call("LeaseTimeToLive", ID=lease, keys=True).keys) == keys
    granted = {future.result().ID for future in [client.start("LeaseGrant", TTL=600) for _ in keys]}
    assert granted <= {one.ID for one in client.call("LeaseLeases").leases}


def test_lock_excludes_the_holders_of_both_apis(cluster: SharedCluster, client: EtcdClient) -> None:
    url = f"{cluster.urls[0]}/v1/locks/shared"
    token = cluster.http.post(url, json={"ttl_seconds": 60}).raise_for_status().json()["token"]
    lease = grant(client)
    waiting = client.start("Lock", name=b"shared", lease=lease)
    eventually(lambda: len(cluster.entries("shared")) == 2)
    assert not waiting.done()

    cluster.http.delete(url, headers={"If-Match": f'"{token}"'}).raise_for_status()
    key = waiting.result().key
    assert key == b"shared/%x" % lease
    assert cluster.http.post(url, json={"ttl_seconds": 60}).status_code == 409
    client.call("Unlock", key=key)
    assert cluster.entries("shared") == []
    client.call("Unlock", key=key)


def test_waiter_leaves_the_queue_if_it_cancels_or_loses_its_lease(cluster: SharedCluster, client: EtcdClient) -> None:
    client.call("Lock", name=b"queue")
    lease = grant(client)
    canceled, expired = client.start("Lock", name=b"queue"), client.start("Lock", name=b"queue", lease=lease)
    eventually(lambda: len(cluster.entries("queue")) == 3)
    canceled.cancel()
    client.call("LeaseRevoke", ID=lease)
    assert status_of(expired.result) == ("UNKNOWN", "mutex: session is expired")
    eventually(lambda: len(cluster.entries("queue")) == 1)


@pytest.mark.parametrize("key", [b"ordinary", b"ordinary/0x1f", b"ordinary/-1"])
def test_unlock_rejects_a_key_of_another_form(client: EtcdClient, key: bytes) -> None:
    client.call("Put", key=key)
    assert status_of(client.call, "Unlock", key=key)[0] == "INVALID_ARGUMENT"
    assert client.call("Range", key=key).count == 1


def test_unlock_keeps_an_ordinary_key_that_looks_like_a_queue_key(client: EtcdClient) -> None:
    client.call("Put", key=b"users/1f")
    client.call("Unlock", key=b"users/1f")
    assert client.call("Range", key=b"users/1f").count == 1


def test_election_passes_from_one_candidate_to_the_next(client: EtcdClient) -> None:
    assert status_of(client.call, "Leader", name=b"vote") == ("UNKNOWN", "election: no leader")
    first = client.call("Campaign", name=b"vote", lease=grant(client), value=b"one").leader
    observer = client.stream("Observe")
    observer.send(name=b"vote")
    observer.end_requests()
    leader = observer.receive().kv
    assert (leader.key, leader.value, leader.create_revision, leader.lease) == (
        first.key,
        b"one",
        first.rev,
        first.lease,
    )

    second = client.start("Campaign", name=b"vote", lease=grant(client), value=b"two")
    client.call("Proclaim", leader=first, value=b"still one")
    assert observer.receive().kv.value == client.call("Leader", name=b"vote").kv.value == b"still one"
    client.call("Resign", leader=first)
    assert observer.receive().kv.key == second.result().leader.key
    assert status_of(client.call, "Proclaim", leader=first, value=b"late") == ("UNKNOWN", "election: not leader")
    client.call("Resign", leader=first)
    assert client.call("Leader", name=b"vote").kv.value == b"two"
    assert status_of(client.call, "Resign") == ("UNKNOWN", '"leader" field must be provided')


def test_put_releases_a_lock_only_if_it_detaches_the_lease(cluster: SharedCluster, client: EtcdClient) -> None:
    held = client.call("Lock", name=b"overwritten", lease=grant(client))
    waiting = client.start("Lock", name=b"overwritten", lease=grant(client))
    eventually(lambda: len(cluster.entries("overwritten")) == 2)

    client.call("Put", key=held.key, value=b"attached", ignore_lease=True)
    assert client.call("Leader", name=b"overwritten").kv.key == held.key

    client.call("Put", key=held.key, value=b"detached")
    assert waiting.result().key == client.call("Leader", name=b"overwritten").kv.key
    assert client.call("Range", key=held.key).count == 1
