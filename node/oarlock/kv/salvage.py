"""Copies the readable keys and leases of a damaged store. See `machine/integrity/salvage.py`.

Each version is stored twice: `keys` has its metadata, and `revisions` has its value. Either record shows that the
version exists, and neither ever changes. A stray record is therefore as good as the original, if its digest fits.

Invariants:
* Only the newest version of a key is copied. If its value is lost, the key is left out, and no older version is used.
* A key is reported as uncertain if both trees have a gap that could hide a newer version, unless the digests of all
  keys add up to the store's digest.
* A lock's key is never copied without its lease and its fencing token, because nothing would release that lock.
* The compaction revision, later tombstones and the sequence numbers of leases are kept, because log entries use them.
"""

import re
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import accumulate, chain
from typing import NamedTuple

from msgspec.structs import replace

from oarlock.cluster.revision_jump import MAX_REVISION
from oarlock.kv.commands import queue_key
from oarlock.kv.encoding import (
    DIGEST_BYTES,
    DIGEST_MODULUS,
    LEASED,
    MAX_KEY_BYTES,
    META,
    RECORD_HEADER_BYTES,
    REVISION_BYTES,
    TOMBSTONE,
    TOMBSTONE_META,
    escape,
    inverted,
    lease_of,
    matches_digest,
    pack_meta,
    pack_record,
    pack_revision,
    record_key,
    record_value,
    unescape,
    unpack_revision,
    version_digest,
)
from oarlock.kv.leases import leases
from oarlock.kv.leases.leases import ATTACHED_KEYS, LEASE_RECORDS, ORDERED_LEASES, QUEUE_ENTRIES, LeaseTable, unpack
from oarlock.kv.metadata import EMPTY, KEYS, REVISIONS, StoreMetadata, read_metadata, write_metadata
from oarlock.kv.versions import CHANGES, VERSIONS, PlainRecord
from oarlock.machine import Trees
from oarlock.machine.integrity.page_reader import Gap
from oarlock.machine.integrity.salvage import STRAYS, UNREADABLE, DamagedState, Loss, Losses, readable
from oarlock.machine.records import RecordTree

_NO_END = b"\xff" * 2048  # This sorts after every LMDB key.
_LOCK_KEY = re.compile(rb".*/([1-9a-f][0-9a-f]{0,15})", re.DOTALL)


def copy_content(damaged: DamagedState, new: Trees, losses: Losses) -> None:
    _KeyCopy(damaged, new, losses).run()


def discard_history(trees: Trees) -> None:
    """Makes the history of a salvaged store unreadable, because it is incomplete."""
    metadata = read_metadata(trees)
    write_metadata(trees, replace(metadata, floor=metadata.revision))


def _ignore(key: bytes) -> None:
    """Receives the damaged records whose consequences other records show."""


def _is_position(position: bytes) -> bool:
    return len(position) == REVISION_BYTES and unpack_revision(position)[0] <= MAX_REVISION


def _is_change(position: bytes, record: bytes) -> bool:
    """A checksum does not show that a record belongs to `revisions`, because a pointer can lead to any page."""
    if not _is_position(position) or len(record) <= RECORD_HEADER_BYTES:
        return False
    flags, key = record_key(record)
    return flags <= TOMBSTONE and 0 < len(key) <= MAX_KEY_BYTES and record.startswith(pack_record(flags, key, b""))


def _is_version(tree_key: bytes, meta: bytes) -> bool:
    escaped = tree_key[:-REVISION_BYTES]
    if not escaped or escape(unescape(escaped)) != escaped or not _is_position(inverted(tree_key[-REVISION_BYTES:])):
        return False
    return len(meta) >= META.size and meta[0] <= LEASED


class _Gaps:
    def __init__(self, gaps: Iterable[Gap]) -> None:
        ordered = sorted((gap.low, _NO_END if gap.high is None else gap.high) for gap in gaps)
        self._lows, self._highs = [low for low, _ in ordered], list(accumulate((high for _, high in ordered), max))

    def __bool__(self) -> bool:
        return bool(self._lows)

    def overlap(self, first: bytes, last: bytes) -> bool:
        """Returns whether a gap includes any key from `first` to `last`."""
        count = bisect_right(self._lows, last)
        return count > 0 and self._highs[count - 1] > first


