"""etcd 3.4 to 3.7 restore an exported file, serve the same data as the store did, and continue to work."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.etcd.export.restored_etcd import (
    VERSIONS,
    check_maintenance,
    etcdctl,
    events_until_next_write,
    keys_at,
    restored,
    run,
    status,
)
from tests.integration.support.shared_cluster import eventually, shared_cluster
from tests.support.etcd_client import status_of
from tests.support.models import random_store
from tests.support.state_machine_driver import Driver

from oarlock.cluster.versions import RANGES_SINCE
from oarlock.etcd_snapshot.export import export_chunks, plan_export
from oarlock.kv import KeyValue, KvMachine, encode_put
from oarlock.kv.leases.lease_ids import signed, unsigned
from oarlock.machine.restore import restore
from oarlock.raft.types import Configuration

COMPACTED = ("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted")

pytestmark = pytest.mark.parametrize("version", VERSIONS)


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Driver]:
    with closing(Driver(tmp_path / "state", KvMachine())) as opened:
        yield opened


def backup_of(driver: Driver) -> Path:
    driver.environment.copy_to(driver.path.with_name("backup"))
    return driver.path.with_name("backup")


def exported(backup: Path) -> Path:
    file = backup.with_name("etcd.db")
    file.write_bytes(b"".join(export_chunks(backup, plan_export(backup))))
    return file


@pytest.mark.parametrize("seed", [1, 10, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(11, 31))])
def test_random_history_survives(version: str, seed: int, driver: Driver, tmp_path: Path) -> None:
    leases = random_store.LEASES if version == "3.4" else (*random_store.LEASES, random_store.NEGATIVE_LEASE)
    random_store.fill(driver, seed, 200, leases)
    with driver.environment.reader() as trees:
        expected = random_store.content_of(trees)
    file = exported(backup_of(driver))
    assert status(version, file)["revision"] == expected.revision
    with restored(version, file, tmp_path / "etcd") as etcd:
        assert etcd.call("Status").header.revision == expected.revision
        assert {revision: keys_at(etcd, revision) for revision in expected.keys} == expected.keys
        if expected.compacted > 1:
            assert status_of(keys_at, etcd, expected.compacted - 1) == COMPACTED
        assert {unsigned(lease.ID) for lease in etcd.call("LeaseLeases").leases} == expected.leases.keys()
        for lease, ttl_ms in expected.leases.items():
            found = etcd.call("LeaseTimeToLive", ID=signed(lease), keys=True)
            attached = [item.key for item in expected.keys[expected.revision] if item.lease == lease]
            assert (found.grantedTTL * 1000, sorted(found.keys)) == (ttl_ms, attached)
        *events, write = events_until_next_write(etcd, max(expected.compacted, 1))
        assert (events, write.mod_revision) == (expected.events, expected.revision + 1)
        check_maintenance(etcd)


def test_store_that_was_never_written_becomes_an_empty_etcd(version: str, driver: Driver, tmp_path: Path) -> None:
    driver.version(RANGES_SINCE)
    with restored(version, exported(backup_of(driver)), tmp_path / "etcd") as etcd:
        assert [event.mod_revision for event in events_until_next_write(etcd, 1)] == [2]


def test_revision_after_the_jump_of_a_restore_survives(version: str, driver: Driver, tmp_path: Path) -> None:
    driver.commands(encode_put(b"a", b"1"), encode_put(b"a", b"2"))
    backup = backup_of(driver)
    revision = restore(backup, KvMachine(), Configuration(), wall_seconds=1.8e9).revision
    file = exported(backup)
    assert status(version, file)["revision"] == revision
    with restored(version, file, tmp_path / "etcd") as etcd:
        assert keys_at(etcd) == (KeyValue(b"a", b"2", 1, 2, 2),)
        assert status_of(keys_at, etcd, revision - 1) == COMPACTED
        assert [event.mod_revision for event in events_until_next_write(etcd, revision)] == [revision + 1]
        check_maintenance(etcd)
    if version != "3.4":
        with restored(version, file, tmp_path / "bumped", "--bump-revision=1000", "--mark-compacted") as etcd:
            assert etcd.call("Status").header.revision == revision + 1000


def test_etcd_can_delete_and_compact_a_tree_of_three_levels(version: str, driver: Driver, tmp_path: Path) -> None:
    count = 3000
    driver.commands(*(encode_put(b"%04d" % number, bytes(900)) for number in range(count)))
    file = exported(backup_of(driver))
    assert status(version, file)["revision"] == count
    with restored(version, file, tmp_path / "etcd") as etcd:
        assert etcd.call("DeleteRange", key=b"0001", range_end=b"\0").deleted == count - 1
        check_maintenance(etcd)
        assert [item.key for item in keys_at(etcd)] == [b"0000"]


def test_etcdctl_saves_a_snapshot_with_the_locks_and_leases_of_the_http_api(version: str, tmp_path: Path) -> None:
    file = tmp_path / "etcd.db"
    with shared_cluster(tmp_path, "a") as cluster:
        url = cluster.urls[0]
        cluster.http.post(f"{url}/v1/locks/printer", json={"ttl_seconds": 600.2}).raise_for_status()
        (holder,) = cluster.entries("printer")
        run(etcdctl(version), f"--endpoints={url}", "snapshot", "save", file)
    with restored(version, file, tmp_path / "etcd") as etcd:
        (entry,) = keys_at(etcd)
        assert (entry.create_revision, entry.lease) == (holder["token"], int(holder["lease"], 16))
        assert etcd.call("LeaseKeepAlive", ID=entry.lease).TTL == 601
        waiter = etcd.start("Lock", name=b"printer", lease=etcd.call("LeaseGrant", TTL=600).ID)
        eventually(lambda: len(keys_at(etcd)) == 2)
        assert not waiter.done()
        etcd.call("LeaseRevoke", ID=entry.lease)
        assert waiter.result().key.startswith(b"printer/")
