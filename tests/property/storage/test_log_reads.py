"""Reads from the log on disk, recovery of only its end, and format 2 (rule 48, log tail)."""

import itertools
import random
import tracemalloc
from collections import Counter
from pathlib import Path

import pytest
from tests.support.disk.fake_filesystem import Crash, SimulatedFiles, crash_at, healthy
from tests.support.models.wal_model import DIRECTORY, entries, entry, frame, meta, state_after
from tests.support.raft.cluster import first_entry

from oarlock.raft.configurations import placed_in
from oarlock.raft.log import base_of
from oarlock.raft.types import Entry, EntryKind, HardState
from oarlock.storage import log_dump, log_index, recovery, segment, stored_entries
from oarlock.storage.errors import Corrupt, LogDamaged, LogUnavailable
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.frame import HEADER_BYTES, Frame
from oarlock.storage.recovery import RecoveredLog
from oarlock.storage.stored_entries import StoredEntries, configurations_in, part_in_memory
from oarlock.storage.wal import Wal

CONFIGURATION = first_entry("abc").data


@pytest.fixture
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_index, "SPAN_BYTES", 1000)
    monkeypatch.setattr(segment, "READ_BYTES", 300)
    monkeypatch.setattr(recovery, "PROBE_BYTES", 512)
    monkeypatch.setattr(recovery, "CHUNK_BYTES", 128)
    monkeypatch.setattr(stored_entries, "WINDOW_BYTES", 500)


def reopen(disk: SimulatedFiles, **options: int) -> tuple[Wal, RecoveredLog]:
    disk.power_loss()
    return Wal.open(DIRECTORY, disk, segment_bytes=4096, new_nonce=lambda: disk.rng.randbytes(16), **options)


def filled(disk: SimulatedFiles) -> tuple[Wal, list[Entry]]:
    wal, log = reopen(disk)[0], [entry(index, 1, b"<%d>" % index + bytes(300)) for index in range(1, 41)]
    for one in log:
        wal.append([frame(1, [one], commit=one.index)])
    wal.write_watermark()
    return wal, log


def damage(disk: SimulatedFiles, index: int) -> None:
    for name in disk.listdir(DIRECTORY):
        if (offset := disk.contents(DIRECTORY / name).find(b"<%d>" % index)) >= 0:
            disk.flip(DIRECTORY / name, offset, 0)


def next_frame(rng: random.Random, frames: list[Frame]) -> Frame:
    hard, _, log = state_after(frames)
    last, term = log[-1].index if log else hard.commit, max(hard.term, 1)
    if rng.random() < 0.03:
        index, term = rng.randint(hard.commit + 1, last + 3), term + rng.randrange(2)
        return frame(term, commit=index, marker=meta(index, term))
    if rng.random() < 0.25:
        last, term = rng.randint(hard.commit, last), term + 1
    new = entries(last + 1, last + rng.randint(1, 4), term, rng.randbytes(rng.randrange(200)))
    if rng.random() < 0.1:
        new = (Entry(last + 1, term, EntryKind.CONFIGURATION, 0, CONFIGURATION),)
    return frame(term, new, commit=rng.randint(hard.commit, last + 1) if rng.random() < 0.3 else hard.commit)


@pytest.mark.usefixtures("small_limits")
def test_reads_and_partial_recoveries_agree_with_the_model() -> None:
    seen: Counter[str] = Counter()
    for seed in range(40):
        rng = random.Random(seed)
        disk = SimulatedFiles(rng)
        wal, frames, released = reopen(disk)[0], [], 0
        for _ in range(80):
            for _ in range(count := rng.randint(1, 2)):
                frames.append(next_frame(rng, frames))
            wal.append(frames[-count:])
            hard, _, log = state_after(frames)
            if rng.random() < 0.05:
                released = rng.randint(released, hard.commit)
                seen["released"] += wal.release(released)
            if rng.random() < 0.1:
                needed = rng.randint(released, hard.commit)
                wal, recovered = reopen(disk, needed_from=needed, memory_bytes=2000)
                found, start = list(recovered.entries), max(needed, released + 1)
                assert recovered.hard_state == hard, seed
                assert [e for e in found if e.index >= start] == [e for e in log if e.index >= start], seed
                assert configurations_in(recovered.entries[2:]) == placed_in(found[2:]), seed
                seen["streamed"] += isinstance(recovered.entries, StoredEntries)
            if hard.commit and rng.random() < 0.5:
                first = rng.randint(1, hard.commit)
                expected = [e for e in log if first <= e.index <= hard.commit]
                seen["indexed lazily"] += wal.index.must_extend(first)
                try:
                    assert wal.index.read(first, hard.commit, 1 << 20) == expected, seed
                    assert wal.index.read(first, hard.commit, 0) == expected[:1], seed
                    seen["read"] += 1
                except LogDamaged:
                    pytest.fail(f"seed {seed}: an intact log was reported as damaged")
                except LogUnavailable:
                    assert first <= released or first not in [e.index for e in log], seed
                    seen["unavailable"] += 1
    assert all(seen[what] > 20 for what in ("released", "streamed", "indexed lazily", "read", "unavailable")), seen


