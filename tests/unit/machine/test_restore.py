"""A backup becomes the first state of a new cluster: all of it, or one prefix, or nothing (rule 35)."""

import gzip
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace
from tests.support.counter_machine import CounterMachine
from tests.support.legacy_member import LegacyMember
from tests.support.old_entries import legacy_call
from tests.support.state_machine_driver import Driver
from tests.unit.machine.support import OLD

from oarlock import Machine, Table, command
from oarlock.cluster.revision_jump import MARGIN, SHORT_SCALE
from oarlock.cluster.versions import TTL_KEYS_SINCE
from oarlock.codec.legacy.encoding import pack
from oarlock.kv import KvMachine, encode_put
from oarlock.kv.commands import (
    CheckpointLeases,
    Enter,
    Fenced,
    GrantLease,
    Leave,
    PutKey,
    StoreDeadlines,
    Txn,
    encode,
    numbers_of,
)
from oarlock.kv.encoding import pack_record, pack_revision
from oarlock.kv.leases.leases import LEASE_RECORDS, keys_of, list_leases, queue_of, read_lease_metadata
from oarlock.kv.metadata import read_metadata, write_metadata
from oarlock.kv.reads.query import Compacted, get, list_page
from oarlock.kv.versions import CHANGES
from oarlock.machine import CannotRestore, Command, ContentSummary, Result, Status, Trees, WrongState
from oarlock.machine.auth.tokens import AuthChange, IssueToken, SwitchAuth, digest_of, encode_change
from oarlock.machine.auth.user_commands import AddRole, AddUser, encode_user_command
from oarlock.machine.command import MEMBER
from oarlock.machine.integrity.verify import inspect, inspect_any
from oarlock.machine.permissions import Permissions
from oarlock.machine.restore import RestoredState, restore
from oarlock.raft.types import Configuration, Member
from oarlock.typed import TypedMachine
from oarlock.typed.call_encoding import call_of
from oarlock.typed.restore import AnyMachine

NEW = Configuration(voters=(Member("new-0000000000000001", "http://new:2380", "http://new:2379"),), min_voters=3)
NOW = 1_800_000_000.0


class Shop(Machine):
    version = 2
    stock: Table[str, int]

    @command
    def add(self, what: str) -> int:
        self.stock[what] = self.stock.get(what, 0) + 1
        return self.context.index


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[Driver]:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(2)
    yield driver
    driver.close()


def saved(driver: Driver, name: str = "backup") -> Path:
    path = driver.path.with_name(name)
    path.unlink(missing_ok=True)
    driver.environment.copy_to(path)
    return path


def restored(path: Path, now: float = NOW, *, prefix: bytes = b"", keep_tokens: bool = False) -> RestoredState:
    return restore(path, KvMachine(), NEW, wall_seconds=now, prefix=prefix, keep_tokens=keep_tokens)


@pytest.fixture
def opened(tmp_path: Path) -> Iterator[list[Driver]]:
    drivers: list[Driver] = []
    yield drivers
    for driver in drivers:
        driver.close()


def continued(path: Path, opened: list[Driver]) -> Driver:
    """The new cluster at work."""
    opened.append(Driver(path, KvMachine()))
    return opened[-1]


def test_keep_revision_keeps_the_revision_and_the_history(kv: Driver, opened: list[Driver]) -> None:
    kv.commands(encode_put(b"a", b"1"), encode_put(b"a", b"2"))
    path = saved(kv)
    assert restore(path, KvMachine(), NEW, wall_seconds=NOW, keep_revision=True).revision == 2
    new = continued(path, opened)
    with new.environment.reader() as trees:
        first = get(trees, b"a", 1)
    assert first is not None
    assert first.value == b"1"


def test_restore_keeps_all_keys_and_jumps_past_the_old_revisions(kv: Driver, opened: list[Driver]) -> None:
    kv.commands(encode_put(b"a", b"1"), encode_put(b"b", b"2"), encode_put(b"a", b"3"))
    path = saved(kv)
    before = inspect(path, KvMachine())
    found = restored(path)
    assert (found.keys, found.content_hash) == before.content == (2, before.content.content_hash)
    assert found.revision == SHORT_SCALE.at(NOW)
    assert (found.content.placed.configuration, found.content.cluster_version) == (NEW, 2)
    assert not [other for other in path.parent.iterdir() if other.name.startswith("backup-")]
    new = continued(path, opened)
    assert (new.environment.applied, new.environment.placed) == (found.content.applied, found.content.placed)
    new.maintain()  # what was superseded can go
    with new.environment.reader() as trees:
        assert [(item.key, item.value, item.mod_revision) for item in list_page(trees).items] == [
            (b"a", b"3", 3),
            (b"b", b"2", 2),
        ]
        with pytest.raises(Compacted):
            list_page(trees, revision=3)
    assert new.command(encode_put(b"a", b"4", if_match=3)).revision == found.revision + 1


