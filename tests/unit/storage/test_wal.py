"""The write-ahead log: each rule of its part, one schedule each."""

import errno
import random
from collections.abc import Sequence
from pathlib import Path

import pytest
from tests.support.disk.fake_filesystem import Crash, SimulatedFiles, crash_at, failing, healthy
from tests.support.models.wal_model import DIRECTORY, entries, entry, frame, meta, open_wal, state_after, state_of

from oarlock.raft.types import HardState
from oarlock.storage import log_dump
from oarlock.storage.errors import Corrupt, NewerFormat, OutOfSpace, WalFailed
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.frame import Frame, headers_after
from oarlock.storage.segment import RAISED_FORMAT_VERSION, SEGMENT_HEADER_BYTES, SYNC_BYTES, decode_segment_header
from oarlock.storage.wal import Wal


@pytest.fixture
def disk() -> SimulatedFiles:
    return SimulatedFiles(random.Random(3))


def files_of(disk: SimulatedFiles) -> list[Path]:
    return [DIRECTORY / name for name in disk.listdir(DIRECTORY)]


def frames_in(disk: SimulatedFiles, path: Path) -> list[int]:
    """Offsets of the frames of a segment."""
    data = disk.contents(path)
    sequence = int(path.stem, 16)
    nonce = decode_segment_header(data, sequence)
    return [header.position.offset for header in headers_after(data, SEGMENT_HEADER_BYTES, sequence, nonce)]


def test_an_empty_directory_is_an_empty_log(disk: SimulatedFiles) -> None:
    wal, recovered = open_wal(disk)
    assert (recovered.hard_state, recovered.marker, recovered.entries) == (HardState(), None, ())
    assert recovered.cut_bytes == 0
    assert wal.bytes() == 0
    wal.write_watermark()
    wal.close()
    assert disk.open_handles() == 0


def test_initialized_log_is_distinguishable_from_a_missing_log(disk: SimulatedFiles) -> None:
    """After `begin` there is a frame for ever; before it there may be a segment, which proves nothing."""
    wal, _ = open_wal(disk)
    wal.prepare()
    disk.power_loss(0)
    wal, _ = open_wal(disk)
    assert not wal.is_initialized
    wal.initialize()
    size = wal.bytes()
    wal.initialize()
    assert (wal.is_initialized, wal.bytes()) == (True, size)
    for _ in range(3):
        disk.power_loss(0)
        wal, recovered = open_wal(disk)
        assert wal.is_initialized
        assert (recovered.hard_state, recovered.entries, recovered.cut_bytes) == (HardState(), (), 0)
    frames = [frame(3, vote="a"), frame(3, entries(1, 5, 3), vote="a")]
    wal.append(frames)
    wal.initialize()
    disk.power_loss(0)
    assert state_of(open_wal(disk)[1]) == state_after(frames)


def test_appended_frames_survive_a_power_loss(disk: SimulatedFiles) -> None:
    wal, _ = open_wal(disk)
    frames = [frame(1, vote="a"), frame(1, entries(1, 5, 1), vote="a", commit=2), frame(2, entries(4, 4, 2), vote="b")]
    assert wal.append(frames) % 64 == 0
    disk.power_loss(0)
    _, recovered = open_wal(disk)
    assert state_of(recovered) == state_after(frames)


def test_log_round_trips_on_the_real_file_system(tmp_path: Path) -> None:
    wal, _ = Wal.open(tmp_path / "wal", RealFiles(), segment_bytes=8192)
    frames = [frame(1, [entry(index, 1, bytes(900))], commit=index - 1) for index in range(1, 40)]
    for one in frames:
        wal.append([one])
        wal.prepare(4096)
    wal.write_watermark()
    assert wal.bytes() == sum(path.stat().st_size for path in (tmp_path / "wal").glob("*.wal"))
    wal.close()
    wal, recovered = Wal.open(tmp_path / "wal", RealFiles(), segment_bytes=8192)
    assert state_of(recovered) == state_after(frames)
    assert recovered.cut_bytes == 0
    wal.close()


# --- rules 1 and 2: torn or corrupt


