"""Compares the shortcuts for frequent requests and responses with the general code and the protobuf library."""

from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

from tests.support.etcd_kv import KvCaller, get, put
from tests.support.in_process_member import running_member

from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.kv_requests import transaction_of, update_of
from oarlock.api.etcd.kv_responses import puts_response
from oarlock.api.limits import Limits
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv import MAX_KEY_BYTES
from oarlock.kv.commands import RangeTxn, encode
from oarlock.service.context import RequestContext
from oarlock.service.long_operations import complete
from oarlock.service.txn.formats import RANGE_FORMAT
from oarlock.service.txn.plans import plan_transaction


def update(key: bytes) -> dict:
    return {"compare": [{"key": key, "target": "MOD"}], "success": [put(key, b"v")], "failure": [get(key)]}


def near_updates() -> Iterator[dict]:
    yield from ({"compare": [{"key": b"a", "range_end": b"b"}]}, {"success": [put(b"b")]}, {"failure": [get(b"b")]})
    yield from ({"compare": []}, {"success": []}, {"success": [get(b"a")]}, {"failure": [put(b"a")]})
    yield from ({name: items * 2} for name, items in update(b"a").items())
    for option in ("prev_kv", "ignore_value", "ignore_lease"):
        yield {"success": [put(b"a", **{option: True})]}
    for fields in ({"range_end": b"b"}, {"revision": -1}, {"sort_order": 9}, {"sort_target": 9}):
        yield {"failure": [get(b"a", **fields)]}


def test_a_transaction_that_differs_from_an_update_takes_the_general_path() -> None:
    for change in near_updates():
        assert update_of(pb.TxnRequest(**update(b"a") | change)) is None, change


def test_an_update_has_the_same_command_as_its_plan() -> None:
    for change in ({}, {"failure": []}, {"success": [put(b"a", lease=-1)]}, {"failure": [get(b"a", limit=1)]}):
        request = pb.TxnRequest(**update(b"a") | change)
        compare, write = update_of(request)
        plan = complete(plan_transaction(complete(transaction_of(request, 1)), RequestContext(), RANGE_FORMAT))
        assert encode(RangeTxn((compare,), (write,))) == plan.payload


async def test_an_update_needs_a_valid_key_and_permission_to_write_it(tmp_path: Path) -> None:
    async with running_member(tmp_path, limits=Limits(request_seconds=60)) as member:
        kv = KvCaller(member)
        await kv.call("Range", key=b"a")
        too_long = b"k" * (MAX_KEY_BYTES + 1)
        assert await kv.start("Txn", **update(too_long)).status() == await kv.start("Put", key=too_long).status()
        (await member.peer.post("/admin/access", json={"enabled": True})).raise_for_status()
        created = await member.peer.post("/admin/tokens", json={"name": "t", "read": ["a", "b"], "write": ["a"]})
        token = created.raise_for_status().json()["token"].encode()
        assert (await kv.call("Txn", token=token, **update(b"a"))).succeeded
        assert (await kv.start("Txn", token=token, **update(b"b")).status())[0] == "PERMISSION_DENIED"
        assert not member.node.pins.held


async def test_the_shortest_option_of_a_read_is_noticed_for_keys_with_either_size_of_length(tmp_path: Path) -> None:
    async with running_member(tmp_path, limits=Limits(request_seconds=60)) as member:
        kv = KvCaller(member)
        for key in (b"k" * 127, b"k" * 128):
            await kv.call("Put", key=key, value=b"v")
            assert (await kv.call("Range", key=key)).kvs[0].value == b"v"
            assert (await kv.call("Range", key=key, keys_only=True)).kvs[0].value == b""


async def test_a_transaction_that_only_starts_with_a_put_returns_all_its_responses(tmp_path: Path) -> None:
    async with running_member(tmp_path, limits=Limits(request_seconds=60)) as member:
        kv = KvCaller(member)
        await kv.call("Put", key=b"b", value=b"old")
        read = await kv.call("Txn", success=[put(b"a"), get(b"b")])
        nested = await kv.call("Txn", success=[put(b"a"), {"request_txn": {"success": [get(b"b")]}}])
        previous = await kv.call("Txn", success=[put(b"a"), put(b"b", prev_kv=True)])
    assert read.responses[1].response_range.kvs[0].value == b"old"
    assert nested.responses[1].response_txn.responses[0].response_range.kvs[0].value == b"old"
    assert previous.responses[1].response_put.prev_kv.value == b"old"


def test_the_response_to_puts_is_correct_for_revisions_of_every_length() -> None:
    for revision in (1 << bits for bits in range(63)):
        expected = pb.TxnResponse(succeeded=True, responses=[{"response_put": {"header": {"revision": revision}}}] * 2)
        assert puts_response(b"", revision, 2) == expected.SerializeToString()


def test_the_encoded_header_follows_the_revision_the_term_and_the_identity() -> None:
    node = SimpleNamespace(directory=SimpleNamespace())
    headers = Headers(node)
    for cluster, node.term, revision in (("a", 1, 5), ("a", 1, 6), ("a", 2, 6), ("b", 2, 6), ("c", 0, 0)):
        node.directory.identity = SimpleNamespace(node_id="m", cluster_id=cluster)
        encoded = headers.encoded(revision)
        assert headers.highest_revision == revision
        assert encoded == pb.WatchResponse(header=headers.of(revision)).SerializeToString()
