"""Tests the conversion of an etcd snapshot into a backup. tests/etcd/imports repeats the basics with a real etcd."""

import contextlib
import struct
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.etcd_snapshot_files import (
    PAGE_BYTES,
    Entry,
    database,
    delete,
    etcd_snapshot,
    lease,
    put,
    set_meta,
    with_checksum,
)

from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES
from oarlock.etcd_snapshot import bbolt_reader, imported_store, importer, layout
from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.errors import BeyondLimits, UnusableSnapshot
from oarlock.etcd_snapshot.importer import ImportSummary, import_snapshot
from oarlock.etcd_snapshot.layout import revision_key
from oarlock.kv import MAX_KEY_BYTES, MAX_VALUE_BYTES, KeyValue, KvMachine, get
from oarlock.kv.leases.leases import keys_of, list_leases, queue_of
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads import history
from oarlock.machine import Trees
from oarlock.machine.environment import Environment
from oarlock.machine.integrity.verify import inspect

SEVEN_KEYS = [put(revision, b"key%d" % revision, b"value") for revision in range(2, 9)]
FIRST_LEAF, BRANCH, ROOT = (page * PAGE_BYTES for page in (2, 5, 6))  # These offsets apply to SEVEN_KEYS.


def convert(directory: Path, snapshot: bytes, prefix: bytes = b"", name: str = "backup") -> ImportSummary:
    (directory / "etcd").write_bytes(snapshot)
    with (directory / "etcd").open("rb") as file:
        summary = import_snapshot(SnapshotReader(file), directory / name, prefix, lambda _: lambda *_: None)
    inspect(directory / name, KvMachine())
    return summary


@contextlib.contextmanager
def imported(directory: Path, snapshot: bytes) -> Iterator[Trees]:
    convert(directory, snapshot)
    with contextlib.closing(Environment.open(directory / "backup", KvMachine())) as state, state.reader() as trees:
        yield trees


@pytest.mark.parametrize("page_bytes", [512, 4096, 65536])
def test_every_version_keeps_its_revision_and_metadata(tmp_path: Path, page_bytes: int) -> None:
    large = bytes(range(256)) * 600
    changes = [put(2, b"a", large), put(3, b"b\0\xff", b"1", lease=-1), delete(4, b"b\0\xff")]
    changes += [put(4, b"a", b"", sub=1, create_revision=2, version=2, lease=-1)]
    with imported(tmp_path, etcd_snapshot(changes, page_bytes, lease=[lease(-1, 60)])) as trees:
        assert get(trees, b"a") == KeyValue(b"a", b"", 2, 4, 2, 2**64 - 1)
        assert get(trees, b"a", 3) == KeyValue(b"a", large, 2, 2, 1, 0)
        assert get(trees, b"b\0\xff") is None
        assert keys_of(trees, 2**64 - 1, 10) == [b"a"]
        found, _ = history.changes(trees, 3, 0, 4, 10)
        summaries = [(change.revision, change.sub, change.key, change.deleted) for change in found]
        assert summaries == [(4, 0, b"b\0\xff", True), (4, 1, b"a", False)]


@pytest.mark.parametrize(
    ("changes", "scheduled", "finished", "expected"),
    [
        pytest.param([], 0, 0, (1, 0), id="empty"),
        pytest.param([put(2, b"a"), put(9, b"b")], 5, 5, (9, 5), id="compacted"),
        pytest.param([put(2, b"a")], 8, 5, (8, 8), id="an unfinished compaction removed the last deletion"),
        pytest.param([put(2, b"a")], 0, 8, (8, 8), id="only a finished compaction"),
        pytest.param([delete(8, b"a")], 8, 8, (8, 8), id="a deletion is the only version"),
        pytest.param([put(2, b"a"), (revision_key(10**9), b"")], 0, 0, (10**9, 0), id="restored with --bump-revision"),
    ],
)
def test_the_revision_never_decreases(
    tmp_path: Path, changes: list[Entry], scheduled: int, finished: int, expected: tuple[int, int]
) -> None:
    compactions = {layout.SCHEDULED_COMPACTION: scheduled, layout.FINISHED_COMPACTION: finished}
    meta = [(name, revision_key(revision)) for name, revision in compactions.items() if revision]
    with imported(tmp_path, etcd_snapshot(changes, meta=meta)) as trees:
        assert (read_metadata(trees).revision, read_metadata(trees).floor) == expected


