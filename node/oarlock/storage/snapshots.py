"""Stores snapshots on disk. Each snapshot is a `<term>-<index>/` directory with the state file and a `meta` file.

Invariants:
* A snapshot is published by renaming its directory, and only after both files are durable (safety rule 18, snapshot
  installation).
* Snapshots are ordered numerically by term and index, never by name.
* A damaged snapshot is renamed, and does not count as one of the snapshots to keep. It therefore never displaces a
  valid snapshot.
* Pruning keeps the two newest snapshots, and any snapshot that a caller has protected with `pin` (safety rule 19,
  snapshot retention).

The methods of SnapshotStore may block and must be called from the snapshot thread. The exceptions are `pin`, `unpin`
and `path`, which never wait for the disk. They and `has_files` may be called from any thread.

Details of safety rule 19 (snapshot retention):

* Freeing 400 MB at once stalls every sync for 0.4 s on a file system that discards blocks. A deleted snapshot is
  therefore freed in steps, unless it is open elsewhere or has another link. Segments are deleted 16 MiB at a time,
  unless space is short.
"""

import hashlib
import re
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec
from google_crc32c import value as crc32c

from oarlock.base.unreadable_blocks import UnreadableBlock
from oarlock.raft.types import SnapshotMeta
from oarlock.storage import compressed
from oarlock.storage.errors import Corrupt, NewerFormat, WalFailed, out_of_space
from oarlock.storage.filesystem import CHUNK_BYTES, FileSystem, read_file, remove_tree, write_file

FORMAT_VERSION = 1
KEPT = 2
SYNC_STEP_BYTES = 1 << 20  # The size of one IncrementalSync step. A log sync may have to wait behind this much data.
STATE_FILE = "state.mdb"
META_FILE = "meta"
_MAGIC = b"OarM"
_NAME = re.compile(r"(\d+)-(\d+)")
_PARTIAL = "partial-"
_LOCAL = f"{_PARTIAL}local"
_DAMAGED = "damaged-"
_meta_decoder = msgspec.msgpack.Decoder(SnapshotMeta)


def digest_file(path: Path, files: FileSystem) -> tuple[str, int]:
    """Returns the hex SHA-256 and the size of a file. The GIL is released while hashing. Raises OSError."""
    digest, offset = hashlib.sha256(), 0
    handle = files.open(path)
    try:
        while part := files.read(handle, CHUNK_BYTES, offset):
            digest.update(part)
            offset += len(part)
    finally:
        files.close(handle)
    return digest.hexdigest(), offset


class IncrementalSync:
    """Hashes a newly written file in steps. Each step also asks the kernel to start writing that part to disk.

    Between steps, the thread is free for other work and the disk can serve log writes.
    """

    def __init__(self, path: Path, files: FileSystem) -> None:
        self._path, self._files = path, files
        self._digest = hashlib.sha256()
        self.size = 0

    @property
    def digest(self) -> str:
        return self._digest.hexdigest()

    def step(self) -> bool:
        """Processes the next part of the file. Returns False when it has reached the end. Raises OSError."""
        handle = self._files.open(self._path)
        try:
            part = self._files.read(handle, SYNC_STEP_BYTES, self.size)
            self._digest.update(part)
            self._files.write_back(handle, len(part), self.size)
        finally:
            self._files.close(handle)
        self.size += len(part)
        return len(part) == SYNC_STEP_BYTES


def _crc(data: bytes) -> bytes:
    crc: int = crc32c(data)
    return crc.to_bytes(4, "little")


def encode_meta(meta: SnapshotMeta) -> bytes:
    body = _MAGIC + FORMAT_VERSION.to_bytes(2, "little") + msgspec.msgpack.encode(meta)
    return body + _crc(body)


def decode_meta(data: bytes) -> SnapshotMeta:
    """Decodes a snapshot's `meta` file. Raises Corrupt or NewerFormat."""
    body, crc = data[:-4], data[-4:]
    if len(data) < 10 or _crc(body) != crc or body[:4] != _MAGIC:
        raise Corrupt("the meta file of a snapshot is damaged")
    version = int.from_bytes(body[4:6], "little")
    if version > FORMAT_VERSION:
        raise NewerFormat(
            f"a snapshot has format version {version}, but this version of Oarlock reads only formats up to"
            f" {FORMAT_VERSION}"
        )
    try:
        return _meta_decoder.decode(body[6:])
    except (msgspec.MsgspecError, UnicodeDecodeError) as error:
        raise Corrupt(f"the meta file of a snapshot is damaged: {error}") from error


def readable_metas(directory: Path, files: FileSystem) -> list[SnapshotMeta]:
    """Describes the published snapshots without modifying anything, and skips unreadable ones. Raises OSError."""
    metas = []
    for name in files.listdir(directory) if files.exists(directory) else ():
        if _NAME.fullmatch(name):
            try:
                metas.append(decode_meta(read_file(files, directory / name / META_FILE)))
            except Corrupt, NewerFormat, FileNotFoundError:
                continue
    return metas


