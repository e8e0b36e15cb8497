"""Tests etcd's KV service against three members. tests/etcd/differential compares its details with a real etcd."""

import base64
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from tests.integration.support.shared_cluster import SharedCluster, eventually, frozen, shared_cluster
from tests.support.etcd_client import EtcdClient, status_of
from tests.support.etcd_kv import get, put, values
from tests.support.process_cluster import MemberProcess

from oarlock.cluster.request_limits import DEFAULT_TXN_OPERATIONS
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv import MAX_KEY_BYTES

TOO_MANY = ("INVALID_ARGUMENT", "etcdserver: too many operations in txn request")


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedCluster]:
    with shared_cluster(tmp_path_factory.mktemp("kv"), "a", "b", "c") as shared:
        yield shared
        assert shared.cluster.complaints() == []


@pytest.fixture
def client(cluster: SharedCluster) -> Iterator[EtcdClient]:
    """A client of a follower."""
    with EtcdClient(cluster.by_role()[1].client_url) as connected:
        yield connected


def test_both_apis_see_the_same_keys(cluster: SharedCluster, client: EtcdClient) -> None:
    url = f"{cluster.urls[0]}/v1/kv/both/a"
    first = client.call("Put", key=b"both/a", value=b"from etcd").header.revision
    read = cluster.http.get(url)
    assert (read.content, read.headers["etag"]) == (b"from etcd", f'"{first}"')

    cluster.http.put(url, content=b"from v1", headers={"If-Match": f'"{first}"'}).raise_for_status()
    (item,) = client.call("Range", key=b"both/", range_end=b"both0").kvs
    assert (item.value, item.create_revision, item.mod_revision, item.version) == (b"from v1", first, first + 1, 2)
    assert values(client.call("Range", key=b"both/a", revision=first).kvs) == [b"from etcd"]

    deleted = client.call("DeleteRange", key=b"both/", range_end=b"both0", prev_kv=True)
    assert (deleted.deleted, list(deleted.prev_kvs)) == (1, [item])
    assert cluster.http.get(url).status_code == 404


def test_a_follower_serves_its_own_write_to_a_serializable_read(client: EtcdClient) -> None:
    """A follower responds to a forwarded write before it has applied it. Each kind of read has its own code path."""
    for number in range(60):
        value = b"%d" % number
        written = client.call("Put", key=b"own", value=value).header.revision
        if number % 3 == 2:
            read = client.call("Txn", success=[get(b"own", serializable=True)]).responses[0].response_range
        else:
            read = client.call("Range", key=b"own", range_end=b"owo" if number % 3 else b"", serializable=True)
        assert (values(read.kvs), read.header.revision) == ([value], written)


@pytest.mark.long
def test_only_serializable_reads_work_without_a_quorum(cluster: SharedCluster) -> None:
    leader, *followers = cluster.by_role()
    with EtcdClient(leader.client_url) as client:
        client.call("Put", key=b"alone", value=b"1")
        with frozen(*followers):
            calls = [
                client.start("Put", key=b"unknown"),
                client.start("Txn", success=[put(b"unknown too", prev_kv=True)]),
                client.start("Range", key=b"alone"),
                client.start("Txn", success=[get(b"alone", serializable=True)], failure=[get(b"alone")]),
            ]
            assert values(client.call("Range", key=b"alone", serializable=True).kvs) == [b"1"]
            assert client.call("Range", key=b"alone", range_end=b"alonf", serializable=True).count == 1
            assert client.call("Txn", success=[get(b"alone", serializable=True)]).succeeded
            assert [call.code() for call in calls] == [grpc.StatusCode.UNAVAILABLE] * 4
            assert all(("oarlock-outcome", "unknown") in call.trailing_metadata() for call in calls[:2])
    with EtcdClient(cluster.by_role()[0].client_url) as client:
        eventually(lambda: client.start("Put", key=b"alone").code() == grpc.StatusCode.OK)


