"""Converts an etcd snapshot into an ordinary backup of the key-value store, which is then restored like any other.

Invariants:
* Every version of a key keeps its revision, its position within that revision, and its metadata. The conversion itself
  does not make the store's revision jump forward. Only the subsequent restore can do that (safety rule 35, revision
  jump).
* If the importer detects that the snapshot lacks some changes of a revision, no watch can start at that revision.
* The same snapshot always results in the same bytes. This matters because a member recognizes a repeated restore by the
  backup's digest.
* The backup is written in transactions of limited size, so memory use does not grow with the number of keys.
"""

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES
from oarlock.etcd_snapshot import layout
from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.decoding import Change, decode_change, decode_lease, decode_revision, quoted
from oarlock.etcd_snapshot.errors import BeyondLimits, DamagedSnapshot, UnusableSnapshot
from oarlock.etcd_snapshot.imported_store import ImportedStore
from oarlock.etcd_snapshot.users import Accounts, read_accounts
from oarlock.kv.encoding import MAX_KEY_BYTES
from oarlock.kv.leases.leases import MAX_LEASES, MAX_TTL_KEYS

MAX_LISTED: Final = 100
MIN_TTL_SECONDS: Final = 2
MAX_TTL_SECONDS: Final = 9_000_000_000
_VERSIONS_THAT_DISCARD_DELETIONS: Final = ("3.4.", "3.5.")  # A snapshot does not record the patch release.

type Progress = Callable[[int, int], None]
"""A callback that receives the progress of one step: the amount of work done so far, and the total amount."""


class ImportSummary(NamedTuple):
    """Facts about an imported etcd snapshot, such as its size and etcd's version.

    These facts are not stored in the backup that the import creates.
    """

    size_bytes: int
    sha256: str
    etcd_version: str  # This is empty if the file does not record a version.
    compact_revision: int
    versions: int
    leases: int
    orphaned_keys: int  # These keys named a lease that the snapshot lacks, and were imported without a lease.
    max_revision_puts: int = 0  # the most puts in one revision
    max_revision_bytes: int = 0  # the largest total size of the keys and values that one revision has put


class _LargestRevision:
    """Measures the requests that etcd's clients have sent. Deletions do not count, because a range can have many."""

    def __init__(self) -> None:
        self.puts = self.size_bytes = 0
        self._revision = self._puts = self._bytes = 0

    def add(self, change: Change) -> None:
        if change.revision != self._revision:
            self._revision, self._puts, self._bytes = change.revision, 0, 0
        if not change.deleted:
            self._puts += 1
            self._bytes += len(change.key) + len(change.value)
            self.puts, self.size_bytes = max(self.puts, self._puts), max(self.size_bytes, self._bytes)


class _Violations:
    """Collects the records that exceed a limit."""

    def __init__(self) -> None:
        self.listed: list[str] = []
        self.count = 0

    def add(self, description: str) -> None:
        self.count += 1
        if len(self.listed) < MAX_LISTED:
            self.listed.append(description)


def import_snapshot(
    reader: SnapshotReader,
    target: Path,
    prefix: bytes,
    begin_step: Callable[[str], Progress],
    *,
    with_users: bool = False,
) -> ImportSummary:
    """Writes a backup to the new file `target`, without syncing it. Only keys that start with `prefix` are included.

    `begin_step` is called with a description of each step. Raises UnusableSnapshot, StateOutOfSpace or OSError. After
    any of these errors, the caller must delete `target`.
    """
    sha256 = verify_snapshot(reader, begin_step)
    accounts = read_accounts(reader) if with_users else Accounts()
    version = (reader.get(layout.CLUSTER_BUCKET, layout.CLUSTER_VERSION) or b"")[:32].decode("ascii", "replace")
    floor, violations = stored_compact_revision(reader), _Violations()
    if version.startswith(_VERSIONS_THAT_DISCARD_DELETIONS) and _lacks_changes(reader, floor):
        floor += 1
    leases, ttl_keys = _read_leases(reader, violations)
    revision, versions = max(1, floor), 0
    largest = _LargestRevision()
    with ImportedStore(target) as store:
        for change in read_changes(reader, begin_step("converting the snapshot")):
            revision = max(revision, change.revision)
            is_wanted = change.key and change.key.startswith(prefix)
            if is_wanted and _check_limits(change, floor, violations) and not violations.count:
                store.add(change)
                versions += 1
                largest.add(change)
        if violations.count:
            raise BeyondLimits(violations.listed, violations.count)
        orphaned = store.finish(
            leases,
            ttl_keys,
            revision=revision,
            floor=floor,
            permissions=_has_permissions(reader),
            accounts=accounts,
            on_progress=begin_step("indexing the keys"),
        )
    return ImportSummary(
        reader.size, sha256, version, floor, versions, len(leases), orphaned, largest.puts, largest.size_bytes
    )