def test_restoring_a_backup_twice_never_reuses_a_revision(kv: Driver, opened: list[Driver]) -> None:
    kv.command(encode_put(b"a", b"1"))
    first, second = saved(kv, "first"), saved(kv, "second")
    restored(first)
    new = continued(first, opened)
    for _ in range(100):
        last = new.command(encode_put(b"a", b"2")).revision
    assert restored(second, NOW + 0.01).revision > last
    assert restored(saved(new, "third"), 0.0).revision == last + MARGIN, "by a clock that is wrong"
    with pytest.raises(CannotRestore, match="clock"):
        restored(saved(kv), 2.0**40)


def test_going_back_to_an_older_backup_never_reuses_a_revision(kv: Driver, opened: list[Driver]) -> None:
    """The backup `idle` has a restored revision, but its last write precedes that restore."""
    kv.command(encode_put(b"a", b"1"))
    restored(first := saved(kv, "first"))
    running = continued(first, opened)
    backups = {"old": saved(kv, "old").read_bytes(), "idle": saved(running, "idle").read_bytes()}
    last = running.command(encode_put(b"a", b"2")).revision
    backups["new"] = saved(running, "new").read_bytes()
    for second, name in enumerate(("new", "old", "idle", "old", "new"), 1):
        (path := first.with_name(f"restored{second}")).write_bytes(backups[name])
        assert restored(path, NOW + second).revision > last, name
        last = continued(path, opened).command(encode_put(b"a", b"3")).revision


def test_prefix_restore_includes_the_leases_and_locks_of_the_prefix(kv: Driver, opened: list[Driver]) -> None:
    kv.commands(
        *(encode(GrantLease(lease, 60_000)) for lease in (7, 8, 9)),
        encode(Txn(then=(PutKey(b"app/kept", b"k", 7), PutKey(b"apple", b"x", 8), PutKey(b"zoo", b"x", 7)))),
        encode(Enter(b"app/lock", b"one", 8)),
        encode(Enter(b"app/lock", b"two", 9, waits=True)),
        encode(Enter(b"other/lock", b"one", 7)),
        Command(encode_put(b"other", b"1"), "a-key", bytes(16)),
    )
    path = saved(kv)
    before = inspect(path, KvMachine(), b"app/").content
    found = restored(path, prefix=b"app/")
    assert (found.keys, found.content_hash) == before == (3, before.content_hash)
    new = continued(path, opened)
    with new.environment.reader() as trees:
        assert [item.key for item in list_page(trees).items] == [b"app/kept", b"app/lock/8", b"app/lock/9"]
        assert [keys_of(trees, lease, 9) for lease in (7, 8, 9)] == [[b"app/kept"], [b"app/lock/8"], [b"app/lock/9"]]
        assert [waiter.lease for waiter in queue_of(trees, b"app/lock", 9)] == [8, 9]
        assert queue_of(trees, b"other/lock") == []
    assert new.environment.idempotency_records == 0, "what they answer for is not there"
    with pytest.raises(CannotRestore, match="begins with 'none/'"):
        restored(saved(kv, "other"), prefix=b"none/")


def test_restored_locks_and_leases_stay_valid_with_their_full_ttl(kv: Driver, opened: list[Driver]) -> None:
    """And the tokens that the lost cluster gave out after the backup are no holder's, ever."""
    kv.commands(encode(GrantLease(7, 100_000)), encode(GrantLease(8, 100_000)))
    token = numbers_of(kv.command(encode(Enter(b"lock", b"", 7))).body)[0]
    kv.command(encode(Enter(b"lock", b"", 8, waits=True)))
    with kv.environment.reader() as trees:
        order = [lease.order for _, lease in list_leases(trees, 0, 9)]
    kv.command(encode(CheckpointLeases(1, ((7, order[0], 5_000),))))
    path = saved(kv)
    lost = kv.command(encode(Enter(b"lock", b"", 7))).revision
    revision = restored(path).revision
    new = continued(path, opened)
    with new.environment.reader() as trees:
        assert [lease.remaining_ms for _, lease in list_leases(trees, 0, 9)] == [0, 0]
    assert new.command(encode(Fenced(b"lock", token, encode_put(b"a", b"1")))).status == Status.CREATED
    new.command(encode(Leave(b"lock", token)))
    again = numbers_of(new.command(encode(Enter(b"lock", b"", 7, waits=True))).body)[0]
    assert again > revision > lost