def test_torn_overwrite_after_a_truncation_is_not_corruption(disk: SimulatedFiles) -> None:
    """Rule 1: durable to 110, truncated to 104, frame 105' torn. An index as watermark would call this corrupt."""
    wal, _ = open_wal(disk, 1 << 16)
    wal.append([frame(1, entries(1, 110, 1))])
    wal.write_watermark()
    disk.fail = crash_at(0)
    with pytest.raises(Crash):
        wal.append([frame(2, entries(105, 105, 2, b"n" * 2000))])
    disk.fail = healthy
    disk.power_loss(1)
    _, recovered = open_wal(disk)
    assert recovered.entries == entries(1, 110, 1)
    assert recovered.cut_bytes > 0


def test_damaged_vote_is_truncated_only_if_no_watermark_covers_it(disk: SimulatedFiles) -> None:
    """Rule 1: a frame with only a vote is covered like any other."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 1, 1))])
    wal.append([frame(2, vote="me")])
    [path] = files_of(disk)
    vote = frames_in(disk, path)[1]
    disk.flip(path, vote + 100, 0)
    disk.power_loss(0)
    assert open_wal(disk)[1].hard_state == HardState(1, "", 0)
    wal, _ = open_wal(disk)
    wal.append([frame(3, vote="me")])
    wal.write_watermark()
    path = files_of(disk)[-1]
    disk.flip(path, frames_in(disk, path)[0] + 100, 0)
    with pytest.raises(Corrupt, match="was durable up to"):
        open_wal(disk)


def test_mid_log_corruption_refuses_start(disk: SimulatedFiles) -> None:
    """Rule 2: in an older segment, and in the middle of the last one."""
    wal, _ = open_wal(disk)
    for index in range(1, 8):
        wal.append([frame(1, [entry(index, 1, bytes(1000))])])
    wal.write_watermark()
    first, *_, last = files_of(disk)
    assert first != last
    for path, number in ((first, 1), (last, 0)):
        offset = frames_in(disk, path)[number]
        disk.flip(path, offset + 200, 3)
        with pytest.raises(Corrupt, match=f"segment {int(path.stem, 16)}, byte {offset}"):
            open_wal(disk)
        disk.flip(path, offset + 200, 3)
    assert len(open_wal(disk)[1].entries) == 7


def test_wal_tail_hole_recovered(disk: SimulatedFiles) -> None:
    """Of the frames of one unsynced write the first is lost and the last is whole. All of them go."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 2, 1))])
    disk.fail = crash_at(1)  # the write is complete, the sync never happens
    with pytest.raises(Crash):
        wal.append([frame(1, [entry(index, 1, bytes(600))]) for index in (3, 4, 5)])
    disk.fail = healthy
    [path] = files_of(disk)
    _, hole, *_ = frames_in(disk, path)
    disk.power_loss(1)
    disk.flip(path, hole, 0)
    wal, recovered = open_wal(disk)
    assert recovered.entries == entries(1, 2, 1)
    assert recovered.cut_bytes > 1800
    # and what stood after the hole does not come back once the hole is written over
    wal.append([frame(2, [entry(3, 2, bytes(600))])])
    disk.power_loss(0)
    assert [one.term for one in open_wal(disk)[1].entries] == [1, 1, 2]


def test_client_bytes_cannot_imitate_a_frame(disk: SimulatedFiles) -> None:
    """Rule 2: a whole frame of another log, or of this one, inside an entry vouches for nothing."""
    other = SimulatedFiles(random.Random(9))
    wal, _ = open_wal(other)
    wal.append([frame(1, entries(1, 9, 1))])
    wal.write_watermark()
    [path] = files_of(other)
    foreign = other.contents(path).rstrip(b"\0")

    wal, _ = open_wal(disk, 1 << 16)
    wal.append([frame(1, entries(1, 2, 1))])
    wal.write_watermark()
    [path] = files_of(disk)
    own = disk.contents(path).rstrip(b"\0")
    padded = b"".join(bytes(shift) + part for part in (foreign, own) for shift in range(64))
    wal.append([frame(1, [entry(3, 1, padded)])])
    torn = frames_in(disk, path)[-1]
    disk.flip(path, torn + 5, 0)
    disk.power_loss(0)
    assert open_wal(disk)[1].entries == entries(1, 2, 1)


