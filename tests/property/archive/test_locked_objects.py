"""Applies the retention to random archives in a store that rejects some requests. Rule 54 (archives)."""

import asyncio
import random
from contextlib import suppress
from itertools import pairwise

import pytest

from oarlock.archive.catalog import Timeline, build_catalog
from oarlock.archive.names import BaseName, ChunkName, Name, Receipt, mark_path
from oarlock.archive.writing.retention import Pruned, prune
from oarlock.archive.writing.settings import ArchiverSettings
from oarlock.object_store.deletion import CONCURRENT_DELETES, delete_each
from oarlock.object_store.interface import StoreError, StoreUnavailable

STEP_MS, KEEP_STEPS, SIZE = 1000, 12, 100
SETTINGS = ArchiverSettings(keep_seconds=KEEP_STEPS * STEP_MS / 1000)


class Archive:
    """An encrypted archive in memory, which is also its store. Each step adds a chunk."""

    def __init__(self, seed: int, *, policy_steps: int = 0) -> None:
        self.random, self.policy_ms = random.Random(seed), policy_steps * STEP_MS
        self.now_ms, self.last, self.failure_rate = 1_800_000_000_000, 0, 0.0
        self.objects: dict[str, tuple[int, int]] = {}  # the size and the creation time
        self.held: set[str] = set()
        self.bases: list[BaseName] = []
        self.chunks: list[ChunkName] = []

    def below(self, directory: str) -> Directory:
        return Directory(self, directory)

    def has(self, name: Name) -> bool:
        return f"main/{name.path}" in self.objects

    def is_locked(self, path: str) -> bool:
        return path in self.held or self.now_ms - self.objects[path][1] < self.policy_ms

    def add(self, name: Name) -> None:
        self.objects[f"main/{name.path}"] = SIZE, self.now_ms
        self.objects[f"main/{Receipt(SIZE, 'ab', 'cd').path_for(name)}"] = 0, self.now_ms

    def add_base_and_log(self, steps: int, *, idle_rate: float = 0.0) -> None:
        self.bases.append(BaseName(self.last, self.last, self.now_ms, "0" * 32, True, SIZE))
        self.add(self.bases[-1])
        for step in range(steps):
            # The first chunk may also contain entries that precede the base.
            after = self.chunks[-1].last if self.chunks else 0
            self.now_ms += STEP_MS
            self.last += 0 if self.random.random() < idle_rate else self.random.randint(1, 3)
            self.chunks.append(
                ChunkName(after, self.last, 1, self.now_ms, self.last, self.now_ms, "0" * 32, True, SIZE)
            )
            self.add(self.chunks[-1])
            self.last += step == steps - 1 and self.random.random() < 0.5

    def catalog(self):
        return build_catalog((path, size) for path, (size, _) in self.objects.items())

    @property
    def timeline(self) -> Timeline:
        return self.catalog().timelines[0]

    async def prune(self) -> Pruned:
        return await prune(self, self.catalog(), "main", self.now_ms, SETTINGS)

    def log_of(self, base: BaseName) -> list[ChunkName]:
        """The chunks that lead from a base to the next one that was ever taken."""
        following = dict(pairwise(self.bases)).get(base)
        later = [chunk for chunk in self.chunks if chunk.time_ms > base.time_ms]
        return [one for one in later if not following or one.time_ms < following.time_ms or one.after < following.last]

    def check_safety(self) -> None:
        timeline, start_ms = self.timeline, self.now_ms - KEEP_STEPS * STEP_MS
        first = max((base for base in self.bases if base.time_ms <= start_ms), default=self.bases[0])
        assert self.has(first)
        assert all(self.has(name) for name in (*self.bases, *self.chunks) if name.time_ms > first.time_ms)
        for base in filter(self.has, self.bases):
            assert all(map(self.has, self.log_of(base))), "a base lacks its log"
        assert all(timeline.receipts_of(name) for name in timeline.objects), "an object lacks its receipt"
        assert not timeline.unexpected_gaps