class _Change(NamedTuple):
    """A readable record in `revisions` whose record in `keys` is lost."""

    position: bytes
    is_tombstone: bool
    is_checked: bool


class _LeaseCopy:
    """Copies the leases, and then attaches keys to them."""

    def __init__(self, damaged: DamagedState, new: Trees, losses: Losses) -> None:
        old, self.table = damaged.trees, LeaseTable(new)
        lost, digest, metadata = set[bytes](), 0, None
        for lease, content in readable(old, LEASE_RECORDS, lost.add):
            try:
                self.table.insert(lease, content)
                digest += leases.record_digest(lease, content)
            except UNREADABLE:
                lost.add(lease)
        with suppress(*UNREADABLE):
            metadata = leases.read_lease_metadata(old)
        if metadata is not None:
            self.table.skip_orders(metadata.order)
            self.table.advance_clock(metadata.clock_ms)
            is_complete = digest % DIGEST_MODULUS == unpack(metadata.digest)
        else:
            is_complete = not lost and not damaged.gaps[leases.LEASES]
        if not is_complete:
            ordered = (lease for _, lease in readable(old, ORDERED_LEASES, _ignore) if len(lease) == 8)
            lost |= {lease for lease in ordered if self.table.get(unpack(lease)) is None}
            for lease in sorted(lost):
                losses.add(Loss.LEASE, lease.hex())
            if damaged.gaps[leases.LEASES] and not lost:
                losses.add(Loss.UNNAMED, "leases may be missing whose IDs cannot be read")
            elif not lost:
                losses.add(Loss.UNKNOWN, "the leases do not match their digest, so some may be missing or outdated")
        self.is_complete = is_complete
        unreadable: list[bytes] = []
        self._attached = {
            key[8:]: (unpack(key[:8]), data) for key, data in readable(old, ATTACHED_KEYS, unreadable.append)
        }
        self._tokens = {
            (key[:-16], unpack(key[-8:])): unpack(key[-16:-8]) for key, _ in readable(old, QUEUE_ENTRIES, _ignore)
        }
        has_no_leases = is_complete and not self.table.count
        self._lists_all_keys = has_no_leases or not (unreadable or damaged.gaps[leases.LEASE_KEYS])

    def lease_of(self, escaped: bytes) -> int | None:
        """Returns the lease that lists a key, 0 if there is none, or None if that is unknown."""
        return self._attached[escaped][0] if escaped in self._attached else 0 if self._lists_all_keys else None

    def may_be_lock(self, key: bytes) -> bool:
        match = _LOCK_KEY.fullmatch(key)
        return match is not None and (not self.is_complete or self.table.get(int(match[1], 16)) is not None)

    def attach(self, key: bytes, meta: bytes, revision: int) -> bool:
        """Returns False if the version's lease is lost, or its place in the queue of a lock."""
        lease, escaped, (_, _, version, digest) = lease_of(meta), escape(key), META.unpack_from(meta)
        token = revision
        if key.endswith(suffix := queue_key(b"", lease)):
            listed_lease, listed = self._attached.get(escaped, (0, b""))
            token = unpack(listed[DIGEST_BYTES:]) if listed_lease == lease else 0
            token = token or self._tokens.get(
                (escape(key.removesuffix(suffix)), lease), revision if version == 1 else 0
            )
        if not token or self.table.get(lease) is None:
            return False
        self.table.attach(lease, escaped, key, digest, token)
        return True