def test_a_damaged_segment_header_is_corruption(disk: SimulatedFiles) -> None:
    """Rule 2: a segment has its name only once it is durable, so its header cannot be a torn write."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 2, 1))])
    wal.prepare()
    for path in files_of(disk):
        disk.flip(path, 10, 0)
        with pytest.raises(Corrupt, match=r"header of log segment \d+ is damaged"):
            open_wal(disk)
        disk.flip(path, 10, 0)


def test_a_lost_segment_is_corruption(disk: SimulatedFiles) -> None:
    """Rule 2: in the middle; a beginning that was released is not missed."""
    wal, _ = open_wal(disk)
    for index in range(1, 10):
        wal.append([frame(1, [entry(index, 1, bytes(1000))])])
    _, middle, *_ = files_of(disk)
    disk.unlink(middle)
    with pytest.raises(Corrupt, match="missing"):
        open_wal(disk)


def test_newer_format_is_rejected_and_not_truncated(disk: SimulatedFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    """Rule 34."""
    for module in ("frame", "recovery"):
        monkeypatch.setattr(f"oarlock.storage.{module}.FORMAT_VERSION", RAISED_FORMAT_VERSION + 1)
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 2, 1))])
    before = [disk.contents(path) for path in files_of(disk)]
    monkeypatch.undo()
    with pytest.raises(NewerFormat, match="format version 3"):
        open_wal(disk)
    assert [disk.contents(path) for path in files_of(disk)] == before


# --- rule 3: the settle frame


def test_settle_writes_a_watermark_for_the_last_group_commit_once(disk: SimulatedFiles) -> None:
    """Rule 3: without it a damaged last frame is cut, with it the member knows."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 3, 1), vote="a")])
    wal.write_watermark()
    [path] = files_of(disk)
    written = disk.contents(path)
    wal.write_watermark()
    assert disk.contents(path) == written
    last = frames_in(disk, path)[0]
    disk.flip(path, last + 120, 1)
    with pytest.raises(Corrupt):
        open_wal(disk)
    disk.flip(path, last + 120, 1)
    assert open_wal(disk)[1].hard_state == HardState(1, "a", 0)


def test_settling_never_needs_a_new_segment(disk: SimulatedFiles) -> None:
    """Rules 3 and 5: an append leaves room for it, so that a full disk cannot keep the log from settling."""
    wal, _ = open_wal(disk)
    for size in range(2800, 4000, 16):
        wal.append([frame(1, [entry(1, 1, bytes(size))])])
        disk.capacity_bytes = disk.used_bytes()
        wal.write_watermark()
        disk.capacity_bytes = None


# --- rule 4: what could be read is made durable


def test_recovery_rewrites_frames_that_are_only_in_the_page_cache(disk: SimulatedFiles) -> None:
    """Rule 4: a sync fails, the process restarts and reads its frame from clean pages, the power goes."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 2, 1))])
    disk.fail = failing("sync", ".wal")
    with pytest.raises(WalFailed):
        wal.append([frame(2, entries(3, 4, 2), vote="a")])
    disk.fail = healthy
    disk.kill()
    _, recovered = open_wal(disk)
    assert recovered.hard_state == HardState(2, "a", 0)
    disk.power_loss(0)
    _, again = open_wal(disk)
    assert state_of(again) == state_of(recovered)


def test_recovery_writes_a_watermark_for_the_frames_it_rewrote(disk: SimulatedFiles) -> None:
    """Rules 3 and 4: damage to it is corruption from the first moment, though nothing was appended since."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 2, 1))])
    disk.kill()
    open_wal(disk)
    path = files_of(disk)[-1]
    disk.flip(path, frames_in(disk, path)[0] + 100, 0)
    with pytest.raises(Corrupt):
        open_wal(disk)


# --- rule 5: errors and space


