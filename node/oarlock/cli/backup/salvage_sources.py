"""Lists the states in a data directory from which a salvage can start, beginning with the most reliable."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from oarlock.cluster.versions import LATEST_VERSION
from oarlock.machine.applied_metadata import StatePosition
from oarlock.machine.file.meta_page import Root, root_of
from oarlock.machine.integrity.page_reader import PageReader
from oarlock.machine.integrity.salvage import KnownState, applied_index
from oarlock.storage import compressed
from oarlock.storage.checkpoint_record import Checkpoint
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import read_file
from oarlock.storage.salvage import DamagedFiles, ReadableLog
from oarlock.storage.snapshots import META_FILE, STATE_FILE, decode_meta

FILES = DamagedFiles()
_STATE_FILES = "state/state-*.mdb"
ROOTS_PER_FILE = 2  # LMDB may have reused the pages of any earlier transaction.


class Source(NamedTuple):
    """One transaction of a state file. Without a `path`, the state is empty, and only the log has data."""

    description: str
    path: Path | None
    root: Root | None = None
    known: KnownState | None = None
    is_synced: bool = True  # False if a power failure can have left pages of different transactions


@contextmanager
def open_pages(source: Source) -> Iterator[PageReader]:
    if source.path is None:
        yield PageReader(lambda length, offset: b"", 0)
        return
    handle = FILES.open(source.path)
    try:
        yield PageReader(partial(FILES.read, handle), FILES.size(handle), source.root.page_bytes if source.root else 0)
    finally:
        FILES.close(handle)


def sources_in_file(path: Path, known: KnownState | None = None, skipped: Root | None = None) -> Iterator[Source]:
    """Yields the newest transactions of a file, except for `skipped`. If there is none, yields its stray records."""
    source, is_empty = Source(f"the file {path}", path, None, known), True
    with open_pages(source) as pages:
        for root in islice(pages.roots(), ROOTS_PER_FILE):
            is_empty = False
            if skipped is None or root.page != skipped.page or root.transaction > skipped.transaction:
                yield source._replace(root=root, is_synced=root.transaction <= 1)  # A copy has only one transaction.
    if is_empty and skipped is None:
        yield source


def last_applied_index(directory: Path) -> int:
    """Returns how far the state files have applied the log. That can reveal that the end of the log has vanished."""
    indexes = [0]
    for path in directory.glob(_STATE_FILES):
        with open_pages(Source("", path)) as pages:
            indexes += [applied_index(pages, root) for root in islice(pages.roots(), 1)]
    return max(indexes)


def sources_in_directory(directory: Path, record: Checkpoint | None, log: ReadableLog, work: Path) -> Iterator[Source]:
    """A compressed snapshot is decompressed into `work` when its turn comes."""
    recorded = directory / "state" / record.file if record is not None else None
    root = root_of(record.meta_page) if record is not None else None
    if record is not None and recorded is not None and recorded.exists():
        position = StatePosition(record.index, record.term, record.time_ms, record.cluster_version)
        yield Source("the checkpoint", recorded, root, KnownState(position, record.placed, record.state_hash))
    snapshots = [(path, _known_snapshot(path)) for path in sorted(directory.glob("snapshots/[0-9d]*"))]
    for path, known in sorted(snapshots, key=lambda one: -one[1].position.index if one[1] is not None else 0):
        if (file := _snapshot_file(path, work)) is not None:
            yield from (one._replace(description=f"the snapshot {path}") for one in sources_in_file(file, known))
    for path in sorted(directory.glob(_STATE_FILES)):
        yield from sources_in_file(path, skipped=root if path == recorded else None)
    stretches = log.stretches()
    for first in sorted({max(stretches, key=len).start, stretches[-1].start}) if stretches else ():
        entry = next(log.entries(first))
        version = 0 if first == 1 else record.cluster_version if record is not None else LATEST_VERSION
        position = StatePosition(first - 1, entry.term, entry.time_ms, version) if first > 1 else StatePosition()
        yield Source("an empty state", None, None, KnownState(position))


def _known_snapshot(directory: Path) -> KnownState | None:
    with suppress(Corrupt, FileNotFoundError, NotADirectoryError):
        meta = decode_meta(read_file(FILES, directory / META_FILE))
        return KnownState(StatePosition(meta.index, meta.term, meta.time_ms, meta.cluster_version), meta.placed)
    return None


def _snapshot_file(directory: Path, work: Path) -> Path | None:
    path = directory / STATE_FILE
    if path.exists():
        return path
    if not compressed.compressed_path(path).exists():
        return None
    with (
        (copy := work / f"snapshot-{directory.name}").open("wb") as file,
        suppress(Corrupt),
    ):  # The start may be intact.
        file.writelines(compressed.decompress(compressed.compressed_path(path), FILES))
    return copy
