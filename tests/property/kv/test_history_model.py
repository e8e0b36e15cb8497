"""Compares pins, the sweep, the watchable history and the revision hash with a model that keeps every state."""

import tempfile
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.support.state_machine_driver import Driver, TickingClock, never

from oarlock.cluster.versions import PAGED_RECORDS_SINCE, RANGES_SINCE
from oarlock.kv import Compacted, KeyValue, KvMachine, compaction, encode_compact, list_page
from oarlock.kv.commands import DeleteRange, RangePut, RangeTxn, encode
from oarlock.kv.encoding import LAST_SUB
from oarlock.kv.metadata import REVISIONS, read_metadata
from oarlock.kv.reads import history, revision_hash
from oarlock.machine import MaintenanceLimits, PinnedTrees, Trees

keys = st.sampled_from((b"a", b"b", b"c"))
writes = st.builds(RangePut, keys, st.binary(max_size=2)) | st.builds(DeleteRange, keys, st.sampled_from((b"", b"z")))
steps = st.one_of(
    st.tuples(st.just("write"), st.lists(writes, min_size=1, max_size=3)),
    st.tuples(st.just("write"), st.lists(writes, min_size=1, max_size=1)),
    st.tuples(st.just("compact"), st.integers(0, 2)),
    st.tuples(st.just("pin"), st.integers(0, 2)),
    st.tuples(st.just("release"), st.none()),
    st.tuples(st.just("sweep"), st.tuples(st.integers(0, 6), st.sampled_from((False, False, True)))),
)


class Run:
    """A store, and what could be read from it immediately after each revision was written."""

    def __init__(self, driver: Driver) -> None:
        self.driver = driver
        self.states: list[tuple[KeyValue, ...]] = [()]
        self.hashes = [0]
        self.changes: list[tuple[history.KeyChange, KeyValue | None]] = []  # Each change has its previous version.
        self.floor = 0
        self.pins: list[int] = []
        self.was_low_on_space = False

    @property
    def revision(self) -> int:
        return len(self.states) - 1

    def step(self, kind: str, argument: Any) -> None:
        if kind == "write":
            self._write(RangeTxn(then=tuple(argument)))
        elif kind == "compact":
            self.driver.command(encode_compact(self.revision - argument))
            self.floor = max(self.floor, self.revision - argument)
        elif kind == "pin":
            self.pins.append(max(self.floor, self.revision - argument))
        elif kind == "release":
            del self.pins[:1]
        else:
            budget, is_low = argument
            self.was_low_on_space |= is_low
            state_hash, limits = (
                self.driver.environment.state_hash,
                MaintenanceLimits(min(self.pins, default=None), is_low),
            )
            self.driver.environment.maintain(budget + 0.5, TickingClock(), limits)
            assert self.driver.environment.state_hash == state_hash

    def _write(self, txn: RangeTxn) -> None:
        if self.driver.command(encode(txn)).revision == self.revision:
            return
        with self.driver.environment.reader() as trees:
            found, _ = history.changes(trees, self.revision, LAST_SUB, self.revision + 1, 100)
            self.changes += [(change, history.previous_version(trees, change)) for change in found]
            self.states.append(list_page(trees).items)
            self.hashes.append(int.from_bytes(read_metadata(trees).digest[-4:], "big"))

    def check(self) -> None:
        with self.driver.environment.reader() as trees:
            self._check_reads(trees)
            self._check_history(trees)

    def _check_reads(self, trees: Trees) -> None:
        pinned = PinnedTrees(*trees)
        for revision, state in enumerate(self.states):
            if revision < self.floor:
                with pytest.raises(Compacted):
                    list_page(trees, revision=revision)
            try:
                assert list_page(pinned, revision=revision).items == state
            except Compacted:
                assert revision < min([self.floor, *self.pins])
                continue
            hasher = revision_hash.RevisionHasher(revision)
            while not hasher.step(pinned):
                pass
            assert hasher.value == self.hashes[revision]

    def _check_history(self, trees: Trees) -> None:
        first, complete = history.compact_revision(trees), history.oldest_complete_revision(trees)
        assert first == max(1, self.floor) or (self.was_low_on_space and first == self.floor + 1)
        found, _ = history.changes(trees, complete - 1, LAST_SUB, self.revision, 1000)
        assert found == [change for change, _ in self.changes if change.revision >= complete]
        for change, previous in self.changes:
            if change.revision >= complete and not change.deleted:
                assert history.item_of(trees, change).mod_revision == change.revision
            if change.revision >= history.oldest_revision_with_previous(trees):
                assert history.previous_version(trees, change) == previous

    def check_that_a_complete_sweep_leaves_no_garbage(self) -> None:
        self.pins = []
        assert not self.driver.environment.maintain(1.0, never)
        self.check()
        with self.driver.environment.reader() as trees:
            first = history.compact_revision(trees)
            older = [item for item in self.states[self.floor] if item.mod_revision < first]
            watchable = [change for change, _ in self.changes if change.revision >= first]
            assert trees.txn.stat(trees.named[REVISIONS])["entries"] == len(older) + len(watchable)


PUT, DELETE = ("write", [RangePut(b"a", b"")]), ("write", [DeleteRange(b"a")])
COMPACT, SWEEP = ("compact", 0), ("sweep", (6, False))


@example([PUT, ("pin", 0), PUT, COMPACT, SWEEP])
@example([PUT, DELETE, COMPACT, SWEEP])
@example([PUT, ("write", [RangePut(b"a", b""), DeleteRange(b"a")]), COMPACT, SWEEP])
@example([PUT, ("write", [DeleteRange(b"a"), RangePut(b"b", b"")]), COMPACT, ("sweep", (1, True))])
@settings(max_examples=150, deadline=None)
@given(st.lists(steps, min_size=6, max_size=20))
def test_history_matches_the_model(plan: list[tuple[str, Any]]) -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        mock.patch.object(compaction, "LARGE_REVISION_CHANGES", 1),
        mock.patch.object(revision_hash, "PAGE_STEPS", 2),
    ):
        driver = Driver(Path(directory) / "state.mdb", KvMachine())
        try:
            driver.version(RANGES_SINCE)
            run = Run(driver)
            for number, (kind, argument) in enumerate(plan):
                if number == len(plan) // 2:
                    driver.version(PAGED_RECORDS_SINCE)
                run.step(kind, argument)
                run.check()
            run.check_that_a_complete_sweep_leaves_no_garbage()
        finally:
            driver.close()