def test_fsync_error_poisons_wal(disk: SimulatedFiles) -> None:
    """Rule 5: nothing is retried, though the disk would work again."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 1, 1))])

    def fail_one_sync(operation: str, path: Path) -> None:
        """Linux reports a failed write-back only once, so a second sync would succeed."""
        if operation == "sync":
            disk.fail = healthy
            failing("sync")(operation, path)

    disk.fail = fail_one_sync
    with pytest.raises(WalFailed):
        wal.append([frame(1, entries(2, 2, 1))])
    seen = len(disk.operations)
    for call in (
        lambda: wal.append([frame(1, entries(2, 2, 1))]),
        wal.write_watermark,
        wal.prepare,
        lambda: wal.release(1),
    ):
        with pytest.raises(WalFailed, match="injected"):
            call()
    assert len(disk.operations) == seen


def test_frame_that_was_recovered_after_a_failed_sync_survives_a_power_loss(disk: SimulatedFiles) -> None:
    """Rule 4: the frame is readable only from the page cache, and no later sync would write it."""
    wal, _ = open_wal(disk)
    frames = [frame(1, entries(1, 1, 1)), frame(1, entries(2, 2, 1))]
    wal.append(frames[:1])
    disk.fail = failing("sync")
    with pytest.raises(WalFailed):
        wal.append(frames[1:])
    disk.fail = healthy
    disk.kill()
    assert state_of(open_wal(disk)[1]) == state_after(frames)
    disk.power_loss(0)
    assert state_of(open_wal(disk)[1]) == state_after(frames)


@pytest.mark.parametrize("operation", ["write", "create", "rename", "sync_directory", "unlink"])
def test_error_in_any_file_operation_is_fatal(disk: SimulatedFiles, operation: str) -> None:
    """Rule 5, for every operation that a log does."""
    wal, _ = open_wal(disk)
    for index in range(1, 6):
        wal.append([frame(1, [entry(index, 1, bytes(1000))])])
    disk.fail = failing(operation)

    def live() -> None:
        for index in range(6, 12):
            wal.append([frame(1, [entry(index, 1, bytes(1000))])])
            wal.release(index - 1)

    with pytest.raises(WalFailed):
        live()
    disk.fail = healthy
    with pytest.raises(WalFailed):
        wal.append([frame(1)])


def test_read_error_fails_recovery(disk: SimulatedFiles) -> None:
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 1, 1))])
    disk.fail = failing("read")
    with pytest.raises(WalFailed, match="cannot recover"):
        open_wal(disk)
    disk.fail = healthy
    assert len(open_wal(disk)[1].entries) == 1


def test_enospc_is_not_permanent(disk: SimulatedFiles) -> None:
    """Rule 5: refused, nothing lost, and accepted again without a restart when space is back."""
    wal, _ = open_wal(disk)
    frames = [frame(1, [entry(index, 1, bytes(1000))]) for index in range(1, 9)]
    wal.append(frames[:1])
    disk.capacity_bytes = disk.used_bytes()
    written = 1

    def fill() -> None:
        nonlocal written
        for one in frames[1:]:
            wal.append([one])
            written += 1

    with pytest.raises(OutOfSpace):
        fill()
    assert written > 1  # a segment is zero-filled: inside it there is always room
    for _ in range(3):
        with pytest.raises(OutOfSpace):
            wal.append([frames[written]])
        with pytest.raises(OutOfSpace):
            wal.prepare()
    assert not [path for path in files_of(disk) if path.suffix == ".tmp"]
    wal.write_watermark()
    disk.capacity_bytes = None
    for one in frames[written:]:
        wal.append([one])
    disk.power_loss(0)
    assert state_of(open_wal(disk)[1]) == state_after(frames)


def test_short_segment_is_created_if_a_full_segment_does_not_fit(disk: SimulatedFiles) -> None:
    """Rule 5: the ballast may be smaller than a segment, and a delete must still find its place in the log."""
    wal, _ = open_wal(disk, 100_000)
    wal.append([frame(1, [entry(1, 1, bytes(90_000))])])
    disk.capacity_bytes = disk.used_bytes() + 50_000
    for index in range(2, 12):
        wal.append([frame(1, [entry(index, 1, bytes(3000))])])
        with pytest.raises(OutOfSpace):
            wal.prepare()
    disk.capacity_bytes = None
    wal.append([frame(1, [entry(12, 1, bytes(50_000))])])
    assert wal.releasable_bytes(11) == wal.release(11) > 100_000
    assert wal.releasable_bytes(11) == 0
    disk.power_loss(0)
    assert [e.index for e in open_wal(disk)[1].entries] == [12]


def test_enospc_inside_a_segment_is_not_fatal(disk: SimulatedFiles) -> None:
    """Rule 5: a file system that copies on write; what was torn is written over."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 1, 1))])
    disk.fail = failing("write", ".wal", errno.ENOSPC)
    with pytest.raises(OutOfSpace):
        wal.append([frame(1, entries(2, 2, 1)), frame(1, entries(3, 3, 1))])
    disk.fail = healthy
    wal.append([frame(1, entries(2, 2, 1, b"again"))])
    disk.power_loss(0)
    assert open_wal(disk)[1].entries == (*entries(1, 1, 1), *entries(2, 2, 1, b"again"))