def test_reads_in_a_transaction_see_only_its_earlier_writes(client: EtcdClient) -> None:
    before = client.call("Txn", success=[put(b"t/a", b"old"), put(b"t/b", b"old")]).header.revision
    everything = get(b"t/", range_end=b"t0")
    delete = {"request_delete_range": {"key": b"t/b", "prev_kv": True}}
    steps = [
        everything,
        put(b"t/a", b"new", prev_kv=True),
        everything,
        delete,
        everything,
        get(b"t/b", revision=before),
    ]
    first, written, second, deleted, third, past = client.call("Txn", success=steps).responses
    reads = [one.response_range for one in (first, second, third, past)]
    assert [values(read.kvs) for read in reads] == [[b"old", b"old"], [b"new", b"old"], [b"new"], [b"old"]]
    assert [read.header.revision for read in reads] == [before, before + 1, before + 1, before + 1]
    assert values([written.response_put.prev_kv, *deleted.response_delete_range.prev_kvs]) == [b"old", b"old"]


def test_a_transaction_without_writes_has_no_log_entry(cluster: SharedCluster) -> None:
    with EtcdClient(cluster.by_role()[0].client_url) as client:
        client.call("Put", key=b"quiet", value=b"1")
        before = client.call("Status").raftIndex
        nested = {"compare": [{"key": b"quiet", "target": "VALUE", "value": b"2"}], "failure": [get(b"quiet")]}
        for _ in range(20):
            inner = client.call("Txn", success=[{"request_txn": nested}]).responses[0].response_txn
            assert (inner.succeeded, values(inner.responses[0].response_range.kvs)) == (False, [b"1"])
        assert client.call("Status").raftIndex < before + 10


def test_a_long_key_is_rejected_by_a_put_and_found_by_nothing(client: EtcdClient) -> None:
    longest = b"l" * MAX_KEY_BYTES
    client.call("Put", key=longest)
    message = f"oarlock: a key can have at most {MAX_KEY_BYTES} bytes, but this key has {MAX_KEY_BYTES + 1}"
    assert status_of(client.call, "Put", key=longest + b"l") == ("INVALID_ARGUMENT", message)
    assert status_of(client.call, "Txn", failure=[put(longest + b"l")]) == ("INVALID_ARGUMENT", message)
    for key in (longest + b"l", longest * 500):
        assert client.call("Range", key=key).count == 0
        assert client.call("DeleteRange", key=key).deleted == 0
        assert client.call("Range", key=b"ll", range_end=key).count == 1
    assert client.call("DeleteRange", key=longest).deleted == 1


def test_a_request_is_limited_as_in_etcd(client: EtcdClient) -> None:
    value = bytes((1536 << 10) - 100)
    client.call("Put", key=b"large", value=value)
    assert values(client.call("Range", key=b"large").kvs) == [value]
    too_large = ("INVALID_ARGUMENT", "etcdserver: request is too large")
    assert status_of(client.call, "Put", key=b"large", value=value + bytes(100)) == too_large


def test_the_longest_list_of_each_level_counts_toward_the_limit(client: EtcdClient) -> None:
    reads, compares = [get(b"x")] * DEFAULT_TXN_OPERATIONS, [{"key": b"x"}] * DEFAULT_TXN_OPERATIONS
    assert len(client.call("Txn", compare=compares, success=reads, failure=reads).responses) == DEFAULT_TXN_OPERATIONS
    assert status_of(client.call, "Txn", failure=[*reads, get(b"x")]) == TOO_MANY
    assert status_of(client.call, "Txn", compare=[*compares, {"key": b"x"}]) == TOO_MANY
    assert client.call("Txn", success=[{"request_txn": {"success": reads[2:]}}] * 2).succeeded
    assert status_of(client.call, "Txn", success=[{"request_txn": {"success": reads[1:]}}] * 2) == TOO_MANY


