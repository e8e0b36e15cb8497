"""Commands over more keys than one internal part or page holds, compared with the model at the real sizes."""

import random
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from tests.support.models.kv_model import Model
from tests.support.state_machine_driver import Driver, TickingClock, replay

from oarlock.kv import KeyValue, KvMachine, list_page
from oarlock.kv.apply.store import CHUNK_KEYS
from oarlock.kv.commands import (
    CheckpointLeases,
    Compact,
    Compare,
    DeleteKeys,
    Enter,
    GrantLease,
    Leave,
    Operation,
    Operator,
    PutKey,
    RevokeLease,
    Target,
    Txn,
    encode,
)
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.leases.leases import MAX_CHECKED_KEYS, keys_of, list_leases, may_use_lease, queue_of
from oarlock.kv.metadata import KEYS
from oarlock.kv.reads import history
from oarlock.machine import Environment, Trees
from oarlock.machine.integrity.verify import inspect
from oarlock.machine.permissions import Permissions
from oarlock.machine.restore import restore
from oarlock.raft.types import Configuration

SIZES = (CHUNK_KEYS - 1, CHUNK_KEYS, CHUNK_KEYS + 1, 2 * CHUNK_KEYS, 2 * CHUNK_KEYS + 1, 4 * CHUNK_KEYS + 3)
NEIGHBOURS = (b"k", b"k.", b"k0", b"l")  # these sort directly before and after the prefix
PREFIX = b"k/"
ALL = 1_000_000


def key(number: int) -> bytes:
    return b"k/%05d" % number


def listed(trees: Trees) -> list[KeyValue]:
    page = list_page(trees)
    items = list(page.items)
    while page.more:
        page = list_page(trees, after=page.after, revision=page.revision)
        items += page.items
    return items


class Store:
    """Applies each command to the store, in the smallest possible slices, and to the model, and compares the two."""

    def __init__(self, driver: Driver) -> None:
        self.driver, self.model = driver, Model()
        self.put(*NEIGHBOURS)

    def apply(self, command: Operation) -> None:
        before, entry = dict(self.model.now), self.driver.batch(encode(command))
        self.driver.entries.append(entry)
        job, clock = self.driver.environment.begin([entry]), TickingClock()
        while not job.run(0.5, clock):
            pass
        ((result,),) = job.commit()
        assert (result.status, result.revision, result.body) == self.model.apply(command)
        if self.model.changes:
            self._check_revision(before)

    def put(self, *keys: bytes, value: bytes = b"same", lease: int = 0) -> None:
        self.apply(Txn((), tuple(PutKey(one, value, lease) for one in keys)))

    def delete(self, *keys: bytes) -> None:
        self.apply(Txn((), tuple(map(DeleteKeys, keys))))

    def _check_revision(self, before: dict[bytes, KeyValue]) -> None:
        revision = self.model.revision
        with self.driver.environment.reader() as trees:
            changes, more = history.changes(trees, revision - 1, LAST_SUB, revision, CHUNK_KEYS)
            while more:
                part, more = history.changes(trees, revision, changes[-1].sub, revision, CHUNK_KEYS)
                changes += part
            found = [(one.key, None if one.deleted else history.item_of(trees, one)) for one in changes]
            assert found == self.model.changes
            assert [history.previous_version(trees, one) for one in changes] == [before.get(one.key) for one in changes]

    def check(self) -> None:
        """Compares keys and leases, then replays the log without slices, then verifies a backup's digests."""
        model, environment = self.model, self.driver.environment
        with environment.reader() as trees:
            assert listed(trees) == [item for _, item in sorted(model.now.items())]
            leases = {number: (one.ttl_ms, one.single_key, one.order) for number, one in list_leases(trees, 0, ALL)}
            assert leases == model.leases
            leased = sorted((item.lease, name) for name, item in model.now.items() if item.lease)
            assert [(lease, name) for lease in leases for name in keys_of(trees, lease, ALL)] == leased
        with closing(Environment.open(self.driver.path.with_name("replayed.mdb"), KvMachine())) as other:
            replay(other, self.driver.entries)
            assert other.state_hash == environment.state_hash
        backup = self.driver.path.with_name(f"backup-{environment.applied.index}")
        environment.copy_to(backup)
        assert inspect(backup, KvMachine()).content.keys == len(model.now)


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as driver:
        driver.version(2)
        yield Store(driver)