def test_frames_of_a_failed_append_never_join_the_log(disk: SimulatedFiles) -> None:
    """Rule 5: its second frame is whole, in its place, and follows the end of a frame as long as the first was."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 1, 1))])
    real = disk.write

    def whole_but_refused(handle: int, buffers: Sequence[bytes], offset: int) -> None:
        real(handle, buffers, offset)
        raise OSError(errno.ENOSPC, "no space")

    disk.write = whole_but_refused  # type: ignore[method-assign]
    with pytest.raises(OutOfSpace):
        wal.append([frame(1, entries(2, 2, 1, b"first")), frame(1, entries(3, 3, 1))])
    disk.write = real  # type: ignore[method-assign]
    wal.append([frame(1, entries(2, 2, 1, b"again"))])
    assert len(frames_in(disk, files_of(disk)[0])) == 3
    disk.power_loss(0)
    assert open_wal(disk)[1].entries == (*entries(1, 1, 1), *entries(2, 2, 1, b"again"))


def test_a_recovery_without_space_loses_nothing(disk: SimulatedFiles) -> None:
    """Rule 5: the ballast is let go, and the same call succeeds."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 50, 1))])
    disk.kill()
    disk.capacity_bytes = disk.used_bytes()
    with pytest.raises(OutOfSpace):
        open_wal(disk)
    assert disk.open_handles() == 0
    disk.capacity_bytes = None
    assert len(open_wal(disk)[1].entries) == 50