def test_restored_ttl_keys_keep_their_stored_deadlines(kv: Driver, opened: list[Driver]) -> None:
    kv.version(TTL_KEYS_SINCE)
    keys = (b"app/stored", b"app/checkpointed", b"other/stored")
    kv.command(encode(Txn((), tuple(PutKey(key, b"", lease, 100_000) for lease, key in enumerate(keys, 1)))))
    kv.commands(encode(StoreDeadlines(1, 7_000, ((1, 1, 5_000), (3, 3, 1)))), encode(CheckpointLeases(1, ((2, 2, 9),))))
    path = saved(kv)
    restored(path, prefix=b"app/")
    inspect(path, KvMachine())
    with continued(path, opened).environment.reader() as trees:
        assert [(lease.remaining_ms, lease.deadline_ms) for _, lease in list_leases(trees, 0, 9)] == [
            (5_000, 12_000),
            (0, 0),
        ]
        assert read_lease_metadata(trees)[-2:] == (2, 7_000)


@pytest.mark.parametrize("keep_tokens", [False, True])
def test_restore_keeps_authentication_enabled_and_drops_tokens_unless_asked(
    kv: Driver, opened: list[Driver], keep_tokens: bool
) -> None:
    def change(driver: Driver, what: AuthChange) -> Result:
        return driver.command(Command(encode_change(what), by=MEMBER, of_access=True))

    issued = change(kv, IssueToken("web", digest_of(b"web.s3cret"), Permissions(write=(b"",))))
    web = int.from_bytes(issued.body, "big")
    change(kv, SwitchAuth(on=True))
    path = saved(kv)
    restored(path, keep_tokens=keep_tokens)
    new = continued(path, opened)
    access = new.environment.access
    assert access.on
    assert access.switched_at <= new.environment.applied.index
    assert (access.find(b"web.s3cret", 0) is not None) == keep_tokens
    response = new.command(Command(encode_put(b"a", b"1"), by=web))
    assert response.status == (Status.CREATED if keep_tokens else Status.UNAUTHORIZED)
    again = change(new, IssueToken("other", digest_of(b"other.s3cret"), Permissions()))
    assert int.from_bytes(again.body, "big") > web


@pytest.mark.parametrize("keep_tokens", [False, True])
def test_restore_keeps_or_drops_users_and_roles_together(kv: Driver, opened: list[Driver], keep_tokens: bool) -> None:
    kv.version(5)
    for change in (AddUser("web", b"hash"), AddRole("app")):
        kv.command(Command(encode_user_command(change), by=MEMBER, of_access=True))
    path = saved(kv)
    restored(path, keep_tokens=keep_tokens)
    access = continued(path, opened).environment.access
    assert [*access.tokens, *access.roles] == (["web", "app"] if keep_tokens else [])


def test_retry_of_a_command_in_the_backup_is_not_applied_twice(kv: Driver, opened: list[Driver]) -> None:
    """And one of what came after it is done, since it is gone."""
    before, after = (Command(encode_put(name, b"1"), name.decode(), bytes(16)) for name in (b"before", b"after"))
    first = kv.command(before)
    path = saved(kv)
    kv.command(after)
    old = saved(kv, "old")
    revision = restored(path).revision
    new = continued(path, opened)
    assert new.command(before) == first
    assert new.command(after).revision == revision + 1
    revision = restored(old, NOW + 301).revision
    assert continued(old, opened).command(before).revision == revision + 1, "it is another write by now"


def test_restored_custom_state_machine_continues_after_the_revision_jump(tmp_path: Path) -> None:
    path = tmp_path / "backup"
    with LegacyMember(Shop) as member:
        assert [member.do(Shop.add, "tea") for _ in range(3)] == [1, 2, 3]
        member.driver.environment.copy_to(path)
    before = inspect(path, TypedMachine(Shop))
    assert inspect_any(path, AnyMachine) == before, "without the class"
    with pytest.raises(CannotRestore, match="prefix"):
        restore(path, TypedMachine(Shop), NEW, wall_seconds=NOW, prefix=b"t")
    assert inspect(path, TypedMachine(Shop)) == before
    found = restore(path, TypedMachine(Shop), NEW, wall_seconds=NOW)
    assert (found.keys, found.content_hash) == before.content
    new = Driver(path, TypedMachine(Shop))
    payload = legacy_call(call_of(Shop, Shop.add), ("tea",), {})
    result = new.command(payload)
    assert (result.revision, result.body) == (found.revision + 1, pack(found.revision + 1))
    new.close()