@pytest.mark.parametrize("size", SIZES)
def test_a_comparison_over_a_prefix_sees_every_key(store: Store, size: int) -> None:
    """One key differs from the others, at each position next to the edge of a part."""
    store.put(*map(key, range(size)))
    positions = {0, size - 1, *(edge + offset for edge in range(CHUNK_KEYS, size, CHUNK_KEYS) for offset in (-1, 0, 1))}
    for position in sorted(positions & set(range(size))):
        comparisons = (
            Compare(PREFIX, Target.VALUE, Operator.EQ, b"same", prefix=True),
            Compare(PREFIX, Target.MOD_REVISION, Operator.LT, store.model.revision + 1, prefix=True),
        )
        for value in (None, b"different"):
            if value:
                store.put(key(position), value=value)
            for compare in comparisons:
                store.apply(Txn((compare,)))
        store.put(key(position))


@pytest.mark.parametrize(("size", "value_bytes"), [(2 * CHUNK_KEYS + 1, 1), (9, 100_000)])
def test_every_operator_finds_the_one_key_that_differs(store: Store, size: int, value_bytes: int) -> None:
    low, middle, high = (letter * value_bytes for letter in (b"a", b"m", b"z"))
    store.put(*map(key, range(size)), value=middle)
    for position in range(0, size, 1 if size < CHUNK_KEYS else CHUNK_KEYS):
        for value in (low, high, middle):
            store.put(key(position), value=value)
            for operator, operand in (
                (Operator.EQ, middle),
                (Operator.NE, high),
                (Operator.GT, low),
                (Operator.LT, high),
            ):
                store.apply(Txn((Compare(PREFIX, Target.VALUE, operator, operand, prefix=True),)))


@pytest.mark.parametrize("size", SIZES)
def test_deleting_a_prefix_revokes_the_lease_of_each_key(store: Store, size: int) -> None:
    store.apply(Txn((), tuple(PutKey(key(number), b"", 1 + number, 5000) for number in range(size))))
    store.apply(Txn((), (DeleteKeys(PREFIX, prefix=True),)))
    store.check()


@pytest.mark.parametrize("dead", SIZES)
def test_commands_look_past_whole_parts_of_deleted_keys(store: Store, dead: int) -> None:
    is_empty = Txn((Compare(PREFIX, Target.VERSION, Operator.EQ, 0, prefix=True),))
    has_keys = Txn((Compare(PREFIX, Target.VERSION, Operator.GT, 0, prefix=True),))
    store.put(*map(key, range(1, dead + 1)))
    store.delete(*map(key, range(1, dead + 1)))
    for living in ((), (0,), (dead + 1,), (0, dead + 1)):
        store.put(*map(key, living))
        for command in (is_empty, has_keys, Txn((), (DeleteKeys(PREFIX, prefix=True),))):
            store.apply(command)
    store.check()