class Directory:
    def __init__(self, archive: Archive, path: str) -> None:
        self.archive, self.path = archive, path

    def maybe_fail(self) -> None:
        if self.archive.random.random() < self.archive.failure_rate:
            raise StoreUnavailable("no response")

    async def create(self, name: str, data: bytes) -> None:
        self.maybe_fail()
        self.archive.objects[f"{self.path}/{name}"] = len(data), self.archive.now_ms
        self.maybe_fail()

    async def delete(self, name: str) -> None:
        self.maybe_fail()
        if self.archive.is_locked(path := f"{self.path}/{name}"):
            raise StoreError("the object is locked")
        del self.archive.objects[path]
        self.maybe_fail()


@pytest.mark.parametrize("seed", range(40))
async def test_retention_continues_beside_locked_objects_and_other_faults(seed: int) -> None:
    archive = Archive(seed, policy_steps=(0, 25)[seed % 2])
    for _ in range(14):
        archive.add_base_and_log(archive.random.randint(1, 7), idle_rate=(0, 0.5, 1)[seed % 3])
        archive.held |= {f"main/{archive.bases[-1].path}"} if archive.random.random() < 0.25 else set()
        archive.held |= {path for path in archive.objects if archive.random.random() < 0.002}
        archive.failure_rate = archive.random.choice((0, 0, 0.3, 0.9))
        with suppress(StoreUnavailable):
            await archive.prune()
        archive.check_safety()

    archive.failure_rate = 0
    for is_released in (False, True):
        archive.held = set() if is_released else archive.held
        end_ms = archive.now_ms
        for _ in range(9):
            archive.add_base_and_log(6)
            pruned = await archive.prune()
            archive.check_safety()
        # Of the objects since the faults ended, those that the policy has released are gone.
        assert not any(archive.has(chunk) for chunk in archive.chunks if 8 < (chunk.time_ms - end_ms) / STEP_MS < 18)
        assert not any(archive.has(base) for base in archive.bases[:-8] if f"main/{base.path}" not in archive.held)
    assert min(created_ms for _, created_ms in archive.objects.values()) >= end_ms
    assert bool(pruned.failure) == bool(archive.policy_ms)


@pytest.mark.parametrize("policy_steps", [0, 30])
async def test_a_base_that_stays_locked_keeps_only_its_own_log(policy_steps: int) -> None:
    """With the policy, each base is released in a round in which all of its log is still locked."""
    archive = Archive(0, policy_steps=policy_steps)
    archive.add_base_and_log(6)
    locked = archive.bases[0]
    archive.held.add(f"main/{locked.path}")
    for _ in range(20):
        archive.add_base_and_log(6)
        pruned = await archive.prune()
    timeline = archive.timeline
    assert set(archive.log_of(locked)) <= set(timeline.ranges[0].chunks) <= set(archive.chunks[:7])
    assert len(timeline.chunks) < 45
    assert (len(timeline.gaps), timeline.unexpected_gaps, timeline.retained_ranges) == (1, [], timeline.ranges[1:])
    assert locked.path in pruned.failure

    del archive.objects[f"main/{archive.chunks[-9].path}"]
    assert len(archive.timeline.unexpected_gaps) == 1, "the mark must not hide a later loss"


async def test_an_archive_that_allows_no_deletion_stays_unchanged() -> None:
    archive = Archive(0, policy_steps=1000)
    for _ in range(8):
        archive.add_base_and_log(6)
    before = dict(archive.objects)
    assert ((await archive.prune()).deleted, archive.objects) == (0, before)


async def test_a_damaged_base_that_cannot_be_deleted_keeps_its_mark() -> None:
    archive = Archive(0)
    for _ in range(8):
        archive.add_base_and_log(6)
    damaged = archive.bases[1]
    archive.objects[f"main/{mark_path(damaged)}"] = 0, 0
    archive.held.add(f"main/{damaged.path}")
    await archive.prune()
    assert archive.timeline.damaged == [damaged]


@pytest.mark.parametrize(("error", "batches"), [(StoreError, 3), (StoreUnavailable, 1)])
async def test_only_an_outage_ends_a_round(error: type[StoreError], batches: int) -> None:
    attempts = []

    async def delete(name: str) -> None:
        attempts.append(name)
        await asyncio.sleep(0)
        raise error

    with suppress(StoreUnavailable):
        await delete_each(delete, list(map(str, range(3 * CONCURRENT_DELETES))))
    assert len(attempts) == batches * CONCURRENT_DELETES