def test_a_backup_of_the_first_release_is_restored(tmp_path: Path, opened: list[Driver]) -> None:
    """Saved by a member of commit bc21fff."""
    path = tmp_path / "backup"
    path.write_bytes(gzip.decompress(OLD.read_bytes()))
    assert inspect(path, KvMachine()).head.revision == 6
    assert restored(path).keys == 3
    new = continued(path, opened)
    with new.environment.reader() as trees:
        assert [(item.key, item.value) for item in list_page(trees).items] == [
            (b"app/a", b"one"),
            (b"app/b", b"2"),
            (b"keyed", b"4"),
        ]
    new.version(2)
    assert new.command(encode(GrantLease(7, 60_000))).status == Status.CREATED


def test_damaged_or_foreign_backup_is_rejected_and_left_unchanged(kv: Driver) -> None:
    kv.command(encode_put(b"a", bytes(9000)))
    path = saved(kv)
    original = path.read_bytes()
    value, pages = original.index(bytes(8000)), original.index(b"revisions\0") + 34  # of that tree; see MDB_db in mdb.c
    spoilt = {
        "damaged .*pages": original[:pages] + b"\xff" + original[pages + 1 :],
        "compressed; decompress it with `gunzip`": OLD.read_bytes(),
        "not an Oarlock snapshot": b"a text\n" * 5000,
        "not an Oarlock snapshot, or it is truncated": b"",
        "damaged": original[:-4096],
        "damaged .*'a'": original[:value] + b"x" + original[value + 1 :],
    }
    for why, data in spoilt.items():
        path.write_bytes(data)
        with pytest.raises(WrongState, match=why):
            restored(path)
        assert path.read_bytes() == data
    path.write_bytes(original)
    with pytest.raises(WrongState, match="belongs to the state machine 'kv'"):
        restore(path, CounterMachine(), NEW, wall_seconds=NOW)
    kv.environment.close()
    empty = Driver(path.with_name("empty"), KvMachine())
    with pytest.raises(WrongState, match="empty"):
        restored(saved(empty))
    empty.close()


class ObservedStore(KvMachine):
    """Counts the passes over the content, and calls `fault` while the restore changes the file."""

    def __init__(self, fault: Callable[[Trees], object] = lambda trees: None) -> None:
        self.fault, self.passes = fault, 0

    def verify_content(self, trees: Trees, prefix: bytes) -> ContentSummary:
        self.passes += 1
        return super().verify_content(trees, prefix)

    def prepare_restore(self, trees: Trees, later: Callable[[int], int], prefix: bytes) -> None:
        super().prepare_restore(trees, later, prefix)
        self.fault(trees)


def backup_with_a_lease(kv: Driver) -> Path:
    kv.version(5)
    kv.commands(encode_put(b"a", b"balance=1000"), encode_put(b"b", b"x" * 600_000), encode(GrantLease(7, 60_000)))
    return saved(kv)


@pytest.mark.parametrize(("prefix", "passes"), [(b"", 1), (b"a", 2)])
def test_restore_reads_the_content_again_only_if_it_has_changed(kv: Driver, prefix: bytes, passes: int) -> None:
    path, machine = backup_with_a_lease(kv), ObservedStore()
    found = restore(path, machine, NEW, wall_seconds=NOW, prefix=prefix)
    assert machine.passes == passes
    assert (found.keys, found.content_hash) == inspect(path, KvMachine()).content


@pytest.mark.parametrize("find", [bytes.index, bytes.rindex])
def test_value_that_is_damaged_after_the_verification_is_not_restored(kv: Driver, find: Callable[..., int]) -> None:
    path = backup_with_a_lease(kv)

    def damage(_: Trees) -> None:
        with path.open("r+b") as file:
            file.seek(find(file.read(), b"x" * 2000))
            file.write(b"y")

    with pytest.raises(WrongState, match="'b' is damaged"):
        restore(path, ObservedStore(damage), NEW, wall_seconds=NOW)


FAULTY_CHANGES: dict[str, Callable[[Trees], object]] = {
    "value": lambda trees: CHANGES.put(trees, pack_revision(1), pack_record(0, b"a", b"balance=9000")),
    "digest": lambda trees: write_metadata(trees, replace(read_metadata(trees), digest=b"1" * 16)),
    "lease": lambda trees: LEASE_RECORDS.delete(trees, (7).to_bytes(8, "big")),
}


@pytest.mark.parametrize("change", FAULTY_CHANGES)
def test_restore_that_writes_wrong_records_fails(kv: Driver, change: str) -> None:
    with pytest.raises((AssertionError, WrongState), match=r"changed the content|do not match their digest"):
        restore(backup_with_a_lease(kv), ObservedStore(FAULTY_CHANGES[change]), NEW, wall_seconds=NOW)