@pytest.mark.parametrize("size", SIZES)
def test_prefix_deletion_handles_versions_tombstones_and_leases(store: Store, size: int) -> None:
    rng, keys = random.Random(size), list(map(key, range(size)))
    store.apply(GrantLease(1, 5000))
    store.put(*keys)
    store.put(*rng.sample(keys, size // 2), value=b"second", lease=1)
    store.apply(Txn((), tuple(PutKey(keys[-n], b"own lease", 10 + n, 5000) for n in (1, size // 2, size))))
    store.delete(*rng.sample(keys, size // 10))
    store.apply(Txn((), (PutKey(b"a", b"before"), DeleteKeys(PREFIX, prefix=True), PutKey(b"z", b"after"))))
    store.check()
    store.apply(Txn((), (PutKey(b"z", b"later"),)))  # The tombstones of the compaction revision itself would remain.
    store.apply(Compact(store.model.revision))
    while store.driver.environment.maintain(50.0, TickingClock()):
        pass
    with store.driver.environment.reader() as trees:
        assert trees.txn.stat(trees.named[KEYS])["entries"] == len(store.model.now), "compaction left old versions"
    store.check()


@pytest.mark.parametrize("size", SIZES)
def test_revoking_a_lease_deletes_all_its_keys_and_no_others(store: Store, size: int) -> None:
    for lease in (1, 2, 3):
        store.apply(GrantLease(lease, 5000))
    store.put(*(key(3 * number) for number in range(size - 1)), lease=2)
    store.put(key(1), key(3 * size), lease=1)
    store.put(key(2), key(3 * size + 1), lease=3)
    for lease in (2, 3):  # the lock's key is the last key of lease 2
        store.apply(Enter(b"lock", b"", lease, waits=True))
    store.apply(RevokeLease(2))
    with store.driver.environment.reader() as trees:
        assert queue_of(trees, b"lock", ALL) == store.model.queue(b"lock")
    store.check()


def test_a_long_lock_queue_keeps_its_order(store: Store) -> None:
    leases = random.Random(0).sample(range(1, 100_000), CHUNK_KEYS + 50)
    for lease in leases:
        store.apply(Enter(b"lock", b"", lease, waits=True, ttl_ms=5000, place_ms=1000))
    for waiter in store.model.queue(b"lock")[::100]:
        store.apply(Leave(b"lock", waiter.token))
    with store.driver.environment.reader() as trees:
        assert queue_of(trees, b"lock", ALL) == store.model.queue(b"lock")
    store.apply(Txn((), (DeleteKeys(b"lock/", prefix=True),)))
    store.check()


@pytest.mark.parametrize("foreign", [0, 1, MAX_CHECKED_KEYS - 1])
def test_a_lease_belongs_to_the_writer_of_one_of_its_first_keys(store: Store, foreign: int) -> None:
    store.apply(GrantLease(1, 5000))
    store.put(*map(key, range(foreign)), *(b"mine/%d" % number for number in range(MAX_CHECKED_KEYS)), lease=1)
    with store.driver.environment.reader() as trees:
        assert may_use_lease(trees, 1, Permissions(write=(b"mine/",)))
        assert not may_use_lease(trees, 1, Permissions(write=(b"other/",)))


@pytest.mark.parametrize("prefix", [b"", PREFIX])
def test_a_restore_keeps_more_keys_and_leases_than_a_page_holds(store: Store, prefix: bytes) -> None:
    names = [*map(key, range(1100)), *(b"other/%d" % number for number in range(1100))]
    random.Random(0).shuffle(names)
    store.apply(Txn((), tuple(PutKey(name, b"", lease, 90_000) for lease, name in enumerate(names, 1))))
    with store.driver.environment.reader() as trees:
        checkpoints = tuple((lease, one.order, 1000) for lease, one in list_leases(trees, 0, ALL))
    store.apply(CheckpointLeases(1, checkpoints))
    backup = store.driver.path.with_name("backup")
    store.driver.environment.copy_to(backup)
    restore(backup, KvMachine(), Configuration(), wall_seconds=1e9, prefix=prefix)
    wanted = [item for name, item in sorted(store.model.now.items()) if name.startswith(prefix)]
    with closing(Environment.open(backup, KvMachine())) as restored, restored.reader() as trees:
        assert listed(trees) == wanted
        remaining = {lease: one.remaining_ms for lease, one in list_leases(trees, 0, ALL)}
        assert remaining == {item.lease: 0 for item in wanted if item.lease}
