"""Converts a backup into the initial state of a new cluster (safety rule 35, revision jump).

Invariants:
* The file is the caller's private copy, and no member uses it until the restore has finished. A crash therefore leaves
  nothing to repair.
* The entire file is read and verified before the first change.
* The restored content is compared with the backup's content. It is read again for that, unless a checksum shows that it
  still consists of the verified bytes.
* The lost cluster may have issued revisions, ETags, fencing tokens and command numbers after the backup was taken. The
  new cluster never reuses any of them. The caller may set `keep_revision` only if the old cluster issued no such
  numbers after the backup.

Details of safety rule 35 (revision jump):

* Idempotency records are kept, or a retry would be applied twice. They are dropped if the last write is over five
  minutes old, because they have expired, or if only a prefix is restored, because their writes may be missing.
* Authentication stays enabled. The backup's tokens become invalid, unless the user keeps them.
* A snapshot of etcd is converted into a backup, so this rule applies to it too.
* The store is compacted at the new revision.
* Only `--keep-revision` skips the jump, and only `--bump-revision` replaces the scale (`cluster/revision_jump.py`).
"""

from pathlib import Path
from typing import NamedTuple

import google_crc32c

from oarlock.cluster.revision_jump import DEFAULT_JUMP, EXTRACTED_NEEDS_JUMP, MAX_REVISION, RevisionJump, first_revision
from oarlock.machine.applied_metadata import StatePosition, read_position, write_configuration, write_position
from oarlock.machine.apply import OwnTrees
from oarlock.machine.auth.tokens import AuthSession, delete_tokens, read_auth_state
from oarlock.machine.environment import Environment, StateContent
from oarlock.machine.errors import CannotRestore
from oarlock.machine.file.meta_page import first_data_offset
from oarlock.machine.file.read_ahead import bounded_read_ahead
from oarlock.machine.idempotency import LIFETIME_MS, delete_records
from oarlock.machine.integrity.verify import inspect
from oarlock.machine.interface import StateMachine, Trees
from oarlock.machine.tree_check import check_trees
from oarlock.machine.tree_handles import with_own_trees
from oarlock.raft.types import Configuration, PlacedConfiguration

_CHECKSUM_STEP_BYTES = 256 << 10


class RestoredState(NamedTuple):
    """The result of a restore.

    `content` is the log position and configuration of the restored state. `content_hash` is the hash of the restored
    keys and values. It equals the hash of the backup's keys and values under the restored prefix.
    """

    content: StateContent
    revision: int
    keys: int
    content_hash: str
    access_at: int  # the log index at which authentication was last enabled or disabled, for the member to record