@pytest.mark.usefixtures("small_limits")
@pytest.mark.parametrize("restarts", [False, True])
def test_damage_before_the_checkpoint_is_found_by_the_read(restarts: bool) -> None:
    for index in range(1, 20):
        disk = SimulatedFiles(random.Random(index))
        wal, log = filled(disk)
        damage(disk, index)
        if restarts:
            wal, _ = reopen(disk, needed_from=30)
        with pytest.raises(LogDamaged) as raised:
            wal.index.read(1, 40, 1 << 20)
        resumes_at = raised.value.resumes_at
        assert index < resumes_at <= index + 7
        assert wal.index.read(resumes_at, 40, 1 << 20) == log[resumes_at - 1 :]
        with pytest.raises(Corrupt):  # A start that needs the whole log must not ignore the damage.
            reopen(disk)


@pytest.mark.usefixtures("small_limits")
def test_damage_from_the_checkpoint_on_is_corruption() -> None:
    """Rules 2 (torn tail or corruption) and 3 (no silent truncation) hold for the log that the member relies on."""
    for needed in range(30, 41):
        for index in range(needed, 41):
            disk = SimulatedFiles(random.Random(index))
            filled(disk)
            damage(disk, index)
            with pytest.raises(Corrupt):
                reopen(disk, needed_from=needed)


def flip_frame(disk: SimulatedFiles, place: tuple[int, int], *, in_header: bool) -> None:
    sequence, offset = place
    disk.flip(segment.segment_path(DIRECTORY, sequence), offset + (40 if in_header else HEADER_BYTES), 0)


@pytest.mark.parametrize("in_header", [False, True])
def test_damage_to_any_entry_before_the_checkpoint_is_skipped(in_header: bool) -> None:
    for index, needed in [(before, last) for last in (7, 40) for before in range(1, last)]:
        disk = SimulatedFiles(random.Random(index))
        _, log = filled(disk)
        flip_frame(disk, list(log_dump.scan(DIRECTORY, disk))[index - 1][:2], in_header=in_header)
        for restart in range(2):
            wal, recovered = reopen(disk, needed_from=needed)
            assert [one for one in recovered.entries if one.index >= needed] == log[needed - 1 :]
            with pytest.raises(LogUnavailable) as raised:  # A peer that needs this entry receives a snapshot.
                wal.index.read(index, 40, 1 << 20)
            assert index < raised.value.resumes_at <= needed
            assert wal.index.read(raised.value.resumes_at, len(log), 1 << 20) == log[raised.value.resumes_at - 1 :]
            log.append(entry(41 + restart, 1, b"later"))
            wal.append([frame(1, log[-1:], commit=40)])