def test_a_nested_transaction_can_have_thousands_of_steps(client: EtcdClient) -> None:
    def group(outer: int) -> dict[str, Any]:
        steps = [put(b"n/%d/%d" % (outer, inner)) for inner in range(63)]
        return {"request_txn": {"success": [*steps, get(b"n/", range_end=b"n0", count_only=True)]}}

    groups = [group(outer) for outer in range(32)]
    responses = client.call("Txn", success=groups).responses
    assert [one.response_txn.responses[-1].response_range.count for one in responses] == list(range(63, 63 * 33, 63))
    duplicate = ("INVALID_ARGUMENT", "etcdserver: duplicate key given in txn request")
    assert status_of(client.call, "Txn", success=[*groups, put(b"n/7/7")]) == duplicate


def test_duplicate_writes_that_etcd_overlooks_are_rejected(client: EtcdClient) -> None:
    duplicate = ("INVALID_ARGUMENT", "etcdserver: duplicate key given in txn request")
    from_key = {"request_delete_range": {"key": b"z", "range_end": b"\0"}}
    assert status_of(client.call, "Txn", success=[from_key, put(b"zz")]) == duplicate
    siblings = [{"request_txn": {"success": [step]}} for step in (put(b"z"), {"request_delete_range": {"key": b"z"}})]
    assert status_of(client.call, "Txn", success=siblings) == duplicate


@pytest.mark.parametrize("field", ["target", "result"])
def test_a_comparison_with_an_unknown_enum_value_is_rejected(client: EtcdClient, field: str) -> None:
    code, message = status_of(client.call, "Txn", compare=[pb.Compare(key=b"x", **{field: 9})], success=[put(b"x")])
    assert code == "INVALID_ARGUMENT"
    assert f"{field} (9)" in message


def test_the_gateway_converts_a_transaction_that_is_sent_in_parts(cluster: SharedCluster, client: EtcdClient) -> None:
    stored = [bytes([number]) * (1 << 20) for number in range(5)]
    for number, value in enumerate(stored):
        client.call("Put", key=b"g/%d" % number, value=value)
    bounds = {"key": base64.b64encode(b"g/").decode(), "range_end": base64.b64encode(b"g0").decode()}
    request = {"success": [{"request_delete_range": {**bounds, "prev_kv": True}}, {"request_range": bounds}]}
    deleted, read = cluster.http.post(f"{cluster.urls[0]}/v3/kv/txn", json=request).json()["responses"]
    assert [base64.b64decode(item["value"]) for item in deleted["response_delete_range"]["prev_kvs"]] == stored
    assert list(read["response_range"]) == ["header"]


def anonymous_memory_bytes(member: MemberProcess) -> int:
    """The pages of the state file are left out, because the kernel can reclaim them."""
    lines = Path(f"/proc/{member.process.pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) << 10 for line in lines if line.startswith("RssAnon:"))


@pytest.mark.long
def test_a_large_range_needs_little_memory_and_lets_other_work_run(cluster: SharedCluster) -> None:
    leader = cluster.by_role()[0]
    with EtcdClient(leader.client_url) as client, EtcdClient(leader.client_url) as other:
        for group in range(100):
            client.call("Txn", success=[put(b"big/%d/%d" % (group, number), bytes(5000)) for number in range(128)])
        term, memory = other.call("Status").raftTerm, [anonymous_memory_bytes(leader)]
        large = client.start("Range", key=b"big/", range_end=b"big0")
        revisions = []
        while not large.done():
            revisions.append(other.call("Put", key=b"big/99/99", value=b"changed").header.revision)
            memory.append(anonymous_memory_bytes(leader))
        response = large.result()
        assert response.count == len(response.kvs) == 12_800
        assert max(item.mod_revision for item in response.kvs) <= response.header.revision
        assert sum(revision > response.header.revision for revision in revisions) >= 3
        assert max(memory) - memory[0] < response.ByteSize() // 2
        assert other.call("Status").raftTerm == term
