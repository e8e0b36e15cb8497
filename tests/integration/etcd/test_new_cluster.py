"""Checks responses that need a new cluster with one member."""

from pathlib import Path

import pytest
from tests.support.etcd_client import EtcdClient
from tests.support.process_cluster import cluster

from oarlock.service.kv.leases import PAGE_SIZE


async def test_the_hash_of_an_empty_store_is_not_zero(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a") as members:
        with EtcdClient(members.members["a"].client_url) as client:
            assert client.call("Hash").hash == client.call("HashKV").hash != 0


async def test_leases_are_listed_in_the_order_of_their_grants(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a") as members:
        with EtcdClient(members.members["a"].client_url) as client:
            first = [client.call("LeaseGrant", ID=lease, TTL=600).ID for lease in (7, -1, 3, 5)]
            later = set()
            for _ in range(PAGE_SIZE // 50):  # The list has more than one page.
                later |= {grant.result().ID for grant in [client.start("LeaseGrant", TTL=600) for _ in range(50)]}
            listed = [lease.ID for lease in client.call("LeaseLeases").leases]
    assert listed[:4] == first
    assert sorted(listed[4:]) == sorted(later)


@pytest.mark.long
async def test_the_remaining_ttl_is_below_the_granted_ttl_immediately_after_a_grant(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a") as members:
        with EtcdClient(members.members["a"].client_url) as client:
            for _ in range(200):  # Some of these calls arrive before the leader has started the lease's timer.
                assert client.call("LeaseTimeToLive", ID=client.call("LeaseGrant", TTL=90).ID).TTL < 90
