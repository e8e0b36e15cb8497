"""Rules 22 (store layout) and 34 (mixed versions): each version of a key is stored with its own time and caller."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.support.record_damage import flipped, overwrite, raw_records, scrub
from tests.support.state_machine_driver import WALL_MS, Driver, TickingClock

from oarlock.cli.backup.salvage import salvage_backup
from oarlock.cluster.versions import CHANGE_RECORDS_SINCE, RANGES_SINCE
from oarlock.kv import KvMachine, encode_compact, encode_delete, encode_put
from oarlock.kv import commands as kv
from oarlock.kv.apply.store import CHUNK_KEYS
from oarlock.kv.encoding import META, change_record_of
from oarlock.kv.metadata import KEYS
from oarlock.kv.reads.browsing import list_versions
from oarlock.machine import Command, Environment, RecordDamaged
from oarlock.machine.auth.tokens import MAX_NAME_BYTES, AuthChange, IssueToken, RevokeToken, SwitchAuth, encode_change
from oarlock.machine.change_records import ChangeRecord
from oarlock.machine.checksums import CONTENT, add_checksum
from oarlock.machine.command import MEMBER
from oarlock.machine.permissions import Permissions
from oarlock.machine.restore import restore
from oarlock.raft.types import Configuration

WEB, LONG = 1, 2  # token numbers
LONG_NAME = "n" * MAX_NAME_BYTES
BY_WEB, BY_LONG = ChangeRecord(WALL_MS, "token", "web"), ChangeRecord(WALL_MS, "token", LONG_NAME)


def auth(change: AuthChange) -> Command:
    return Command(encode_change(change), by=MEMBER, of_access=True)


def command(operation: kv.Operation, by: int = WEB) -> Command:
    return Command(kv.encode(operation), by=by)


def leased_put(key: bytes, lease: int) -> Command:
    return command(kv.Txn((), (kv.PutKey(key, b"v", lease, 9000),)))


def records(environment: Environment, key: bytes) -> list[ChangeRecord | None]:
    """Returns the change records of a key, oldest first."""
    with environment.reader() as trees:
        return [change.record for change in reversed(list_versions(trees, key, None, 99))]


@pytest.fixture
def held(tmp_path: Path) -> Iterator[Driver]:
    """A store with two tokens, at the cluster version of release 0.3.0."""
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(RANGES_SINCE)
        issues = [auth(IssueToken(name, bytes(32), Permissions(admin=True))) for name in ("web", LONG_NAME)]
        driver.commands(*issues, auth(SwitchAuth(on=True)))
        yield driver


@pytest.fixture
def driver(held: Driver) -> Driver:
    held.version(CHANGE_RECORDS_SINCE)
    return held


def test_each_command_of_an_entry_has_its_own_caller_in_a_fixed_format(driver: Driver) -> None:
    driver.commands(
        leased_put(b"k", 7),
        command(kv.RevokeLease(7, term=1), MEMBER),
        command(kv.Put(b"k", b"v"), MEMBER),
        auth(RevokeToken("web")),
        command(kv.Delete(b"k"), LONG),
        auth(SwitchAuth(on=False)),
        encode_put(b"k", b"v"),
    )
    assert records(driver.environment, b"k") == [
        BY_WEB,
        ChangeRecord(WALL_MS, "lease_expiry"),
        ChangeRecord(WALL_MS, "cluster"),
        BY_LONG,
        ChangeRecord(WALL_MS, "anonymous"),
    ]
    assert [data[CONTENT][META.size :].hex() for _, data in reversed(raw_records(driver.environment, KEYS))] == [
        "000000000000000701a3185c500001776562",
        "01a3185c500003",
        "01a3185c500002",
        "01a3185c500001" + "6e" * MAX_NAME_BYTES,
        "01a3185c5000",
    ]
    with driver.environment.reader() as trees:
        assert [change.summary.lease for change in list_versions(trees, b"k", None, 9)] == [0, 0, 0, 0, 7]


def test_every_kind_of_write_is_recorded_however_entries_are_grouped(driver: Driver, tmp_path: Path) -> None:
    """Rule 27 (follower apply batching). The wall clock runs backward, and the deletions take several slices."""
    key = kv.queue_key(b"lock", 7)
    others = [b"lock/0%d" % number for number in range(CHUNK_KEYS + 1)]
    operations: list[kv.Operation] = [
        kv.Enter(b"lock", b"v", 7, waits=True),
        kv.Hold(b"lock", 1, 0, b"w"),
        kv.Fenced(b"lock", 1, kv.encode(kv.Leave(b"lock", 1))),
        kv.Put(key, bytes(9000)),
        kv.Delete(key),
        kv.Txn((), tuple(kv.PutKey(each, b"v") for each in (*others, key))),
        kv.Txn((), (kv.DeleteKeys(b"lock/", prefix=True),)),
        kv.RangeTxn((), (kv.RangePut(key, b"v", 7),)),
        kv.RevokeLease(7),
    ]
    driver.command(command(kv.GrantLease(7, 9000)))
    expected = []
    for step, operation in enumerate(operations):
        by, record = (LONG, BY_LONG) if step % 2 else (WEB, BY_WEB)
        driver.command(command(operation, by), wall_ms=WALL_MS - step)
        expected.append(record._replace(wall_ms=WALL_MS - step))
    assert records(driver.environment, key) == expected
    with closing(Environment.open(tmp_path / "follower", KvMachine())) as follower:
        job = follower.begin(driver.entries)
        while not job.run(0.5, TickingClock()):
            pass
        job.commit()
        assert raw_records(follower, KEYS) == raw_records(driver.environment, KEYS)
        scrub(follower)


def test_nothing_is_recorded_before_the_cluster_version_is_active(held: Driver) -> None:
    held.command(leased_put(b"k", 7))
    assert [len(data) for _, data in raw_records(held.environment, KEYS)] == [META.size + 8]
    held.commands(command(kv.RevokeLease(7, term=1), MEMBER), command(kv.Put(b"k", b"v")))
    assert [len(data) for _, data in raw_records(held.environment, KEYS)] == [META.size, META.size, META.size + 8]
    held.version(CHANGE_RECORDS_SINCE)
    held.command(command(kv.Delete(b"k")))
    assert records(held.environment, b"k") == [None, None, None, BY_WEB]


def test_checked_versions_without_a_change_record_stay_valid(driver: Driver) -> None:
    driver.commands(command(kv.Put(b"k", b"v")), command(kv.Delete(b"k")), leased_put(b"k", 7))
    for tree_key, data in raw_records(driver.environment, KEYS)[:2]:
        meta = data[CONTENT].removesuffix(change_record_of(data[CONTENT]))
        overwrite(driver.environment, KEYS, tree_key, add_checksum(tree_key, meta))
    scrub(driver.environment)
    driver.command(command(kv.Put(b"k", b"v"), LONG))
    assert records(driver.environment, b"k") == [BY_WEB, None, None, BY_LONG]
    scrub(driver.environment)


def test_the_sweep_keeps_only_the_records_of_retained_versions(driver: Driver) -> None:
    driver.commands(command(kv.Put(b"old", b"1"), LONG), command(kv.Put(b"old", b"2")), auth(SwitchAuth(on=False)))
    driver.commands(*[encode_put(b"busy", b"v"), encode_delete(b"busy")] * 9, encode_put(b"new", b"v"), wall_ms=5)
    driver.command(encode_compact(driver.environment.revision))
    driver.maintain()
    assert records(driver.environment, b"old") == [BY_WEB]
    assert len(raw_records(driver.environment, KEYS)) == 2


@pytest.mark.parametrize(("prefix", "keep_revision"), [(b"", False), (b"app/", False), (b"", True)])
def test_a_restore_keeps_the_records(driver: Driver, tmp_path: Path, prefix: bytes, keep_revision: bool) -> None:
    """Rule 35 (revision jump). The restore deletes the tokens, but their names remain."""
    driver.commands(command(kv.Put(b"app/k", b"v"), LONG), leased_put(b"app/k", 7), leased_put(b"other", 8))
    driver.environment.copy_to(backup := tmp_path / "backup")
    restore(backup, KvMachine(), Configuration(), wall_seconds=2e9, prefix=prefix, keep_revision=keep_revision)
    with closing(Environment.open(backup, KvMachine())) as restored:
        assert records(restored, b"app/k") == ([BY_LONG, BY_WEB] if keep_revision else [BY_WEB])
        assert records(restored, b"other") == ([] if prefix else [BY_WEB])


def test_a_damaged_name_is_detected_and_salvage_keeps_the_other_records(driver: Driver, tmp_path: Path) -> None:
    """Rule 50 (record checks)."""
    driver.commands(leased_put(b"a", 7), command(kv.Put(b"b", b"v"), LONG), command(kv.Put(b"damaged", b"v")))
    tree_key, data = raw_records(driver.environment, KEYS)[-1]
    overwrite(driver.environment, KEYS, tree_key, flipped(data, 8 * data.rindex(b"web")))
    with pytest.raises(RecordDamaged):
        records(driver.environment, b"damaged")
    with pytest.raises(RecordDamaged):
        scrub(driver.environment)
    driver.environment.copy_to(tmp_path / "copy")
    assert not list(salvage_backup(tmp_path / "copy", tmp_path / "salvaged").losses)  # The digest confirms the key.
    with closing(Environment.open(tmp_path / "salvaged", KvMachine())) as salvaged:
        assert (records(salvaged, b"a"), records(salvaged, b"b")) == ([BY_WEB], [BY_LONG])
        assert records(salvaged, b"damaged") == [None]


@pytest.mark.parametrize(("wall_ms", "stored_ms"), [(-1, 0), (2**48 - 1, 2**48 - 1), (2**48, 0)])
def test_a_wrong_clock_does_not_prevent_a_write(driver: Driver, wall_ms: int, stored_ms: int) -> None:
    driver.command(command(kv.Put(b"k", b"v")), wall_ms=wall_ms)
    assert records(driver.environment, b"k") == [BY_WEB._replace(wall_ms=stored_ms)]