def _order(meta: SnapshotMeta) -> tuple[int, int]:
    return meta.term, meta.index


def _staging_name(meta: SnapshotMeta) -> str:
    return f"{_PARTIAL}{meta.term}-{meta.index}-{meta.digest[:16]}"


class SnapshotStore:
    """The snapshots in `directory`, which is created if it does not exist. Methods raise OSError if the disk fails."""

    def __init__(self, directory: Path, files: FileSystem) -> None:
        self._directory = directory
        self._files = files
        self._pins: Counter[tuple[int, int]] = Counter()
        # Protects the pins and the choice of what to delete. Never held during a sync.
        self._pins_lock = threading.Lock()
        self.create_directory()

    def create_directory(self) -> None:
        directory, files = self._directory, self._files
        if not files.exists(directory):
            files.mkdir(directory)
            files.sync_directory(directory.parent)
        files.sync_directory(directory)  # A killed process may have left directory entries that are not durable yet.

    def metas(self) -> list[SnapshotMeta]:
        """Returns the metadata of all published snapshots, in ascending order of (term, index).

        If a `meta` file is damaged or missing, its snapshot is marked as damaged and skipped. Raises NewerFormat.
        """
        metas = []
        for name in self._files.listdir(self._directory):
            if match := _NAME.fullmatch(name):
                try:
                    meta = decode_meta(read_file(self._files, self._directory / name / META_FILE))
                    if _order(meta) != (int(match[1]), int(match[2])):
                        raise Corrupt(f"the name {name} does not match the snapshot {meta.term}-{meta.index}")
                except Corrupt, FileNotFoundError:
                    self._mark_damaged(name)
                    continue
                metas.append(meta)
        return sorted(metas, key=_order)

    def path(self, meta: SnapshotMeta) -> Path:
        """Returns the path of the snapshot's uncompressed state file, which must not be modified.

        The file does not exist if the snapshot has been compressed.
        """
        return self._directory_of(meta) / STATE_FILE

    def has_files(self, meta: SnapshotMeta) -> bool:
        """Returns whether the snapshot's files exist. The order of the checks tolerates a concurrent compression."""
        path, exists = self.path(meta), self._files.exists
        return exists(path.with_name(META_FILE)) and (exists(path) or exists(compressed.compressed_path(path)))

    def compression(self, meta: SnapshotMeta) -> compressed.Compression:
        """Returns an object that can compress the snapshot in steps. The caller must start it with `begin`."""
        return compressed.Compression(self.path(meta), meta, self._files)

    def is_compressed(self, meta: SnapshotMeta) -> bool:
        return self._files.exists(compressed.compressed_path(self.path(meta))) and not self._files.exists(
            self.path(meta)
        )

    def compressed_bytes(self, meta: SnapshotMeta) -> int:
        handle = self._files.open(compressed.compressed_path(self.path(meta)))
        try:
            return self._files.size(handle)
        finally:
            self._files.close(handle)

    def decompress(self, meta: SnapshotMeta) -> Iterator[bytes]:
        """Yields the state file of a compressed snapshot in chunks. Raises Corrupt."""
        return compressed.decompress(compressed.compressed_path(self.path(meta)), self._files)

    def staging(self, meta: SnapshotMeta) -> Path:
        """Returns the path at which to write a snapshot before it is published.

        An interrupted download can resume at the same path.
        """
        directory = self._directory / _staging_name(meta)
        self._files.mkdir(directory)
        return directory / STATE_FILE

    def local_staging(self) -> Path:
        """Returns the path at which to write a snapshot of the local state, after deleting any interrupted copy."""
        self.discard_local()
        self._files.mkdir(self._directory / _LOCAL)
        return self._directory / _LOCAL / STATE_FILE

    def discard_local(self) -> None:
        if self._files.exists(self._directory / _LOCAL):
            remove_tree(self._files, self._directory / _LOCAL)

    def discard_downloads(self, resumed: SnapshotMeta | None = None) -> None:
        """Deletes all partial downloads except that of the snapshot `resumed`."""
        kept = (_LOCAL, _staging_name(resumed) if resumed is not None else "")
        for name in self._files.listdir(self._directory):
            if name.startswith(_PARTIAL) and name not in kept:
                remove_tree(self._files, self._directory / name)

    def publish(self, path: Path, meta: SnapshotMeta) -> SnapshotMeta:
        """Durably publishes the staged file at `path` as a snapshot, and prunes all but the two newest snapshots.

        `path` must come from `staging`, and the caller must have checked that its content matches the digest in `meta`.
        If a snapshot with the same term and index exists, its whole file is verified. If the existing snapshot is
        valid, it is returned and the staged file is deleted. Raises WalFailed, or OutOfSpace if the caller should retry
        later.
        """
        directory = self._directory_of(meta)
        staged = path.parent
        try:
            existing = next((published for published in self.metas() if _order(published) == _order(meta)), None)
            if existing is not None:
                if self.verify(existing):
                    remove_tree(self._files, staged)
                    return existing
                self._mark_damaged(directory.name)
            if self._files.exists(staged / META_FILE):  # An earlier attempt ran out of space.
                self._files.unlink(staged / META_FILE)
            write_file(self._files, staged / META_FILE, encode_meta(meta))
            handle = self._files.open(path)
            try:
                self._files.sync(handle)
            finally:
                self._files.close(handle)
            self._files.sync_directory(staged)
            self._files.rename(staged, directory)
            self._files.sync_directory(self._directory)
            self.prune()
        except OSError as error:
            raise out_of_space(error, path) or WalFailed(f"cannot publish the snapshot {directory}: {error}") from error
        return meta

    def verify(self, meta: SnapshotMeta) -> bool:
        """Reads the whole published file, and returns whether it has the digest and size in `meta`."""
        if self.is_compressed(meta):
            return compressed.matches(compressed.compressed_path(self.path(meta)), meta, self._files)
        try:
            return digest_file(self.path(meta), self._files) == (meta.digest, meta.size_bytes)
        except FileNotFoundError, UnreadableBlock:
            return False

    def mark_damaged(self, meta: SnapshotMeta) -> None:
        """Marks a snapshot that failed verification as damaged, so that it is not used or counted toward retention."""
        if self._files.exists(self._directory_of(meta)):
            self._mark_damaged(self._directory_of(meta).name)

    def damaged(self) -> list[str]:
        """Returns the names of the damaged snapshots. They are kept for inspection until `prune` deletes them."""
        return [name for name in self._files.listdir(self._directory) if name.startswith(_DAMAGED)]

    def pin(self, meta: SnapshotMeta) -> None:
        """Protects a snapshot from deletion until `unpin` has been called as many times as `pin`."""
        with self._pins_lock:
            self._pins[_order(meta)] += 1

    def unpin(self, meta: SnapshotMeta) -> None:
        """Undoes one call to `pin`. The snapshot is not deleted until the next `prune`."""
        with self._pins_lock:
            self._pins[_order(meta)] -= 1

    def prune(self, kept: int = KEPT) -> list[SnapshotMeta]:
        """Deletes old snapshots, and returns their metadata. The `kept` newest snapshots and any pinned ones remain.

        Damaged snapshots are also deleted if at least `kept` other snapshots remain. The newest snapshot is always
        kept. Before the caller passes `kept=1`, it must verify the newest snapshot, because no fallback snapshot is
        kept.
        """
        assert kept > 0
        metas = self.metas()
        with self._pins_lock:
            deleted = [meta for meta in metas[:-kept] if self._pins[_order(meta)] <= 0]
            names = [self._directory_of(meta).name for meta in deleted]
            if len(metas) >= kept:
                names += self.damaged()
            self._unpublish(names)
        self._remove_unpublished(names)
        return deleted

    def delete(self, metas: Sequence[SnapshotMeta]) -> None:
        """Durably deletes these snapshots and all damaged ones, even if none remains (rule 47, snapshot policy)."""
        names = [self._directory_of(meta).name for meta in self.metas() if meta in metas] + self.damaged()
        self._unpublish(names)
        if not names:  # An earlier attempt may have failed after the renaming.
            self._files.sync_directory(self._directory)
        self._remove_unpublished(names)

    def delete_links_to(self, state: Path) -> None:
        """Deletes a snapshot that has become the checkpointed state file (rule 18, snapshot installation).

        The older snapshots are deleted first, because the log no longer continues from them.
        """
        if state.stat().st_nlink > 1:
            paths = [(meta, self.path(meta)) for meta in self.metas()]
            if linked := [meta for meta, path in paths if path.exists() and path.samefile(state)]:
                self.delete([meta for meta, _ in paths if meta.index < linked[0].index])
                self.delete(linked)

    def _unpublish(self, names: Sequence[str]) -> None:
        # Rename first, so that a crash during the deletion cannot leave a published snapshot without its file.
        for name in names:
            self._files.rename(self._directory / name, self._directory / f"{_PARTIAL}discarded-{name}")

    def _remove_unpublished(self, names: Sequence[str]) -> None:
        if names:
            self._files.sync_directory(self._directory)
        for name in names:
            remove_tree(self._files, self._directory / f"{_PARTIAL}discarded-{name}")

    def discard_partial(self) -> None:
        """Deletes the remains of unfinished copies, downloads and deletions.

        Call this method only at startup, when no such operation is in progress.
        """
        for name in self._files.listdir(self._directory):
            if name.startswith(_PARTIAL):
                remove_tree(self._files, self._directory / name)
            elif _NAME.fullmatch(name):
                compressed.discard_unfinished(self._directory / name / STATE_FILE, self._files)

    def _directory_of(self, meta: SnapshotMeta) -> Path:
        return self._directory / f"{meta.term}-{meta.index}"

    def _mark_damaged(self, name: str) -> None:
        target = self._directory / f"{_DAMAGED}{name}"
        if self._files.exists(target):
            remove_tree(self._files, target)
        self._files.rename(self._directory / name, target)
        self._files.sync_directory(self._directory)
