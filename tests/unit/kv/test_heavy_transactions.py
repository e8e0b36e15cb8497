"""Rule 24 (applying in slices): the cost of heavy transactions, counted in operations, and their results."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.state_machine_driver import Driver, TickingClock

from oarlock.kv import KvMachine, encode_delete, encode_put
from oarlock.kv.apply.branches import CHUNK_BYTES
from oarlock.kv.apply.session import KvSession
from oarlock.kv.apply.store import CHUNK_KEYS
from oarlock.kv.commands import Compare, DeleteKeys, Operator, PutKey, Target, Txn, encode, numbers_of
from oarlock.kv.leases.leases import LeaseTable, list_leases

KEYS = 3 * CHUNK_KEYS + 1


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Driver]:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(2)
    yield driver
    driver.close()


def holds(driver: Driver, *compares: Compare) -> bool:
    return bool(numbers_of(driver.command(encode(Txn(compares))).body)[0])


def test_comparisons_over_one_prefix_share_one_scan(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    driver.commands(*[encode_put(b"p/%04d" % number, b"v") for number in range(KEYS)])
    scans, newest = [], KvSession.scan_range

    def counted(session: KvSession, key: bytes, end: bytes) -> Iterator[list[tuple[bytes, bytes]]]:
        scans.append(key)
        return newest(session, key, end)

    monkeypatch.setattr(KvSession, "scan_range", counted)
    versions = [Compare(b"p/", Target.VERSION, Operator.LT, 2 + number, True) for number in range(64)]
    values = [Compare(b"p/", Target.VALUE, Operator.NE, b"%d" % number, True) for number in range(64)]
    assert holds(driver, *versions, *values)
    assert scans == [b"p/"]


@pytest.mark.parametrize("odd", [0, CHUNK_KEYS - 1, CHUNK_KEYS, KEYS - 1])
def test_one_key_anywhere_in_a_large_prefix_decides_a_comparison(driver: Driver, odd: int) -> None:
    value, key = b"v" * (CHUNK_BYTES // 100), b"p/%04d" % odd
    driver.commands(*[encode_put(b"p/%04d" % number, value) for number in range(KEYS)])
    always = Compare(b"p/", Target.LEASE, Operator.EQ, 0, True)
    compares = [
        Compare(b"p/", Target.VALUE, Operator.EQ, value, True),
        Compare(b"p/", Target.VALUE, Operator.GT, b"a", True),
        Compare(b"p/", Target.VERSION, Operator.NE, 2, True),
        Compare(b"p/", Target.VERSION, Operator.IN, (1, 3), True),
        Compare(b"p/", Target.MOD_REVISION, Operator.LT, KEYS + 1, True),
    ]
    assert holds(driver, always, *compares)
    driver.command(encode_put(key, b"a"))
    assert not any(holds(driver, always, compare) for compare in compares)
    driver.command(encode_delete(key))
    assert holds(driver, always, *compares)


def test_leases_of_a_deleted_prefix_are_revoked_in_slices(driver: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    driver.commands(*[encode(Txn((), (PutKey(b"p/%d" % lease, b"", lease, 1000),))) for lease in range(1, KEYS + 1)])
    ended, end = [0], LeaseTable.delete

    def counted(leases: LeaseTable, lease: int) -> None:
        ended[-1] += 1
        end(leases, lease)

    monkeypatch.setattr(LeaseTable, "delete", counted)
    job = driver.environment.begin([driver.batch(encode(Txn((), (DeleteKeys(b"p/", prefix=True),))))])
    while not job.run(0.5, TickingClock()):
        ended.append(0)
    job.commit()
    assert (sum(ended), max(ended)) == (KEYS, CHUNK_KEYS)
    with driver.environment.reader() as trees:
        assert list_leases(trees, 0, 1) == []