def verify_snapshot(reader: SnapshotReader, begin_step: Callable[[str], Progress]) -> str:
    """Returns the SHA-256 of the file. Raises UnusableSnapshot unless the file is an intact snapshot of etcd."""
    sha256 = reader.verify_checksum(begin_step("verifying the snapshot's checksum"))
    if not (reader.has_bucket(layout.KEY_BUCKET) and reader.has_bucket(layout.META_BUCKET)):
        raise UnusableSnapshot("the file is a bbolt database, but not etcd's; create one with `etcdctl snapshot save`")
    return sha256


def stored_compact_revision(reader: SnapshotReader) -> int:
    """Returns the revision of the last compaction, even if etcd had not finished that compaction."""
    stored = (reader.get(layout.META_BUCKET, key) for key in (layout.SCHEDULED_COMPACTION, layout.FINISHED_COMPACTION))
    return max((decode_revision(value)[0] for value in stored if value is not None), default=0)


def _lacks_changes(reader: SnapshotReader, floor: int) -> bool:
    """Returns True if the snapshot lacks some of the changes that were made at the compaction revision.

    When older releases of etcd compact, they discard the delete events of the compaction revision itself. They still
    let a watch start at that revision. The changes within a revision are numbered consecutively, so this function looks
    for a gap in the numbers. A discarded deletion cannot be detected if it came after the last put of its transaction,
    because it then leaves no gap.
    """
    if floor <= 1:  # Revision 1 is the empty store.
        return False
    count = 0
    for revision_key in reader.keys(layout.KEY_BUCKET):
        revision, sub = decode_revision(revision_key[: layout.REVISION_KEY.size])
        if revision > floor:
            break
        if revision == floor:
            if sub != count:
                return True
            count += 1
    return not count


def _has_permissions(reader: SnapshotReader) -> bool:
    in_etcd = reader.get(layout.AUTH_BUCKET, layout.AUTH_ENABLED) == b"\1"
    return in_etcd or reader.get(layout.OARLOCK_BUCKET, layout.PERMISSIONS) == layout.PERMISSIONS_ON


def _read_leases(reader: SnapshotReader, violations: _Violations) -> tuple[dict[int, int], set[int]]:
    """Returns the TTL of each lease in milliseconds, and the leases that Oarlock has exported as those of TTL keys.

    As in etcd, a TTL that is too short is set to the minimum.
    """
    leases, ttl_keys, count = {}, set[int](), 0
    for lease_key, record in reader.items(layout.LEASE_BUCKET):
        lease, ttl_seconds = decode_lease(lease_key, record)
        if record.endswith(layout.TTL_KEY_MARK) and len(ttl_keys) < MAX_TTL_KEYS:
            ttl_keys.add(lease)
        else:
            count += 1
        if ttl_seconds > MAX_TTL_SECONDS:
            violations.add(f"the lease {lease:x} has a TTL of {ttl_seconds} s, but the limit is {MAX_TTL_SECONDS} s")
        elif count <= MAX_LEASES:
            leases[lease] = max(ttl_seconds, MIN_TTL_SECONDS) * 1000
    if count > MAX_LEASES:
        violations.add(f"there are {count} leases, but the limit is {MAX_LEASES}")
    return leases, ttl_keys


def read_changes(reader: SnapshotReader, on_progress: Progress) -> Iterator[Change]:
    """Yields all changes in revision order.

    Progress is measured against the size of the file, so it stays below 100% if the file has unused space.
    """
    previous, done = (-1, 0), 0
    for revision_key, record in reader.items(layout.KEY_BUCKET):
        change = decode_change(revision_key, record)
        if (change.revision, change.sub) == previous:
            raise DamagedSnapshot(f"a change of revision {change.revision} is both a put and a deletion")
        previous = change.revision, change.sub
        done += layout.LEAF_ELEMENT.size + len(revision_key) + len(record)
        on_progress(done, reader.size)
        yield change


def _check_limits(change: Change, floor: int, violations: _Violations) -> bool:
    """Returns True if the change is within the store's limits. Otherwise, records a violation.

    There is one exception. If an oversized key was deleted at or before the compaction revision, the function returns
    False for the deletion, but records no violation. To get rid of an oversized key, users delete it in etcd and then
    compact. However, if the deletion happened exactly at the compaction revision, etcd keeps a record of it, and that
    record contains the key. If that record counted as a violation, the import would still fail.
    """
    if len(change.key) > MAX_KEY_BYTES:
        if change.deleted and change.revision <= floor:
            return False
        excess = f"has {len(change.key)} bytes, but the limit is {MAX_KEY_BYTES}"
    elif len(change.value) > CEILING_REQUEST_BYTES:
        excess = f"has a value of {len(change.value)} bytes, but the limit is {CEILING_REQUEST_BYTES}"
    else:
        return True
    violations.add(f"the key {quoted(change.key)} at revision {change.revision} {excess}")
    return False
