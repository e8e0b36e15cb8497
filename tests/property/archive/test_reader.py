"""A reader downloads only a limited number of chunks, and of bytes, ahead of the replay."""

from contextlib import closing

import pytest
from tests.property.archive.support import Recording

from oarlock.archive.reading import reader as reader_module
from oarlock.kv import encode_put


@pytest.mark.parametrize(("limit_bytes", "expected"), [(1, 1), (1 << 20, reader_module.PREFETCHED_CHUNKS)])
def test_downloads_ahead_are_limited(tmp_path, monkeypatch, limit_bytes, expected) -> None:
    monkeypatch.setattr(reader_module, "PREFETCHED_BYTES", limit_bytes)
    with closing(Recording(tmp_path)) as recording:
        for _ in range(12):
            recording.write(encode_put(b"k", b"v"))
            recording.chunk()
        with recording.reading() as reader:
            started, read = [], recording.store.read
            monkeypatch.setattr(recording.store, "read", lambda *arguments: started.append(1) or read(*arguments))
            chunks = reader.chunks("main", reader.catalog.timelines[0].chunks)
            ahead = [len(started) - used for used, _ in enumerate(chunks)]
    assert (len(ahead), max(ahead)) == (12, expected)
