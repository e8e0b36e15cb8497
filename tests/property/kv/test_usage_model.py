"""Compares the sizes by prefix and the stored number of keys with values that are computed naively."""

import random
import tracemalloc
from contextlib import closing
from pathlib import Path

import pytest
from tests.support.models.random_store import KEYS, content_of, fill
from tests.support.models.range_commands import RangeCommands
from tests.support.state_machine_driver import Driver, TickingClock

from oarlock.cli.usage.from_file import file_usage
from oarlock.cluster.versions import PAGED_RECORDS_SINCE, RANGES_SINCE
from oarlock.etcd_snapshot.export import export_chunks, plan_export
from oarlock.kv import KvMachine, encode_delete, encode_put, list_page
from oarlock.kv.commands import GrantLease, RevokeLease, encode
from oarlock.kv.reads.key_count import stored_key_count
from oarlock.kv.reads.usage import LARGEST_KEYS, Totals, Usage, UsageCounter
from oarlock.kv.reads.version_sizes import STEP_VERSIONS, read_sizes
from oarlock.machine.records import PAGE_CONTENT_BYTES


def check_entry(entry: Usage, sizes: dict[bytes, int]) -> None:
    own = [size for key, size in sizes.items() if (key == entry.name if entry.is_key else key.startswith(entry.name))]
    assert entry.totals == (len(own), sum(own), 0, len(own))
    if entry.children:
        parts = [child.totals for child in entry.children]
        assert parts == sorted(parts, key=lambda totals: -totals.live_bytes)
        assert tuple(map(sum, zip(*parts, entry.other or Totals(), strict=True))) == entry.totals
    for child in entry.children:
        check_entry(child, sizes)


def test_every_entry_is_exact_and_a_limit_keeps_the_largest() -> None:
    for rng in map(random.Random, range(100)):
        prefix, depth, limit = rng.choice((b"", b"a", b"/")), rng.randint(1, 4), rng.randint(1, 9)
        sizes = {prefix + bytes(rng.choices(b"//.0\xff", k=rng.randint(1, 7))): rng.randint(1, 50) for _ in range(60)}
        reports = []
        for counter in (UsageCounter(prefix, depth, limit, 0), UsageCounter(prefix, depth, len(sizes), 0)):
            counter.add((key, 1, sizes[key], False) for key in sorted(sizes))
            reports.append(counter.finish(1))
            check_entry(reports[-1].root, sizes)
        limited, complete = ([child[:3] for child in report.root.children] for report in reports)
        assert (limited, reports[1].root.other) == (complete[:limit], None)
        largest = sorted(sizes, key=lambda key: (-sizes[key], key))[:LARGEST_KEYS]
        assert [key.name for key in reports[0].largest_keys] == largest


def test_memory_does_not_grow_with_the_number_of_children() -> None:
    counter = UsageCounter(b"", 2, 5, 0)
    tracemalloc.start()
    try:
        counter.add((b"%06d/key" % number, 1, number + 1, False) for number in range(20_000))
        peak_bytes = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_bytes < 500_000
    assert counter.finish(1).root.other == (19_995, sum(range(19_996)), 0, 19_995)


@pytest.mark.parametrize("seed", range(9))
def test_backup_and_its_etcd_export_match_the_readable_history(
    tmp_path: Path, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("oarlock.etcd_snapshot.usage.RUN_BYTES", 2000)
    monkeypatch.setattr("oarlock.kv.reads.version_sizes.STEP_VERSIONS", 3)
    backup, exported = tmp_path / "backup", tmp_path / "etcd"
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        fill(driver, seed, 120)
        driver.environment.copy_to(backup)
        with driver.environment.reader() as trees:
            content = content_of(trees)
    exported.write_bytes(b"".join(export_chunks(backup, plan_export(backup))))
    later = [event for event in content.events if event.mod_revision > content.compacted]
    for prefix in (b"", b"a", b"\xff", b"absent"):
        live, retained = (
            [len(item.key) + len(item.value) for item in items if item.key.startswith(prefix)]
            for items in (content.keys[content.revision], (*content.keys.get(content.compacted, ()), *later))
        )
        usage = file_usage(str(backup), prefix, 2, 3)
        assert (usage.keys, usage.live_bytes) == (len(live), sum(live))
        assert (usage.changes, usage.history_bytes) == (len(retained), sum(retained) - sum(live))
        assert file_usage(str(exported), prefix, 2, 3) == usage


def test_sizes_are_exact_around_the_page_boundaries(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(PAGED_RECORDS_SINCE)
        for size in (pages * PAGE_CONTENT_BYTES + offset for pages in (1, 2, 3) for offset in range(-25, 3)):
            driver.command(encode_put(b"k", bytes(size)))
            with driver.environment.reader() as trees:
                assert read_sizes(trees, b"", b"")[0][0][2] == 1 + size


def test_step_sees_a_new_version_of_the_key_at_which_the_previous_step_stopped(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.commands(*[encode_put(b"a", b"")] * STEP_VERSIONS, encode_put(b"b", b""))
        with driver.environment.reader() as trees:
            _, start = read_sizes(trees, b"", b"")
        assert start is not None
        revision = driver.command(encode_put(b"b", b"new")).revision
        with driver.environment.reader() as trees:
            assert read_sizes(trees, b"", start)[0][0] == (b"b", revision, 4, False)


@pytest.mark.parametrize("seed", range(10))
def test_key_count_is_exact_after_an_upgrade_with_writes_and_restarts(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    transactions = RangeCommands(rng, KEYS, (b"\0", b"a0", b"c"), (1,))
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(RANGES_SINCE)
        driver.commands(*(encode_put(key, b"") for key in KEYS * 2))
        driver.maintain()
        with driver.environment.reader() as trees:
            assert stored_key_count(trees) is None  # Release 0.3.0 could not read the longer record.
        driver.version(PAGED_RECORDS_SINCE)
        for step in range(40):
            has_more = driver.environment.maintain(0.5, TickingClock())  # This counts one key.
            others = transactions.txn(driver.environment.revision), rng.choice((GrantLease(1, 9000), RevokeLease(1)))
            driver.commands(encode_delete(rng.choice(KEYS)), *map(encode, others), encode_put(rng.choice(KEYS), b""))
            if step % 10 == 3:
                driver.reopen()
            with driver.environment.reader() as trees:
                assert stored_key_count(trees) == (None if has_more else len(list_page(trees).items))
        assert not has_more


def test_keys_are_counted_again_after_the_restore_of_a_prefix(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(PAGED_RECORDS_SINCE)
        driver.commands(*(encode_put(key, b"") for key in KEYS))
        with driver.environment.write_offline() as (_, trees):
            assert stored_key_count(trees) == len(KEYS)
            driver.machine.prepare_restore(trees, lambda revision: revision + 100, b"a/")
        driver.reopen()
        driver.maintain()
        with driver.environment.reader() as trees:
            assert stored_key_count(trees) == 2
