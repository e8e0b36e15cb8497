"""Encodes and checks the content of chunks and bases. All functions block.

An object is a Zstandard frame, optionally encrypted with age. The frame holds a backup file (for a base) or a `Chunk`
as a MessagePack map. Content is used only if it matches the digest in the object's name.
"""

import hashlib
import io
from collections.abc import Callable, Sequence
from compression import zstd
from typing import Any, BinaryIO

import msgspec

from oarlock.archive.encryption import decrypt, encrypt
from oarlock.archive.errors import ArchiveError, Unusable
from oarlock.archive.names import DIGEST_CHARACTERS, ChunkName
from oarlock.peers.log_page import EntryId
from oarlock.raft.types import Entry, EntryKind

FORMAT = 1
PIECE_BYTES = 1 << 20


class _Format(msgspec.Struct):
    format: int


class Chunk(_Format):
    """The content of a chunk. See `ChunkName` for the fields that the name repeats."""

    timeline: str
    last: EntryId
    revision: int
    time_ms: int
    received_ms: int  # The archiver had all entries at this time, according to its own clock.
    state_hash: str  # a member's hash at `last`, or "" if the archiver was catching up
    entries: list[Entry]

    def name(self, digest: str, encrypted: bool, size: int) -> ChunkName:
        last = self.last
        after = last.index - len(self.entries)
        return ChunkName(
            after, last.index, last.term, last.time_ms, self.revision, self.time_ms, digest, encrypted, size
        )


class _BatchTime(msgspec.Struct, array_like=True):
    wall_ms: int


def wall_time(entry: Entry) -> int | None:
    """Returns the leader's clock for a batch of commands. Other entries have no wall time."""
    return msgspec.msgpack.decode(entry.data, type=_BatchTime).wall_ms if entry.kind == EntryKind.COMMANDS else None


def compress(source: BinaryIO, target: BinaryIO) -> str:
    """Returns the digest of the content."""
    digest = hashlib.sha256()
    with zstd.ZstdFile(target, "w", level=1) as frame:
        while piece := source.read(PIECE_BYTES):
            digest.update(piece)
            frame.write(piece)
    return digest.hexdigest()[:DIGEST_CHARACTERS]


def decompress(source: BinaryIO, write: Callable[[bytes], object], expected_digest: str) -> None:
    """Raises Unusable, in which case the output must be discarded."""
    digest = hashlib.sha256()
    try:
        with zstd.ZstdFile(source) as frame:
            while piece := frame.read(PIECE_BYTES):
                digest.update(piece)
                write(piece)
    except zstd.ZstdError, EOFError:
        raise Unusable("it is damaged or truncated") from None
    if digest.hexdigest()[:DIGEST_CHARACTERS] != expected_digest:
        raise Unusable("its content does not match the digest in its name")


class ContentDigest:
    """Computes the digest in a name from the parts of an unencrypted object, in bounded memory."""

    def __init__(self) -> None:
        self._frame, self._digest, self._is_damaged = zstd.ZstdDecompressor(), hashlib.sha256(), False

    def update(self, part: bytes) -> None:
        try:
            while not self._is_damaged and (part or not (self._frame.needs_input or self._frame.eof)):
                self._digest.update(self._frame.decompress(part, PIECE_BYTES))
                part = b""
        except zstd.ZstdError, EOFError:
            self._is_damaged = True

    def hexdigest(self) -> str:
        """Returns an empty string unless the parts were exactly one intact frame."""
        is_intact = self._frame.eof and not self._frame.unused_data and not self._is_damaged
        return self._digest.hexdigest() if is_intact else ""


def pack_chunk(chunk: Chunk, recipients: Sequence[str]) -> tuple[ChunkName, bytes]:
    stored = io.BytesIO()
    digest = compress(io.BytesIO(msgspec.msgpack.encode(chunk)), stored)
    if recipients:
        compressed, stored = io.BytesIO(stored.getvalue()), io.BytesIO()
        encrypt(compressed, stored, recipients)
    return chunk.name(digest, bool(recipients), stored.tell()), stored.getvalue()


def unpack_chunk(timeline: str, name: ChunkName, data: bytes, identities: Sequence[Any]) -> Chunk:
    """Raises ArchiveError."""
    if name.encrypted:
        decrypt(io.BytesIO(data), compressed := io.BytesIO(), identities)
        data = compressed.getvalue()
    content = bytearray()
    decompress(io.BytesIO(data), content.extend, name.digest)
    try:
        if msgspec.msgpack.decode(content, type=_Format).format > FORMAT:
            raise ArchiveError("a newer version of Oarlock wrote this archive: upgrade oarlock first")
        chunk = msgspec.msgpack.decode(content, type=Chunk)
    except msgspec.DecodeError as error:
        raise Unusable(f"it is not a log chunk ({error})") from None
    if (chunk.timeline, chunk.name(name.digest, name.encrypted, name.size)) != (timeline, name):
        raise Unusable(f"it was written under another name, in the timeline {chunk.timeline}")
    return chunk
