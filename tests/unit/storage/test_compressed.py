"""Rule 19: a snapshot that is compressed is as good as before, whatever happens on the way."""

import random

import pytest
from tests.support.disk.crash_states import every_crash
from tests.support.disk.fake_filesystem import SimulatedFiles, failing, healthy
from tests.unit.storage.support import DIRECTORY, compress, contents, meta_of, publish

from oarlock.storage import compressed
from oarlock.storage.errors import Corrupt
from oarlock.storage.snapshots import SnapshotStore

META = meta_of(7, 1)


@pytest.fixture(autouse=True, params=[400, 500], ids=["a short last frame", "an empty last frame"])
def several_frames(request, monkeypatch):
    monkeypatch.setattr(compressed, "STEP_BYTES", request.param)


def published():
    disk = SimulatedFiles(random.Random(5))
    publish(SnapshotStore(DIRECTORY, disk), disk, META.index)
    return disk


def test_crash_during_compression_leaves_an_intact_snapshot():
    outcomes = set()
    for left in every_crash(published, lambda disk, _: compress(SnapshotStore(DIRECTORY, disk), META), None):
        store = SnapshotStore(DIRECTORY, left.disk)
        store.discard_partial()
        assert len(left.disk.listdir(store.path(META).parent)) == 2, "the meta file, and one state"
        assert store.verify(META), left
        outcomes.add(store.is_compressed(META))
        if not store.is_compressed(META):
            compress(store, META)
        assert b"".join(store.decompress(META)) == contents(META.index)
    assert outcomes == {False, True}


def test_bit_flip_or_truncation_is_detected_or_harmless():
    disk = published()
    store = SnapshotStore(DIRECTORY, disk)
    compress(store, META)
    path, size = compressed.compressed_path(store.path(META)), store.compressed_bytes(META)
    assert size < META.size_bytes / 4

    def check():
        assert not store.verify(META) or b"".join(store.decompress(META)) == contents(META.index)

    for bit in range(8 * size):
        disk.flip(path, *divmod(bit, 8))
        check()
        disk.flip(path, *divmod(bit, 8))
    assert store.verify(META)
    for length in reversed(range(size)):
        disk.truncate(disk.open(path), length)
        check()


def test_damaged_snapshot_is_left_uncompressed():
    disk = published()
    store = SnapshotStore(DIRECTORY, disk)
    disk.flip(store.path(META), 5, 0)
    with pytest.raises(Corrupt):
        compress(store, META)
    assert disk.exists(store.path(META))


@pytest.mark.parametrize("operation", ["create", "write", "sync"])
def test_disk_error_during_compression_leaves_the_snapshot_intact(operation):
    disk = published()
    store = SnapshotStore(DIRECTORY, disk)
    disk.fail = failing(operation, "state.mdb.zst")
    with pytest.raises(OSError):  # noqa: PT011
        compress(store, META)
    disk.fail = healthy
    store.compression(META).abandon()
    assert disk.listdir(store.path(META).parent) == ["meta", "state.mdb"]
    assert store.verify(META)