class _KeyCopy:
    def __init__(self, damaged: DamagedState, new: Trees, losses: Losses) -> None:
        self._old, self._new, self._losses = damaged.trees, new, losses
        self._time_ms = damaged.position.time_ms if damaged.position.index else None
        self._leases = _LeaseCopy(damaged, new, losses)
        self._key_gaps, self._change_gaps = _Gaps(damaged.gaps[KEYS]), _Gaps(damaged.gaps[REVISIONS])
        self._known_gaps = damaged.gaps
        self._before = EMPTY
        with suppress(*UNREADABLE):
            self._before = read_metadata(self._old)
        self._revision = self._before.revision
        self._found_digest = self._copied_digest = 0  # The first sum includes the keys whose values are lost.
        self._doubts: list[tuple[Loss, bytes]] = []  # A matching digest removes these.
        self._has_unknown_digests = False
        self._is_contradictory = False  # whether the trees differ in a way that no gap explains

    def run(self) -> None:
        self._adopt_strays()
        unlisted = self._unlisted_changes()
        for escaped, position, meta in self._newest_versions():
            if later := [change for change in unlisted.pop(escaped, ()) if change.position > position]:
                self._rebuild(escaped, meta, later)
            else:
                self._copy(escaped, position, meta)
        for escaped, changes in unlisted.items():
            self._rebuild(escaped, TOMBSTONE_META, changes)
        self._leases.table.finish()
        self._report()
        before, digest = self._before, (self._copied_digest % DIGEST_MODULUS).to_bytes(DIGEST_BYTES, "big")
        floor = self._revision if before is EMPTY else before.floor
        write_metadata(self._new, StoreMetadata(self._revision, floor, before.changed_ms, before.sampled_ms, digest))

    def _report(self) -> None:
        before, losses = self._before, self._losses
        if before is EMPTY:
            losses.add(Loss.REVISION, "the store's revision is lost, so the backup may have an earlier revision")
        elif self._time_ms is not None and before.changed_ms > self._time_ms:
            losses.add(Loss.UNKNOWN, "the keys are newer than the log position, so any key may be wrong")
        elif self._found_digest % DIGEST_MODULUS == unpack(before.digest):
            return
        for kind, key in self._doubts:
            losses.add(kind, key)
        has_common_gaps = bool(self._key_gaps and self._change_gaps)
        if has_common_gaps:
            losses.add(Loss.UNNAMED, "keys may be missing whose names cannot be read")
        is_explained = before is EMPTY or has_common_gaps or self._has_unknown_digests
        if self._is_contradictory or not is_explained:
            losses.add(Loss.UNKNOWN, "the keys do not match the store's digest, so any key may be missing or outdated")

    def _content(self, tree: RecordTree, key: bytes, source: str = "") -> bytes | None:
        """Returns the content of a record of `tree`, or of a stray, or None if the record is missing or damaged."""
        with suppress(*UNREADABLE):
            if data := self._old.txn.get(key, b"", self._old.named[source or tree.name]):
                return tree.read(self._old, key, data)
        return None

    def _adopt_strays(self) -> None:
        """Completes the versions that have lost one record, and those that have lost both records to gaps."""
        txn, named = self._old
        end = _NO_END if self._before is EMPTY else pack_revision(self._before.revision + 1)
        strays = (key for key in txn.cursor(named[STRAYS]).iternext(values=False) if len(key) == REVISION_BYTES)
        listed = CHANGES.cursor(self._old).iternext(values=False) if self._key_gaps else ()
        for source, position in chain(((REVISIONS, one) for one in listed), ((STRAYS, one) for one in strays)):
            record = self._content(CHANGES, position, source)
            if position >= end or record is None or not _is_change(position, record):
                continue
            key = record_key(record)[1]
            tree_key = escape(key) + inverted(position)
            listed_meta = meta = self._content(VERSIONS, tree_key)
            may_exist = source == REVISIONS or self._change_gaps.overlap(position, position)
            if meta is None and may_exist and self._key_gaps.overlap(tree_key, tree_key):
                meta = self._content(VERSIONS, tree_key, STRAYS)
            is_needed = source == STRAYS or listed_meta is None
            if is_needed and meta is not None and matches_digest(position, key, meta, record):
                if listed_meta is None:
                    txn.put(tree_key, txn.get(tree_key, b"", named[STRAYS]), db=named[KEYS])
                if source == STRAYS:
                    txn.put(position, txn.get(position, b"", named[STRAYS]), db=named[REVISIONS])

    def _unlisted_changes(self) -> dict[bytes, list[_Change]]:
        """Returns the changes that `keys` lacks, by escaped key. Also finds the gaps that unreadable records leave."""
        unlisted: defaultdict[bytes, list[_Change]] = defaultdict(list)
        lost_changes, lost_versions = list[bytes](), list[bytes]()
        for position, record in readable(self._old, CHANGES, lost_changes.append):
            if not _is_change(position, record):
                self._is_contradictory = True
                continue
            flags, key = record_key(record)
            if self._content(VERSIONS, escape(key) + inverted(position)) is None:
                unlisted[escape(key)].append(
                    _Change(position, bool(flags & TOMBSTONE), type(record) is not PlainRecord)
                )
        for _ in readable(self._old, VERSIONS, lost_versions.append):
            pass
        self._key_gaps = _Gaps([*self._known_gaps[KEYS], *(Gap(key, key + b"\0") for key in lost_versions)])
        self._change_gaps = _Gaps([*self._known_gaps[REVISIONS], *(Gap(key, key + b"\0") for key in lost_changes)])
        return unlisted

    def _newest_versions(self) -> Iterator[tuple[bytes, bytes, bytes]]:
        """Yields the escaped key, the position and the metadata of each key's newest readable record in `keys`."""
        previous = b""
        for tree_key, meta in readable(self._old, VERSIONS, _ignore):
            escaped = tree_key[:-REVISION_BYTES]
            if not _is_version(tree_key, meta):
                self._is_contradictory = True
            elif escaped != previous:
                previous = escaped
                yield escaped, inverted(tree_key[-REVISION_BYTES:]), meta

    def _copy(self, escaped: bytes, position: bytes, meta: bytes) -> None:
        key, record = unescape(escaped), self._content(CHANGES, position)
        self._found_digest += unpack(META.unpack_from(meta)[3])
        if record is None or not matches_digest(position, key, meta, record):
            is_plain = type(meta) is PlainRecord  # Without a checksum, even the name may be wrong.
            self._is_contradictory |= not self._change_gaps.overlap(position, position)
            if is_plain or not meta[0] & TOMBSTONE:
                self._losses.add(Loss.KEY, key)
                self._revision = max(self._revision, 0 if is_plain else unpack_revision(position)[0])
                return
            record = pack_record(TOMBSTONE, key, b"")
        self._write(key, position, meta, record)

    def _rebuild(self, escaped: bytes, previous: bytes, changes: list[_Change]) -> None:
        """Copies a key from its newest change. `previous` is the metadata of the version before `changes`."""
        key, (position, is_tombstone, is_checked) = unescape(escaped), changes[-1]
        tree_key, (revision, sub) = escaped + inverted(position), unpack_revision(position)
        self._is_contradictory |= not self._key_gaps.overlap(tree_key, tree_key)
        record, lease = self._content(CHANGES, position), self._leases.lease_of(escaped)
        self._has_unknown_digests |= not is_tombstone
        if record is None or not is_checked:
            self._losses.add(Loss.KEY, key)
        elif is_tombstone:
            self._write(key, position, TOMBSTONE_META, record)
        else:
            _, created, version, _ = META.unpack_from(previous)
            for change in changes:  # The guess is wrong if a compaction or a gap has removed changes.
                created = created if version else unpack_revision(change.position)[0]
                version = 0 if change.is_tombstone else version + 1
            digest = version_digest(revision, created, version, key, record_value(record, key), sub, lease or 0)
            meta = pack_meta(created, version, digest, lease or 0)
            self._found_digest += unpack(digest)
            self._doubts.append((Loss.REBUILT, key))
            if lease is None and self._leases.may_be_lock(key):
                self._losses.add(Loss.KEY, key)
            elif self._write(key, position, meta, record) and lease is None:
                self._doubts.append((Loss.UNLEASED, key))

    def _write(self, key: bytes, position: bytes, meta: bytes, record: bytes) -> bool:
        """Copies a version, unless its lease is lost."""
        revision, tree_key = unpack_revision(position)[0], escape(key) + inverted(position)
        self._revision = max(self._revision, revision)
        if lease_of(meta) and not self._leases.attach(key, meta, revision):
            self._losses.add(Loss.KEY, key)
            return False
        if self._change_gaps.overlap(position + b"\0", _NO_END) and self._key_gaps.overlap(escape(key), tree_key):
            self._doubts.append((Loss.UNCERTAIN, key))
        if not meta[0] & TOMBSTONE or revision > self._before.floor:
            VERSIONS.put(self._new, tree_key, meta)
            CHANGES.put(self._new, position, record)
            self._copied_digest += unpack(META.unpack_from(meta)[3])
        return True
