"""The leader keeps history beyond five minutes, within a limit in revisions and a limit in bytes (safety rule 24)."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.state_machine_driver import Driver, never

from oarlock.kv import KvMachine, compaction, encode_compact, encode_delete, encode_put, retention
from oarlock.kv.commands import DeleteKeys, Txn, encode
from oarlock.kv.metadata import REVISIONS, read_metadata
from oarlock.kv.reads import history
from oarlock.machine import MaintenanceLimits

MIB = 1 << 20


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[Driver]:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    yield driver
    driver.close()


def settled_floor(
    kv: Driver, keep_revisions: int | None, *, after_ms: int = retention.RETAIN_MS, keep_ms: int = 0
) -> int:
    """Lets time pass, applies what the leader proposes in ten rounds, and returns the compaction revision."""
    kv.time_ms += after_ms
    for _ in range(10):
        with kv.environment.reader() as trees:
            payload = kv.machine.housekeeping(trees, kv.time_ms, keep_revisions, keep_ms)
        if payload is not None:
            kv.command(payload)
    with kv.environment.reader() as trees:
        return read_metadata(trees).floor


@pytest.mark.parametrize(("keep_revisions", "floor"), [(0, 1005), (7, 998), (1000, 0), (300, 705), (None, 0)])
def test_the_last_revisions_outlive_five_minutes(kv: Driver, keep_revisions: int | None, floor: int) -> None:
    kv.commands(*[encode_put(b"a", b"v")] * 1005)
    assert settled_floor(kv, keep_revisions) == floor


def test_five_minutes_are_kept_beyond_both_limits(kv: Driver) -> None:
    kv.commands(*[encode_put(b"a", bytes(MIB))] * 20)
    assert settled_floor(kv, 18, after_ms=retention.RETAIN_MS - 1) == 0


@pytest.mark.slow
def test_large_superseded_values_shorten_the_extended_history(kv: Driver) -> None:
    assert retention.extended_history_limit(100) == 16 * MIB
    kv.commands(*[encode_put(b"a", bytes(MIB))] * 40)
    assert settled_floor(kv, 100) == 25  # With their overhead, 15 superseded values fit.
    kv.commands(*[encode_put(b"a", bytes(MIB))] * 3)
    assert settled_floor(kv, 100) == 28


def test_current_values_do_not_count_until_they_are_deleted(kv: Driver) -> None:
    names = [b"%d" % number for number in range(20)]
    kv.commands(*[encode_put(name, bytes(MIB)) for name in names])
    assert settled_floor(kv, 100) == 0
    kv.commands(*map(encode_delete, names))
    assert settled_floor(kv, 100) == 25


def test_one_revision_above_the_limit_is_compacted(kv: Driver) -> None:
    kv.version(2)
    kv.commands(*[encode_put(b"k%d" % number, bytes(MIB)) for number in range(20)])
    kv.commands(encode(Txn((), (DeleteKeys(b"k", prefix=True),))), encode_put(b"a", b""))
    assert settled_floor(kv, 100) == 21


@pytest.mark.parametrize(("count", "remaining"), [(3, 3), (compaction.LARGE_REVISION_CHANGES + 1, 0)])
def test_a_member_that_is_low_on_space_deletes_only_numerous_tombstones(kv: Driver, count: int, remaining: int) -> None:
    kv.version(2)
    kv.commands(*[encode_put(b"k%d" % number, b"") for number in range(count)])
    kv.commands(encode(Txn((), (DeleteKeys(b"k", prefix=True),))), encode_compact(count + 1))
    for is_low, expected in ((False, count), (True, remaining)):
        assert not kv.environment.maintain(1.0, never, MaintenanceLimits(low_on_space=is_low))
        with kv.environment.reader() as trees:
            assert trees.txn.stat(trees.named[REVISIONS])["entries"] == expected
            assert history.compact_revision(trees) == (count + 1 if expected else count + 2)
    assert kv.commands(encode_put(b"k", b""))[0].revision == count + 2, "the revision must not depend on the history"


def test_history_is_kept_by_age_and_its_samples_end_with_it(kv: Driver) -> None:
    kv.version(5)
    for _ in range(200):
        kv.time_ms += 60_000
        kv.command(encode_put(b"a", b"v"))
    kv.reopen()
    assert settled_floor(kv, 0, after_ms=0, keep_ms=86_400_000) == 0
    assert settled_floor(kv, 90, after_ms=0, keep_ms=3_600_000) == 110
    assert settled_floor(kv, 0, after_ms=0, keep_ms=3_600_000) == 139
    assert settled_floor(kv, 0, after_ms=3_600_000, keep_ms=3_600_000) == 200
    counts = []
    for _ in range(4):
        kv.time_ms += retention.SAMPLE_MS
        kv.command(encode_put(b"a", b"v"))
        with kv.environment.reader() as trees:
            counts.append(retention.SAMPLES.count(trees))
    assert counts == [137, 74, 11, 5]
