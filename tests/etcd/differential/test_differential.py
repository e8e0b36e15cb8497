"""Compares Oarlock's responses, errors and watch events with those of a real etcd, for seeded random requests.

random_requests.py lists the requests that are left out, and normalization.py lists the differences that are ignored.
"""

import copy
import secrets
from collections.abc import Iterator
from typing import Any

import pytest
from tests.etcd.differential.comparison import Comparison
from tests.etcd.real_etcd import running
from tests.integration.support.shared_cluster import SharedCluster, shared_cluster
from tests.support.etcd_client import EtcdClient

STEPS = 400
QUICK_SEEDS = (0, 1, 2, 3)  # A seed that has ever failed stays in this list.
MORE_SEEDS = range(4, 200)
NEW_SEEDS = 20

EXPECTED_OUTCOMES = {
    *((method, "") for method in ("Range", "Put", "DeleteRange", "Txn", "Compact", "Watch", "events")),
    *((f"Lease{method}", "") for method in ("Grant", "Revoke", "TimeToLive", "Leases", "KeepAlive")),
    ("Range", "etcdserver: mvcc: required revision has been compacted"),
    ("Range", "etcdserver: mvcc: required revision is a future revision"),
    ("Txn", "etcdserver: mvcc: required revision has been compacted"),
    ("Txn", "etcdserver: mvcc: required revision is a future revision"),
    ("Txn", "etcdserver: duplicate key given in txn request"),
    ("Txn", "etcdserver: too many operations in txn request"),
    ("Txn", "etcdserver: requested lease not found"),
    ("Txn", "etcdserver: key not found"),
    ("Watch", "compacted"),
}


@pytest.fixture(scope="module")
def etcd(tmp_path_factory: pytest.TempPathFactory) -> Iterator[EtcdClient]:
    with running(tmp_path_factory.mktemp("etcd")) as server, EtcdClient(server.url) as client:
        yield client


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with shared_cluster(tmp_path_factory.mktemp("oarlock"), "a", "b", "c") as shared:
        yield shared
        assert shared.cluster.complaints() == []


def compare(etcd: EtcdClient, cluster: SharedCluster, seed: int) -> set[tuple[str, str]]:
    """Even seeds use the leader, and odd seeds use a follower. Returns the outcomes that occurred."""
    with EtcdClient(cluster.by_role()[seed % 2].client_url) as oarlock:
        comparison = Comparison(etcd, oarlock, seed)
        try:
            comparison.run(STEPS)
        except Exception as error:
            error.add_note(f"The seed was {seed}.")
            raise
    return set(+comparison.outcomes)


def test_random_requests_have_equal_results(etcd: EtcdClient, cluster: SharedCluster) -> None:
    outcomes = set().union(*(compare(etcd, cluster, seed) for seed in QUICK_SEEDS))
    assert EXPECTED_OUTCOMES - outcomes == set()


@pytest.mark.long
@pytest.mark.parametrize("attempt", range(NEW_SEEDS))
def test_new_random_requests_have_equal_results(etcd: EtcdClient, cluster: SharedCluster, attempt: int) -> None:
    """Uses a new seed in every run. If it fails, fix the cause and add the seed to `QUICK_SEEDS`."""
    compare(etcd, cluster, 2 * secrets.randbits(32) + attempt % 2)


@pytest.mark.long
@pytest.mark.parametrize("seed", MORE_SEEDS)
def test_more_random_requests_have_equal_results(etcd: EtcdClient, cluster: SharedCluster, seed: int) -> None:
    compare(etcd, cluster, seed)


class ClientThatLosesCounts(EtcdClient):
    def call(self, method: str, request: Any = None, /, **fields: Any) -> Any:
        response = super().call(method, request, **fields)
        if method == "Range":
            response.count = len(response.kvs)
        return response


class ClientThatLosesPreviousValues(EtcdClient):
    def stream(self, method: str, *metadata: tuple[str, str]) -> Any:
        stream = super().stream(method, *metadata)
        send = stream.send

        def send_without_prev_kv(*request: Any, **fields: Any) -> None:
            if "create_request" in fields:
                fields = copy.deepcopy(fields)
                fields["create_request"].prev_kv = False
            send(*request, **fields)

        stream.send = send_without_prev_kv
        return stream


@pytest.mark.parametrize(
    ("faulty", "subject"), [(ClientThatLosesCounts, "Range"), (ClientThatLosesPreviousValues, "a response to watcher")]
)
def test_the_comparison_detects_a_difference(
    etcd: EtcdClient, cluster: SharedCluster, faulty: type[EtcdClient], subject: str
) -> None:
    with faulty(cluster.urls[0]) as oarlock, pytest.raises(AssertionError, match=f"the servers differ in {subject}"):
        Comparison(etcd, oarlock, 0).run(STEPS)