def test_steps_of_preparing_a_segment_share_their_syncs(disk: SimulatedFiles) -> None:
    wal, _ = open_wal(disk, SYNC_BYTES * 5 // 2)
    syncs, is_complete = [], False
    while not is_complete:
        is_complete = wal.prepare(SYNC_BYTES // 2)
        syncs.append(disk.operations.count(("sync", "0000000000000001.tmp")))
    assert syncs == [0, 1, 1, 2, 3]


def test_the_next_segment_is_made_in_slices(disk: SimulatedFiles) -> None:
    """Rule 5: ahead of need, without holding an append up."""
    wal, _ = open_wal(disk, 1 << 20)
    wal.append([frame(1, entries(1, 1, 1))])
    slices = 0
    while not wal.prepare(100_000):
        slices += 1
        wal.append([frame(1, entries(1, 1, 1))])
    assert slices >= 9
    assert wal.prepare(1)
    creations = disk.operations.count(("create", "0000000000000003.tmp"))
    wal.append([frame(1, [entry(1, 1, bytes(1000_000))])])
    wal.append([frame(1, [entry(1, 1, bytes(1000))])])
    assert len(files_of(disk)) == 2 + creations


@pytest.mark.parametrize("size", [5000, 100_000])
def test_a_frame_larger_than_a_segment_gets_one_made_to_fit(disk: SimulatedFiles, size: int) -> None:
    wal, _ = open_wal(disk)
    wal.prepare()
    frames = [frame(1, [entry(1, 1)]), frame(1, [entry(2, 1, bytes(size))]), frame(1, [entry(3, 1)])]
    for one in frames:
        wal.append([one])
    disk.power_loss(0)
    assert state_of(open_wal(disk)[1]) == state_after(frames)


# --- rule 6 and order


def test_release_deletes_only_fully_covered_segments(disk: SimulatedFiles) -> None:
    """Rule 6: only segments whose every index is covered, only from the oldest on, and never the last."""
    wal, _ = open_wal(disk)
    for index in range(1, 13):
        wal.append([frame(1, [entry(index, 1, bytes(1000))], commit=index)])
    wal.write_watermark()
    before, used = wal.bytes(), len(files_of(disk))
    assert wal.release(1) == 0
    freed = wal.release(6)
    assert freed > 0
    assert wal.bytes() == before - freed
    _, recovered = open_wal(disk)
    first = recovered.entries[0].index
    assert 3 < first <= 7
    assert [one.index for one in recovered.entries] == list(range(first, 13))
    wal, _ = open_wal(disk)
    wal.release(100)
    assert 0 < len(files_of(disk)) < used
    assert open_wal(disk)[1].hard_state == HardState(1, "", 12)


def test_release_waits_for_a_later_durable_frame(disk: SimulatedFiles) -> None:
    """Rule 6: a prepared segment is no later frame."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 3, 1), vote="a")])
    wal.prepare()
    assert wal.release(3) == 0
    disk.power_loss(0)
    assert open_wal(disk)[1].hard_state == HardState(1, "a", 0)


def test_release_keeps_the_last_segment_that_contains_entries(disk: SimulatedFiles) -> None:
    """Rule 6: if the snapshot is lost too, the member must see that something is missing, and not start empty."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 9, 1), commit=9)])
    wal.write_watermark()
    for _ in range(3):
        wal.close()
        wal, recovered = open_wal(disk)  # each leaves a segment without entries behind
        assert wal.release(9) == 0
        assert recovered.entries == entries(1, 9, 1)
    wal.append([frame(1, entries(10, 10, 1), commit=9)])
    assert wal.release(9) > 0
    assert open_wal(disk)[1].entries == entries(10, 10, 1)


def test_release_counts_overwritten_indices(disk: SimulatedFiles) -> None:
    """Rule 6: the segment that holds an overwritten tail stays until its highest index is covered."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 10, 1, bytes(200)))])
    wal.append([frame(2, entries(4, 4, 2, bytes(2000)))])
    wal.append([frame(2, entries(5, 5, 2, bytes(2000)))])
    assert wal.release(5) == 0
    assert wal.release(10) > 0


def test_snapshot_ordering_before_wal_release(disk: SimulatedFiles) -> None:
    """Rule 6: the marker is durable before any segment below it goes, and each deletion before the next."""
    wal, _ = open_wal(disk)
    for index in range(1, 10):
        wal.append([frame(1, [entry(index, 1, bytes(1000))])])
    wal.append([frame(2, commit=20, marker=meta(20, 2))])
    for at in range(8):
        disk.operations.clear()
        disk.fail = crash_at(at)
        try:
            wal.release(20)
        except Crash:
            disk.power_loss()
            disk.fail = healthy
            wal, recovered = open_wal(disk)
            assert recovered.marker == meta(20, 2)
            assert recovered.entries == ()
        disk.fail = healthy
        removals = [what for what, _ in disk.operations if what in ("unlink", "sync_directory")]
        assert "unlinkunlink" not in "".join(removals[:2])
    assert recovered.marker == meta(20, 2)


def test_directory_fsync_after_rename(disk: SimulatedFiles) -> None:
    """A new segment's name is durable before a frame in it is acknowledged."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 1, 1))])
    names = [what for what, _ in disk.operations]
    rename = names.index("rename")
    assert names[rename - 1 : rename + 4] == ["sync", "rename", "sync_directory", "write", "sync"]
    disk.power_loss(0)
    assert len(open_wal(disk)[1].entries) == 1


# --- replay


def test_wal_replay_does_not_resurrect_truncated_entries(disk: SimulatedFiles) -> None:
    """An overwrite takes the old tail with it, at and below a marker too."""
    wal, _ = open_wal(disk)
    frames = [
        frame(1, entries(1, 20, 1)),
        frame(1, commit=10, marker=meta(10, 1)),
        frame(2, entries(9, 11, 2), commit=10),
    ]
    wal.append(frames)
    disk.power_loss(0)
    _, recovered = open_wal(disk)
    assert recovered.marker == meta(10, 1)
    assert recovered.entries == entries(11, 11, 2)


def test_an_overwrite_wholly_below_a_marker_drops_the_tail(disk: SimulatedFiles) -> None:
    """The worst case: nothing of the overwrite itself is kept, and still the tail is gone."""
    wal, _ = open_wal(disk)
    wal.append(
        [frame(1, entries(1, 20, 1)), frame(1, commit=10, marker=meta(10, 1)), frame(2, entries(9, 10, 2), commit=10)]
    )
    assert open_wal(disk)[1].entries == ()


def test_snapshot_conflict_discards_tail(disk: SimulatedFiles) -> None:
    """A marker that the log disagrees with, or that is beyond it, leaves nothing; one it agrees with, the
    tail."""
    for marker, left in ((meta(3, 2), ()), (meta(9, 1), ()), (meta(3, 1), entries(4, 6, 1))):
        disk = SimulatedFiles(random.Random(1))
        wal, _ = open_wal(disk)
        wal.append([frame(1, entries(1, 6, 1)), frame(2, commit=marker.index, marker=marker)])
        _, recovered = open_wal(disk)
        assert (recovered.marker, recovered.entries) == (marker, left)


@pytest.mark.parametrize("agrees", [True, False])
def test_marker_keeps_or_drops_the_tail_correctly_after_a_release(disk: SimulatedFiles, agrees: bool) -> None:
    """Rule 6: whether the tail counts is known when the marker is written, and cannot be told later."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 4, 1, bytes(700)))])
    wal.append([frame(1, entries(5, 6, 1, bytes(1000)))])
    wal.append([frame(2, commit=4, marker=meta(4, 1 if agrees else 2))])
    assert wal.release(4) > 0
    _, recovered = open_wal(disk)
    assert [one.index for one in recovered.entries] == ([5, 6] if agrees else [])
    assert recovered.marker == meta(4, 1 if agrees else 2)


def test_log_recovers_after_the_segment_with_its_marker_is_released(disk: SimulatedFiles) -> None:
    """Rule 6: what is left of the log begins later than at the marker, below a snapshot that covers the rest."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 10, 1, bytes(250)))])
    wal.append([frame(1, (*entries(11, 11, 1, bytes(600)),), commit=5, marker=meta(5, 1))])
    wal.append([frame(1, (*entries(12, 12, 1),), commit=10)])
    assert wal.release(10) > 0
    _, recovered = open_wal(disk)
    assert recovered.marker is None
    assert [one.index for one in recovered.entries] == [11, 12]


def test_stored_commit_index_beyond_the_log_is_capped_at_recovery(disk: SimulatedFiles) -> None:
    """A leader learns of a commit by its followers before its own entries are durable."""
    wal, _ = open_wal(disk)
    wal.append([frame(1, entries(1, 3, 1), commit=7)])
    assert open_wal(disk)[1].hard_state == HardState(1, "", 3)


def test_crash_between_term_and_vote_impossible() -> None:
    """Term and vote are one record. No crash, torn in any way, gives one without the other."""
    seen = set()
    for seed in range(300):
        disk = SimulatedFiles(random.Random(seed))
        wal, _ = open_wal(disk)
        wal.append([frame(1, vote="one")])
        disk.fail = crash_at(seed % 2)
        with pytest.raises(Crash):
            wal.append([frame(2, vote="two")])
        disk.fail = healthy
        disk.power_loss()
        hard = open_wal(disk)[1].hard_state
        seen.add((hard.term, hard.vote))
    assert seen == {(1, "one"), (2, "two")}


def test_term_persisted_before_entries() -> None:
    """No crash leaves an entry of a term that the hard state does not know."""
    kept = 0
    for seed in range(200):
        disk = SimulatedFiles(random.Random(seed))
        wal, _ = open_wal(disk)
        wal.append([frame(1, entries(1, 3, 1))])
        disk.fail = crash_at(seed % 2)
        with pytest.raises(Crash):
            wal.append([frame(2, vote="a"), frame(2, entries(4, 9, 2, bytes(300)), vote="a")])
        disk.fail = healthy
        disk.power_loss()
        _, recovered = open_wal(disk)
        assert all(one.term <= recovered.hard_state.term for one in recovered.entries)
        kept += len(recovered.entries) > 3
    assert 0 < kept < 200


def test_power_loss_all_nodes_keeps_acked() -> None:
    """As far as logs go: all members lose power at once, and each has what it acknowledged."""
    for seed in range(50):
        rng = random.Random(seed)
        disks = [SimulatedFiles(random.Random(seed * 3 + number)) for number in range(3)]
        for disk in disks:
            wal, _ = open_wal(disk)
            acknowledged = rng.randrange(1, 6)
            for index in range(1, acknowledged + 1):
                wal.append([frame(1, [entry(index, 1, bytes(700))])])
            disk.fail = crash_at(rng.randrange(2))
            with pytest.raises(Crash):
                wal.append([frame(1, [entry(acknowledged + 1, 1, bytes(700))])])
            disk.fail = healthy
            disk.power_loss()
            assert len(open_wal(disk)[1].entries) >= acknowledged


# --- misuse, sizes, inspection


def test_non_contiguous_frames_raise_value_error(disk: SimulatedFiles) -> None:
    wal, _ = open_wal(disk)
    wal.append([frame(3, entries(1, 3, 3))])
    for wrong in (
        frame(3, entries(5, 5, 3)),
        frame(2, entries(4, 4, 2)),
        frame(3, (*entries(4, 4, 3), *entries(6, 6, 3))),
    ):
        with pytest.raises(ValueError, match=r"term|entry"):
            wal.append([frame(3, entries(4, 4, 3)), wrong] if wrong.entries[0].index == 4 else [wrong])
    assert wal.append([]) == 0
    wal.append([frame(3, entries(4, 4, 3))])
    assert len(open_wal(disk)[1].entries) == 4


def test_bytes_since_overestimates_by_a_bounded_amount(disk: SimulatedFiles) -> None:
    """Rule 20 is decided by it: too high by 256 KiB at the most, also after a restart."""
    wal, _ = open_wal(disk, 8 << 20)
    written = {0: 0}
    total = 0
    for index in range(1, 41):
        total += wal.append([frame(1, [entry(index, 1, bytes(50_000))])])
        written[index] = total
    wal.write_watermark()
    for _ in range(2):
        for index in (0, 1, 7, 20, 33, 40):
            over = wal.bytes_since(index) - (total - written[index])
            assert 0 <= over <= 256 * 1024 + 51_000, index
        wal.close()
        wal, _ = open_wal(disk, 8 << 20)
    wal.release(20)
    assert 0 <= wal.bytes_since(30) - (total - written[30]) <= 256 * 1024 + 51_000


def test_log_dump_shows_overwritten_frames_and_frames_after_damage(disk: SimulatedFiles) -> None:
    """Leaders per term are read from the no-op entries of a log, those that lost included."""
    wal, _ = open_wal(disk)
    frames = [
        frame(1, [entry(1, 1, b"a", kind=1)]),
        frame(2, [entry(1, 2, b"b", kind=1)]),
        frame(3, [entry(2, 3, b"c", kind=1)]),
    ]
    for one in frames:
        wal.append([one])
    seen = [one for _, _, one in log_dump.scan(DIRECTORY, disk)]
    assert seen == frames
    [path] = files_of(disk)
    disk.flip(path, frames_in(disk, path)[1] + 90, 0)
    before = disk.contents(path)
    assert [one.entries[0].data for _, _, one in log_dump.scan(DIRECTORY, disk) if one.entries] == [b"a", b"c"]
    assert disk.contents(path) == before


def test_entries_keep_every_field(disk: SimulatedFiles) -> None:
    wal, _ = open_wal(disk)
    complete = Frame(HardState(7, "n-0123456789abcdef", 0), (entry(1, 7, bytes(range(256)), kind=99),), None)
    wal.append([complete])
    assert open_wal(disk)[1].entries == complete.entries