def test_skipped_damage_never_hides_a_needed_entry_a_vote_or_a_truncation() -> None:
    seen: Counter[str] = Counter()
    for seed in range(120):
        rng = random.Random(seed)
        disk = SimulatedFiles(rng)
        wal, frames = reopen(disk)[0], []
        for _ in range(rng.randint(5, 25)):
            for _ in range(count := rng.randint(1, 3)):
                frames.append(next_frame(rng, frames))
                if rng.random() < 0.15:
                    before = frames[-2].hard_state if frames[1:] else HardState()
                    frames[-1] = Frame(HardState(before.term + 1, f"m{len(frames)}", before.commit))
            wal.append(frames[-count:])
        wal.write_watermark()
        hard, marker, log = state_after(frames)
        needed = rng.randint(min(1, hard.commit), hard.commit)
        stored = list(log_dump.scan(DIRECTORY, disk))[:-1]
        damaged = rng.sample(range(len(stored)), rng.randint(1, 2))
        for at in damaged:
            flip_frame(disk, stored[at][:2], in_header=rng.random() < 0.5)
        try:
            _, recovered = reopen(disk, needed_from=needed)
        except Corrupt:
            seen["corrupt"] += 1
            later = [one.entries[0].index for one in frames[max(damaged) + 1 :] if one.entries]
            assert min(later, default=needed + 1) > needed, seed
            continue
        seen["skipped"] += 1
        assert recovered.hard_state == hard, seed
        assert [e for e in recovered.entries if e.index >= needed] == [e for e in log if e.index >= needed], seed
        assert marker is None or marker.index < needed or recovered.marker == marker, seed
    assert min(seen["corrupt"], seen["skipped"]) > 15, seen


@pytest.mark.parametrize("needed_from", [0, 38])
def test_segment_that_is_released_during_a_read_is_not_damaged(needed_from: int) -> None:
    disk = SimulatedFiles(random.Random(0))
    filled(disk)
    wal, _ = reopen(disk, needed_from=needed_from)
    real_open = disk.open

    def release_and_open(path: Path) -> int:
        wal.release(38)
        return real_open(path)

    disk.open = release_and_open
    with pytest.raises(LogUnavailable, match="is not in the log"):
        wal.index.read(1, 40, 1 << 20)


def test_recovery_holds_neither_the_log_nor_a_segment_in_memory(tmp_path: Path) -> None:
    wal, _ = Wal.open(tmp_path / "wal", RealFiles(), segment_bytes=13 << 20)
    wal.append([frame(1, [first_entry("abc")])])
    for index in range(2, 201, 10):
        wal.append([frame(1, entries(index, min(index + 9, 200), 1, bytes(60_000)), commit=index)])
    wal.write_watermark()
    wal.close()
    tracemalloc.start()
    try:
        recovered = recovery.scan(tmp_path / "wal", RealFiles(), memory_bytes=1 << 20).recovered
        assert [one.index for one in recovered.entries] == list(range(1, 201))
        assert tracemalloc.get_traced_memory()[1] < 8 << 30
    finally:
        tracemalloc.stop()
    base, rest = part_in_memory(base_of(None), recovered.entries)
    assert (base.placed.index, base.index + len(rest)) == (1, 200)
    assert len(rest) < 20


@pytest.mark.usefixtures("small_limits")
def test_recovery_starts_within_the_segment_of_the_checkpoint() -> None:
    disk = SimulatedFiles(random.Random(0))
    filled(disk)
    for needed in range(1, 41):
        assert needed - 2 <= reopen(disk, needed_from=needed)[1].entries[0].index <= needed


def formats(disk: SimulatedFiles) -> set[int]:
    return {segment.format_of(disk.contents(DIRECTORY / name)) for name in disk.listdir(DIRECTORY)}


def test_raised_format_survives_crashes_rewritten_tails_and_deleted_segments() -> None:
    """Rule 47 (snapshot policy): an earlier release must always find a segment that it cannot read."""
    for step in itertools.count():
        disk = SimulatedFiles(random.Random(step))
        wal, log = filled(disk)
        wal.prepare()
        assert (wal.format_version, formats(disk)) == (1, {1})
        disk.fail = crash_at(step)
        try:
            wal.raise_format()
            break
        except Crash:
            disk.fail = healthy
        wal, recovered = reopen(disk)
        assert (list(recovered.entries), wal.format_version) == (log, max(formats(disk)))
    disk.fail = healthy
    assert step > 3
    for index in range(41, 47):
        assert wal.format_version == 2
        if index % 2:
            wal, _ = reopen(disk, needed_from=index - 1)
        wal.append([frame(1, [entry(index, 1, bytes(2500))], commit=index)])
        wal.release(index)
        assert formats(disk) == {2}