@pytest.mark.parametrize(
    ("version", "floor", "changes", "expected"),
    [
        pytest.param(b"3.4.0", 5, [put(2, b"a")], (6, 6), id="the last revision was a deletion"),
        pytest.param(b"3.5.0", 5, [put(2, b"a"), put(9, b"b")], (9, 6), id="an earlier revision was a deletion"),
        pytest.param(b"3.4.0", 5, [put(5, b"a"), put(5, b"b", sub=2)], (6, 6), id="a deletion was between two puts"),
        pytest.param(b"3.5.0", 5, [put(2, b"a"), delete(5, b"b"), put(5, b"c", sub=1)], (5, 5), id="complete"),
        pytest.param(b"3.4.0", 1, [], (1, 1), id="an empty store was compacted"),
        pytest.param(b"3.6.0", 5, [put(2, b"a")], (5, 5), id="etcd 3.6 keeps deletions"),
    ],
)
def test_no_watch_starts_at_a_revision_whose_deletions_etcd_discarded(
    tmp_path: Path, version: bytes, floor: int, changes: list[Entry], expected: tuple[int, int]
) -> None:
    meta = [(layout.FINISHED_COMPACTION, revision_key(floor))]
    with imported(tmp_path, etcd_snapshot(changes, meta=meta, cluster=[(layout.CLUSTER_VERSION, version)])) as trees:
        assert (read_metadata(trees).revision, history.compact_revision(trees)) == expected


def test_a_lock_queue_is_ordered_by_create_revision(tmp_path: Path) -> None:
    changes = [put(3, b"job/a", lease=10), put(4, b"job/b", b"proclaimed", create_revision=2, version=2, lease=11)]
    with imported(tmp_path, etcd_snapshot(changes, lease=[lease(10, 1), lease(11, 60)])) as trees:
        assert queue_of(trees, b"job", 10) == [(2, 11), (3, 10)]
        assert [(number, record.ttl_ms) for number, record in list_leases(trees, 0, 10)] == [(10, 2000), (11, 60000)]


@pytest.mark.parametrize("batch", [1, 2, 3, 4096])
def test_only_a_current_version_loses_its_missing_lease(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, batch: int
) -> None:
    monkeypatch.setattr(imported_store, "BATCH_VERSIONS", batch)
    changes = [put(2 + n, b"%d" % (n % 3), b"v", lease=5 + n % 2) for n in range(9)]
    snapshot = etcd_snapshot(changes, lease=[lease(5, 60)])
    assert convert(tmp_path, snapshot, name="counted").orphaned_keys == 1
    with imported(tmp_path, snapshot) as trees:
        assert keys_of(trees, 5, 10) == [b"0", b"2"]
        assert get(trees, b"1") == KeyValue(b"1", b"v", 9, 9, 1, 0)
        assert get(trees, b"1", 3) == KeyValue(b"1", b"v", 3, 3, 1, 6)


@pytest.mark.slow
def test_a_repeated_conversion_writes_the_same_bytes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(imported_store, "BATCH_BYTES", 100_000)
    changes = [put(n, b"%d" % (n * 7919 % 401), b"v" * (n * n % 9001), lease=1 + n % 3) for n in range(2, 1000)]
    snapshot = etcd_snapshot(changes, lease=[lease(1, 60), lease(2, 60)])
    for name in ("first", "second"):
        convert(tmp_path, snapshot, name=name)
    assert (tmp_path / "first").read_bytes() == (tmp_path / "second").read_bytes()


