"""Defines the names of an archive's objects. This module is pure.

    owner.txt
    base-request.txt
    TIMELINE/base/INDEX-REVISION-TIME-DIGEST.zst
    TIMELINE/log/FIRST-LAST-TERM.CLOCK-REVISION-TIME-DIGEST.zst
    TIMELINE/note/TIME.txt
    TIMELINE/receipt/OBJECT.SIZE.STORED.KEY
    TIMELINE/damaged/OBJECT
    TIMELINE/expired/OBJECT.INDEX.MILLISECONDS

A name has everything that listing, retention and a restarted archiver need, because they cannot decrypt an object.
DIGEST is the first half of the SHA-256 of the uncompressed content. An encrypted object also ends with `.age`.

Receipts and damage marks are empty. OBJECT is the path of the base or chunk that they describe. Release 0.4.0 ignores
them, and its objects have no receipts. Expiry marks are also empty, and releases up to 0.7.0 ignore them.
"""

import hashlib
import re
from collections.abc import Iterable
from datetime import datetime
from typing import NamedTuple

from oarlock.base.times import format_time, unix_ms
from oarlock.cluster.timelines import split_timeline as split_timeline
from oarlock.cluster.timelines import timeline_name as timeline_name
from oarlock.peers.log_page import EntryId

OWNER = "owner.txt"
BASE_REQUEST = "base-request.txt"  # It holds the path of a base. A new base is due while that one is the newest.
DIGEST_CHARACTERS = 32

TIME = r"\d{8}T\d{6}\.\d{3}Z"
_END = rf"(\d+)-({TIME})-([0-9a-f]{{{DIGEST_CHARACTERS}}})\.zst(\.age)?"
_BASE = re.compile(rf"base/(\d+)-{_END}")
_CHUNK = re.compile(rf"log/(\d+)-(\d+)-(\d+)\.(\d+)-{_END}")
_EXPIRY_MARK = re.compile(r"expired/(.+)\.(\d+)\.(\d+)")
_RECEIPT = re.compile(r"receipt/(.+)\.(\d+)\.([0-9a-f]+)\.([0-9a-f]+)")


class BaseName(NamedTuple):
    """A snapshot of the state after the entry `last`, which the clocks dated `time_ms`."""

    last: int
    revision: int
    time_ms: int
    digest: str
    encrypted: bool
    size: int = 0  # the stored size, which is not part of the name

    @property
    def path(self) -> str:
        return f"base/{self.last:016}-{_end_of(self)}"


class ChunkName(NamedTuple):
    """The entries after the index `after`, up to `last`. A chunk without entries only records a time.

    The log up to `last` reaches at least `revision`. Unless clocks were fast, it contains every write that was
    acknowledged before `time_ms`. That time can be earlier than the time of the previous chunk.
    """

    after: int
    last: int
    term: int  # of the entry `last`
    cluster_time_ms: int  # of the entry `last`
    revision: int
    time_ms: int
    digest: str
    encrypted: bool
    size: int = 0

    @property
    def path(self) -> str:
        return f"log/{self.after + 1:016}-{self.last:016}-{self.term}.{self.cluster_time_ms}-{_end_of(self)}"

    @property
    def last_entry(self) -> EntryId:
        return EntryId(self.last, self.term, self.cluster_time_ms)


Name = BaseName | ChunkName
Position = tuple[int, int]  # the last index and the time of an object


class Receipt(NamedTuple):
    """Describes an encrypted object as it was stored, so that the archiver can check it without the private key."""

    size: int
    digest: str  # of the stored bytes
    key: str  # See `fingerprint`.

    def path_for(self, name: Name) -> str:
        return f"receipt/{name.path}.{self.size}.{self.digest}.{self.key}"


class ExpiryMark(NamedTuple):
    """Records that an expired base could not be deleted, and that the retention keeps its log only up to `end`."""

    base: BaseName  # without a size
    end: Position

    @property
    def path(self) -> str:
        return f"expired/{self.base.path}.{self.end[0]}.{self.end[1]}"


def parse_expiry_mark(path: str) -> ExpiryMark | None:
    if (match := _EXPIRY_MARK.fullmatch(path)) and isinstance(base := parse_name(match[1], 0), BaseName):
        return ExpiryMark(base, (int(match[2]), int(match[3])))
    return None


def fingerprint(recipients: Iterable[str]) -> str:
    """Identifies a set of public keys. Returns an empty string if there is none."""
    keys = sorted({key.strip().lower() for key in recipients})
    return hashlib.sha256(" ".join(keys).encode()).hexdigest()[:16] if keys else ""


def mark_path(name: Name) -> str:
    return f"damaged/{name.path}"


def _end_of(name: Name) -> str:
    return f"{name.revision}-{compact_time(name.time_ms)}-{name.digest}.zst{'.age' if name.encrypted else ''}"


def compact_time(time_ms: int) -> str:
    return format_time(time_ms).replace("-", "").replace(":", "")


def parse_annotation(path: str) -> tuple[Name, Receipt | None] | None:
    """Parses the path of a receipt or a damage mark. Returns the object's name, without a size, and the receipt."""
    if (match := _RECEIPT.fullmatch(path)) and (name := parse_name(match[1], 0)):
        return name, Receipt(int(match[2]), match[3], match[4])
    if path.startswith("damaged/") and (name := parse_name(path.removeprefix("damaged/"), 0)):
        return name, None
    return None


def parse_name(path: str, size: int) -> Name | None:
    """Parses a path within a timeline. Returns None if it names neither a base nor a chunk."""
    match = _CHUNK.fullmatch(path) or _BASE.fullmatch(path)
    if match is None:
        return None
    *numbers, revision, time, digest, age = match.groups()
    try:
        end = int(revision), unix_ms(datetime.fromisoformat(time)), digest, bool(age), size
    except ValueError:
        return None
    if match.re is _BASE:
        return BaseName(int(numbers[0]), *end)
    first, last, term, cluster_time_ms = map(int, numbers)
    return ChunkName(first - 1, last, term, cluster_time_ms, *end)