def restore(
    path: Path,
    machine: StateMachine,
    configuration: Configuration,
    *,
    wall_seconds: float,
    keep_tokens: bool = False,
    prefix: bytes = b"",
    keep_revision: bool = False,
    jump: RevisionJump = DEFAULT_JUMP,
    after_term: int = 0,
    authentication: bool | None = None,
) -> RestoredState:
    """Converts the closed file at `path`, in place, into the initial state of a new cluster with `configuration`.

    The file is not synced. `wall_seconds` is the current Unix time. With a `prefix`, only the keys that start with it
    are restored. If authentication was enabled, it stays enabled, but all tokens are revoked unless `keep_tokens` is
    set. Normally the revision jumps ahead, as `jump` specifies. With `keep_revision`, the revision stays the
    same, and the history stays readable. The new term exceeds both the term of the state and `after_term`.

    If the backup has authentication disabled, `authentication=True` enables it, and False records the opt-out.

    Idempotency records are normally kept, because the restored state includes the writes that they record. Without the
    records, a retry would apply a write twice. The records are dropped in two cases:
    * The restore is limited to a key prefix, so the restored data may lack some of the recorded writes.
    * The backup's last write is older than a record's lifetime. If such old records were kept, a new request that
      reuses an idempotency key would be mistaken for a retry.

    Raises WrongState, CannotApply or CannotRestore before anything is changed. Can also raise StateOutOfSpace or
    OSError.
    """
    data_pages = range(first_data_offset(path), path.stat().st_size)
    checksum = None if prefix else _checksum(path, data_pages)
    before = inspect(path, machine, prefix)
    if prefix and not before.content.keys:
        raise CannotRestore(f"no key in the backup begins with {prefix.decode(errors='backslashreplace')!r}")
    if before.archived_revision is not None:
        if keep_revision:
            raise CannotRestore(EXTRACTED_NEEDS_JUMP)
        jump = jump._replace(minimum=max(jump.minimum, before.archived_revision))

    def later(number: int) -> int:
        jumped = first_revision(number, jump, written_seconds=before.written_ms / 1000, now_seconds=wall_seconds)
        first = number if keep_revision else jumped
        if first > MAX_REVISION:
            reason = "check this host's clock, and choose a smaller revision bump or minimum revision"
            raise CannotRestore(f"the new cluster would start at revision {first}, which is too large; {reason}")
        return first

    later(before.head.revision)
    is_old = 0 < before.written_ms < wall_seconds * 1000 - LIFETIME_MS
    environment = Environment.open(path, machine, read_ahead=True)
    try:
        with bounded_read_ahead(path), environment.write_offline() as (own, trees):
            roots = _content_roots(trees, machine)
            position, placed = _reset_metadata(
                own, trees, configuration, after_term, keep_tokens=keep_tokens, keep_records=not prefix and not is_old
            )
            auth = AuthSession(trees.txn, own.state, read_auth_state(trees.txn, own.state))
            if authentication is not None and not auth.state.on:
                auth.switch(position.index, on=authentication, records_opt_out=True)
            machine.prepare_restore(trees, later, prefix)
        with bounded_read_ahead(path), environment.reader() as trees:
            revision, content = machine.head(trees).revision, before.content
            if not prefix and _content_roots(trees, machine) == roots and _checksum(path, data_pages) == checksum:
                check_trees(trees, (check for check in machine.tree_checks if check.is_metadata))
            else:
                content = machine.verify_content(trees, b"")
        if content != before.content:
            raise AssertionError(f"the restore changed the content from {before.content} to {content}")
        if prefix:  # Without a compact copy, the deleted keys would still take space here and on every member.
            smaller = path.with_name(path.name + ".smaller")
            smaller.unlink(missing_ok=True)
            environment.copy_to(smaller)
            smaller.replace(path)
    finally:
        environment.close()
        path.with_name(path.name + "-lock").unlink(missing_ok=True)
    return RestoredState(
        StateContent(position.applied, placed, position.cluster_version), revision, *content, auth.state.switched_at
    )


def _checksum(path: Path, offsets: range) -> int:
    """Returns the CRC32C of a part of a file.

    LMDB writes each change to a free page. A backup has none, so a restore only appends pages and rewrites a meta page.
    """
    checksum = 0
    with path.open("rb") as file:
        file.seek(offsets.start)
        for offset in offsets[::_CHECKSUM_STEP_BYTES]:
            checksum = google_crc32c.extend(checksum, file.read(min(_CHECKSUM_STEP_BYTES, offsets.stop - offset)))
    return checksum


def _content_roots(trees: Trees, machine: StateMachine) -> tuple[list[bytes], list[int]]:
    """Returns LMDB's record and the stored sum of each tree that is not metadata.

    The record names the tree's root page, which moves with any change to the tree.
    """
    names = set(machine.trees) - {check.records.name for check in machine.tree_checks if check.is_metadata}
    main_tree = dict(trees.txn.cursor())
    roots = [main_tree[name.encode() + b"\0"] for name in sorted(names)]
    return roots, [check.stored_sum(trees) for check in machine.tree_checks if not check.is_metadata]


def _reset_metadata(
    own: OwnTrees, trees: Trees, configuration: Configuration, after_term: int, *, keep_tokens: bool, keep_records: bool
) -> tuple[StatePosition, PlacedConfiguration]:
    txn = trees.txn
    before = read_position(txn, own.state)
    index, term = before.index + 1, max(before.term, after_term) + 1
    records = (before.records, before.records_digest)
    if not keep_records:
        records = StatePosition().records, StatePosition().records_digest
        delete_records(with_own_trees(trees))
    if not keep_tokens:
        delete_tokens(txn, own.state)
    position = StatePosition(index, term, before.time_ms, before.cluster_version, *records)
    placed = PlacedConfiguration(index, term, configuration)
    write_position(txn, own.state, position)
    write_configuration(txn, own.state, placed)
    return position, placed