@pytest.mark.parametrize(
    ("buckets", "expected"),
    [
        ({}, False),
        ({"auth": [(b"authEnabled", b"\0")]}, False),
        ({"auth": [(b"authEnabled", b"\1")]}, True),
        ({"oarlock": [(b"permissions", b"on")]}, True),
    ],
)
def test_a_closed_cluster_stays_closed(tmp_path: Path, buckets: dict[str, list[Entry]], expected: bool) -> None:
    convert(tmp_path, etcd_snapshot([], PAGE_BYTES, **buckets))
    access = inspect(tmp_path / "backup", KvMachine()).access
    assert (access.on, access.switched_at > 0, access.tokens) == (expected, expected, {})


@pytest.mark.slow
def test_data_beyond_the_limits_is_listed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(importer, "MAX_LEASES", 2)
    monkeypatch.setattr(importer, "MAX_LISTED", 4)
    changes = [put(2, b"k" * MAX_KEY_BYTES, bytes(MAX_VALUE_BYTES)), put(3, b"big\n", bytes(CEILING_REQUEST_BYTES + 1))]
    changes += [put(revision, b"k" * (MAX_KEY_BYTES + 1)) for revision in (4, 5)]
    with pytest.raises(BeyondLimits, match=r"nothing was imported: .* \(and 4 more\)") as raised:
        convert(tmp_path, etcd_snapshot(changes, lease=[lease(1, 9 * 10**9 + 1), lease(2, 9 * 10**9), lease(3, 5)]))
    assert raised.value.listed == (
        "the lease 1 has a TTL of 9000000001 s, but the limit is 9000000000 s",
        "there are 3 leases, but the limit is 2",
        r"the key 'big\n' at revision 3 has a value of 16777217 bytes, but the limit is 16777216",
        f"the key '{'k' * 200}'... at revision 4 has 1537 bytes, but the limit is 1536",
    )


def test_a_long_key_is_no_obstacle_after_a_compaction_or_outside_the_prefix(tmp_path: Path) -> None:
    changes = [put(2, b"app/a"), delete(3, b"k" * 2000)]
    with pytest.raises(BeyondLimits):
        convert(tmp_path, etcd_snapshot(changes), name="rejected")
    assert convert(tmp_path, etcd_snapshot(changes), b"app/", "prefix").versions == 1
    assert convert(tmp_path, etcd_snapshot(changes, meta=[(layout.FINISHED_COMPACTION, revision_key(3))])).versions == 1


def test_a_huge_record_is_rejected_without_being_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bbolt_reader, "MAX_RECORD_BYTES", 1000)
    with pytest.raises(UnusableSnapshot, match="a record of 1012 bytes"):
        convert(tmp_path, etcd_snapshot([put(2, b"a", bytes(1000))]))


@pytest.mark.parametrize("newer", [0, 1])
def test_the_meta_page_of_the_later_transaction_is_used(tmp_path: Path, newer: int) -> None:
    data = bytearray(etcd_snapshot(SEVEN_KEYS)[:-32])
    set_meta(data, newer, root=6, transaction=8)
    set_meta(data, 1 - newer, root=2, transaction=7)
    assert convert(tmp_path, with_checksum(data + bytes(8 * PAGE_BYTES))).versions == 7


def edited(offset: int, form: str, *numbers: int) -> bytes:
    """Returns a snapshot of a database that was damaged before etcd computed the checksum."""
    data = bytearray(etcd_snapshot(SEVEN_KEYS)[:-32])
    struct.pack_into(form, data, offset, *numbers)
    return with_checksum(data)


def deep_tree() -> bytes:
    data = bytearray(etcd_snapshot(SEVEN_KEYS)[:-32])
    for page in range(7, 2000):
        branch = layout.PAGE_HEADER.pack(page, layout.BRANCH_PAGE, 1, 0) + layout.BRANCH_ELEMENT.pack(16, 1, page - 1)
        data += branch.ljust(PAGE_BYTES, b"\0")
    set_meta(data, 1, root=1999, transaction=1)
    return with_checksum(data)


