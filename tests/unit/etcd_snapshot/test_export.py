"""Checks how the export treats the parts of a store that etcd cannot represent in the same way."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.support.state_machine_driver import Driver, never

from oarlock.cli.progress import progress_notes
from oarlock.cluster.versions import RANGES_SINCE, TTL_KEYS_SINCE
from oarlock.etcd_snapshot import export, importer, layout
from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.export import ExportPlan, export_chunks, plan_export
from oarlock.etcd_snapshot.export_buckets import buckets_of
from oarlock.kv import KvMachine, encode_compact, encode_put
from oarlock.kv.commands import DeleteKeys, Enter, GrantLease, PutKey, StoreDeadlines, Txn, encode
from oarlock.kv.compaction import LARGE_REVISION_CHANGES
from oarlock.kv.leases.leases import LEASE_TREES, all_leases
from oarlock.machine import MaintenanceLimits
from oarlock.machine.environment import Environment
from oarlock.machine.integrity.verify import inspect


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Driver]:
    with closing(Driver(tmp_path / "state", KvMachine())) as opened:
        opened.version(RANGES_SINCE)
        yield opened


def backup_of(driver: Driver) -> Path:
    path = driver.path.with_name("backup")
    path.unlink(missing_ok=True)
    driver.environment.copy_to(path)
    return path


def plan_of(driver: Driver) -> ExportPlan:
    return plan_export(backup_of(driver))


def bucket(driver: Driver, name: bytes) -> dict[bytes, bytes]:
    with driver.environment.reader() as trees:
        return dict(buckets_of(trees, lambda *_: None, has_permissions=False)[name])


def test_compacted_versions_are_left_out_before_and_after_the_sweep(driver: Driver) -> None:
    deletions = [encode(Txn(then=(DeleteKeys(key),))) for key in (b"b", b"c")]
    driver.commands(*(encode_put(key, b"") for key in (b"a", b"b", b"c", b"a")), *deletions, encode_compact(6))
    before = bucket(driver, layout.KEY_BUCKET)
    assert list(before) == [layout.revision_key(4), layout.revision_key(6, tombstone=True)]
    driver.maintain()
    assert bucket(driver, layout.KEY_BUCKET) == before


def test_revision_whose_deletions_were_swept_cannot_be_watched_in_etcd(driver: Driver) -> None:
    puts = tuple(PutKey(b"%d" % number, b"") for number in range(LARGE_REVISION_CHANGES + 1))
    driver.commands(encode(Txn(then=puts)), encode(Txn(then=(DeleteKeys(b"", prefix=True),))), encode_compact(2))
    assert bucket(driver, layout.META_BUCKET)[layout.FINISHED_COMPACTION] == layout.revision_key(2)
    driver.environment.maintain(1.0, never, MaintenanceLimits(low_on_space=True))
    assert bucket(driver, layout.META_BUCKET)[layout.FINISHED_COMPACTION] == layout.revision_key(3)
    assert plan_of(driver).revision == 3


def test_backup_from_before_leases_existed_is_exported(driver: Driver) -> None:
    driver.command(encode_put(b"a", b"old value"))
    with driver.environment.write_offline() as (_, trees):
        for name in LEASE_TREES:
            trees.txn.drop(trees.named[name])
    backup = backup_of(driver)
    assert b"old value" in b"".join(export_chunks(backup, plan_export(backup)))


def test_ttls_are_rounded_up_to_seconds(driver: Driver) -> None:
    driver.commands(encode(GrantLease(1, 5000)), encode(GrantLease(2, 5001)))
    assert list(bucket(driver, layout.LEASE_BUCKET).values()) == [b"\x08\x01\x10\x05", b"\x08\x02\x10\x06"]


def test_exported_ttl_keys_are_imported_beyond_the_limit_on_leases(
    driver: Driver, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(importer, "MAX_LEASES", 1)
    driver.version(TTL_KEYS_SINCE)
    puts = tuple(PutKey(b"%d" % lease, b"", lease, 5000) for lease in range(2, 1200))
    driver.commands(encode(GrantLease(1, 5000)), encode(Txn(then=puts)), encode(StoreDeadlines(1, 0, ((2, 2, 10),))))
    backup, exported, imported = backup_of(driver), driver.path.with_name("etcd"), driver.path.with_name("imported")
    exported.write_bytes(b"".join(export_chunks(backup, plan_export(backup))))
    with exported.open("rb") as file:
        importer.import_snapshot(SnapshotReader(file), imported, b"", lambda _: lambda *_: None)
    inspect(imported, KvMachine())
    with closing(Environment.open(imported, KvMachine())) as state, state.reader() as trees:
        assert state.cluster_version == TTL_KEYS_SINCE
        assert [record.is_ttl_key for _, record in all_leases(trees)] == [False] + [True] * len(puts)


def test_lease_that_etcd_3_4_would_lose_causes_a_warning(driver: Driver) -> None:
    driver.command(encode(GrantLease((1 << 63) - 2, 5000)))
    assert plan_of(driver).warnings == ()
    driver.command(encode(GrantLease(1 << 63, 5000)))
    (warning,) = plan_of(driver).warnings
    assert "etcd 3.4 does not load leases" in warning


def test_lock_queue_that_etcd_would_order_differently_causes_a_warning(driver: Driver) -> None:
    driver.commands(encode(GrantLease(1, 5000)), encode(GrantLease(2, 5000)), encode_put(b"lock/2", b""))
    driver.command(encode(Enter(b"lock", b"", 1)))
    assert plan_of(driver).warnings == ()
    driver.command(encode(Enter(b"lock", b"", 2, waits=True)))
    (warning,) = plan_of(driver).warnings
    assert "b'lock/2' is older than its entry in the queue" in warning


def test_database_near_the_quota_of_etcd_causes_a_warning(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(export, "DEFAULT_QUOTA_BYTES", 1 << 20)
    driver.command(encode_put(b"a", bytes(1_000_000)))
    (warning,) = plan_of(driver).warnings
    assert "--quota-backend-bytes" in warning


def test_long_export_shows_its_progress(driver: Driver, capsys: pytest.CaptureFixture[str]) -> None:
    driver.commands(*(encode_put(b"%d" % number, bytes(1000)) for number in range(1024)))
    backup, seconds = backup_of(driver), iter(range(100))
    plan = plan_export(backup, progress_notes("measuring", lambda: 0.0))
    chunks = list(export_chunks(backup, plan, progress_notes("writing", lambda: next(seconds))))
    assert capsys.readouterr().err.splitlines() == ["writing: 25%", "writing: 75%"]
    assert sum(map(len, chunks)) == plan.size_bytes
    assert max(map(len, chunks)) < 2 * export.CHUNK_BYTES


def test_export_in_memory_reads_the_keys_once_and_has_the_same_bytes(driver: Driver) -> None:
    for number in range(20):
        driver.command(encode_put(b"key%d" % number, bytes(500 * number)))
    backup, second_pass = backup_of(driver), []
    kept, streamed = plan_export(backup, keeps_pages=True), plan_export(backup)
    exported = b"".join(export_chunks(backup, kept, lambda *counts: second_pass.append(counts)))
    assert (exported, second_pass, streamed.pages) == (b"".join(export_chunks(backup, streamed)), [], ())