INTACT = etcd_snapshot(SEVEN_KEYS)
INLINE_PAGE = INTACT.index(b"meta", ROOT) + len(b"meta") + layout.BUCKET_HEADER.size
UNUSABLE = {
    "a flipped bit": (INTACT.replace(b"value", b"valud", 1), "does not match the SHA-256"),
    "a checksum of zeros": (INTACT[:-32] + bytes(32), "does not match the SHA-256"),
    "no checksum": (INTACT[:-32], "lacks .* SHA-256.*member/snap/db"),
    "half of the checksum": (INTACT[:-16], "truncated to 3600 of 3616 bytes"),
    "missing pages": (INTACT[:ROOT], "truncated to 3072 of 3616 bytes"),
    "half of a meta page": (INTACT[:40], "truncated before offset"),
    "appended text": (INTACT + b"Snapshot saved\n", "47 bytes after its last page"),
    "a torn meta page": (edited(PAGE_BYTES + 32, "<Q", 2), "meta page does not match"),
    "a big-endian host": (edited(16, ">I", layout.MAGIC), "big-endian"),
    "a cycle": (edited(BRANCH + 24, "<Q", 5), "uses page 5 or its overflow pages twice"),
    "a shared leaf": (edited(BRANCH + 40, "<Q", 2), "uses page 2 or its overflow pages twice"),
    "swapped leaves": (edited(BRANCH + 24, "<QIIQ", 3, 0, 0, 2), "out of order"),
    "a child beyond the file": (edited(BRANCH + 24, "<Q", 2**63), "not a data page"),
    "a meta page as a child": (edited(BRANCH + 24, "<Q", 1), "not a data page"),
    "a branch without children": (edited(BRANCH + 10, "<H", 0), "neither a leaf nor a branch"),
    "a freelist as the root": (edited(ROOT + 8, "<H", layout.FREELIST_PAGE), "neither a leaf nor a branch"),
    "a deep tree": (deep_tree(), "more than 64 pages deep"),
    "a misplaced page": (edited(FIRST_LEAF, "<Q", 3), "has the header of page 3"),
    "overflow beyond the file": (edited(FIRST_LEAF + 12, "<I", 2**32 - 1), "extend beyond the end"),
    "overflow into a sibling": (edited(FIRST_LEAF + 12, "<I", 1), "uses page 3 or its overflow pages twice"),
    "too many elements": (edited(FIRST_LEAF + 10, "<H", 65535), "too small for its 65535 elements"),
    "a value beyond its page": (edited(FIRST_LEAF + 28, "<I", 2**32 - 1), "invalid position or length"),
    "overlapping elements": (edited(FIRST_LEAF + 36, "<I", 32), "invalid position or length"),
    "a nested bucket": (edited(FIRST_LEAF + 16, "<I", 1), "contains another bucket"),
    "an inline branch": (edited(INLINE_PAGE + 8, "<H", layout.BRANCH_PAGE), "does not contain a leaf page"),
    "an overfull inline bucket": (edited(INLINE_PAGE + 10, "<H", 1), "too small for its 1 elements"),
    "a malformed revision": (etcd_snapshot([(b"short", b"")]), "not a valid revision"),
    "a zeroed record": (etcd_snapshot([(revision_key(2), put(2, b"a")[1] + bytes(8))]), "not a complete protobuf"),
    "a fixed-size field": (etcd_snapshot([(revision_key(2), put(2, b"a", b"")[1] + b"\x2d1234")]), "does not use"),
    "a cut record": (etcd_snapshot([(revision_key(2), put(2, b"a", b"12")[1][:-1])]), "not a complete protobuf"),
    "a misplaced record": (etcd_snapshot([put(2, b"a", mod_revision=3)]), "inconsistent revisions"),
    "a put that is also a deletion": (etcd_snapshot([put(2, b"a"), delete(2, b"a")]), "both a put and a deletion"),
    "a misplaced lease": (etcd_snapshot([], lease=[(lease(1, 5)[0], lease(2, 5)[1])]), "lease 0+1 is invalid"),
    "another program's database": (with_checksum(database({b"users": []})), "not etcd's"),
}


@pytest.mark.parametrize("case", UNUSABLE)
def test_an_unusable_file_is_rejected_with_its_cause(tmp_path: Path, case: str) -> None:
    snapshot, cause = UNUSABLE[case]
    with pytest.raises(UnusableSnapshot, match=cause):
        convert(tmp_path, snapshot)
