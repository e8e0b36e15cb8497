"""Tracks which keys become uncertain when a salvage applies log entries to an incomplete store.

An entry has its original result as long as no entry has touched anything that is lost. After that, the revisions can
differ from those of the cluster, so every condition can have a different result.

Invariant: from that entry on, each key that a command may write is reported as uncertain, unless the command is *blind*
and has succeeded. A blind command has no condition and uses no lease, so its effect does not depend on the store.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from typing import NamedTuple, assert_never

import msgspec

from oarlock.kv import commands as kv
from oarlock.kv.encoding import REVISION_BYTES, TOMBSTONE, unescape
from oarlock.kv.key_ranges import ONE_KEY, end_of_prefix, escaped_bounds, upper_bound
from oarlock.kv.leases.leases import keys_of
from oarlock.kv.versions import VERSIONS
from oarlock.machine import Result, Status, Trees
from oarlock.machine.command import Command
from oarlock.machine.integrity.salvage import Loss, Losses

type _Range = tuple[bytes, bytes]
_OF_KEYS = (Loss.KEY, Loss.UNCERTAIN, Loss.UNLEASED, Loss.REBUILT)
_AFFECT_EVERY_COMMAND = (Loss.LEASE, Loss.RECORD, Loss.UNNAMED, Loss.UNKNOWN, Loss.REVISION, Loss.AUTHENTICATION)


class _Footprint(NamedTuple):
    """What one step of a command can depend on and change."""

    keys: _Range | None = None
    writes: bool = False
    is_blind: bool = False
    uses_any_key: bool = False  # A lease can have any key, and a lost tombstone has no name in the report.
    revoked_lease: int = 0


class _Write(NamedTuple):
    keys: list[bytes]
    is_blind: bool


def written_keys(trees: Trees, commands: Sequence[Command]) -> Iterator[bytes]:
    """Yields the keys that the commands of one entry may create, change or delete in this store."""
    return (key for write in _writes(trees, commands) for key in write.keys)


class ReplayDoubts:
    """Updates the report. Call `examine` before each entry is applied, and `settle` with the entry's results."""

    def __init__(self, losses: Losses) -> None:
        self._losses = losses
        self._doubtful = sorted(losses.names(*_OF_KEYS))
        self._is_incomplete = any(True for _ in losses)
        self._is_vague = bool(losses.count(*_AFFECT_EVERY_COMMAND))
        self._has_diverged = False
        self._pending: list[_Write] = []

    def examine(self, trees: Trees, commands: Sequence[Command]) -> None:
        if not self._has_diverged and self._is_incomplete and any(map(self._touches_loss, commands)):
            self._has_diverged = True
            self._losses.add(Loss.REVISION, "log entries used lost data, so later revisions and versions may differ")
        self._pending = _writes(trees, commands) if self._has_diverged else []

    def settle(self, commands: Sequence[Command], results: Sequence[Result], revisions: range) -> None:
        """`revisions` are those that the entry has created."""
        losses = self._losses
        for write, command, result in zip(self._pending, commands, results, strict=False):
            # A command may have been rejected for its token, or have been a retry, in the cluster but not here.
            is_unverified = losses.count(Loss.AUTHENTICATION) or (command.key and losses.count(Loss.IDEMPOTENCY))
            if (
                not write.is_blind
                or is_unverified
                or result.status not in (Status.OK, Status.CREATED, Status.NOT_FOUND)
            ):
                for key in write.keys:
                    losses.discard(key, *_OF_KEYS)
                    losses.add(Loss.UNCERTAIN, key)
            elif not command.key or result.revision in revisions:
                for key in write.keys:
                    losses.discard(key, *_OF_KEYS)

    def _touches_loss(self, command: Command) -> bool:
        if command.key and self._losses.count(Loss.IDEMPOTENCY):
            return True
        for footprint in _footprints_of(command):
            if self._is_vague or (footprint.uses_any_key and (self._doubtful or footprint.keys is not None)):
                return True
            if footprint.keys is not None:
                at = bisect_left(self._doubtful, footprint.keys[0])
                if at < len(self._doubtful) and _contains(footprint.keys, self._doubtful[at]):
                    return True
        return False


def _contains(keys: _Range, key: bytes) -> bool:
    return keys[0] <= key and ((end := upper_bound(*keys)) is None or key < end)


def _writes(trees: Trees, commands: Sequence[Command]) -> list[_Write]:
    writes: list[_Write] = []
    named: list[bytes] = []  # The entry may create these keys, so `trees` does not have them yet.
    for command in commands:
        keys, footprints = list[bytes](), list(_footprints_of(command))
        for footprint in footprints:
            if footprint.revoked_lease:
                keys += keys_of(trees, footprint.revoked_lease, 1 << 62)
            elif footprint.keys is not None and footprint.writes and footprint.keys[1] == ONE_KEY:
                keys.append(footprint.keys[0])
                named.append(footprint.keys[0])
            elif footprint.keys is not None and footprint.writes:
                keys += [*_existing(trees, footprint.keys), *(key for key in named if _contains(footprint.keys, key))]
        writes.append(_Write(keys, all(footprint.is_blind for footprint in footprints)))
    return writes


def _existing(trees: Trees, keys: _Range) -> Iterator[bytes]:
    (start, end), previous = escaped_bounds(*keys), b""
    for tree_key, meta in VERSIONS.scan(trees, start):
        if end is not None and tree_key >= end:
            return
        if (escaped := tree_key[:-REVISION_BYTES]) != previous and not meta[0] & TOMBSTONE:
            yield unescape(escaped)
        previous = escaped


def _footprints_of(command: Command) -> Iterator[_Footprint]:
    return iter(()) if command.of_access else _decoded_footprints(command.payload)


def _decoded_footprints(payload: bytes) -> Iterator[_Footprint]:
    try:
        yield from _footprints(kv.decode_operation(payload))
    except msgspec.DecodeError, RecursionError:  # The command is invalid, and changes nothing.
        return


def _queue(name: bytes) -> _Range:
    return name + b"/", end_of_prefix(name + b"/")


def _footprints(step: kv.Operation | kv.RangeStep | kv.PutKey | kv.DeleteKeys | kv.SeeKey) -> Iterator[_Footprint]:
    match step:
        case kv.Put():
            yield _Footprint((step.key, ONE_KEY), True, step.if_match is None and not step.if_none_match)
        case kv.Delete():
            yield _Footprint((step.key, ONE_KEY), True, step.if_match is None)
        case kv.PutKey() | kv.RangePut():
            keeps = isinstance(step, kv.RangePut) and (step.keep_value or step.keep_lease)
            yield _Footprint((step.key, ONE_KEY), True, not step.lease and not keeps)
            if step.lease:
                yield _Footprint(uses_any_key=True)
        case kv.DeleteKeys() | kv.DeleteRange():
            yield _Footprint((step.key, step.end), True, True)
        case kv.Txn() | kv.RangeTxn():
            yield from (_Footprint((compare.key, compare.end)) for compare in step.compares)
            if step.otherwise:  # Without a comparison, this branch is never taken.
                yield _Footprint()
            for inner in (*step.then, *step.otherwise):
                yield from _footprints(inner)
        case kv.RevokeLease():
            yield _Footprint(uses_any_key=True, revoked_lease=step.lease)
        case kv.Enter():
            yield _Footprint((kv.queue_key(step.name, step.lease), ONE_KEY), True)
            yield _Footprint(_queue(step.name))
            yield _Footprint(uses_any_key=True)
        case kv.Hold() | kv.Leave():
            yield _Footprint(_queue(step.name), True)
            yield _Footprint(uses_any_key=True)
        case kv.Fenced():
            yield _Footprint(_queue(step.name))
            yield from _decoded_footprints(step.payload)
        case kv.WriteBatch():
            for write in step.writes:
                if isinstance(write, bytes):
                    yield from _decoded_footprints(write)
        case kv.Increment():
            yield _Footprint((step.key, ONE_KEY), True)
            if step.ttl_ms:
                yield _Footprint(uses_any_key=True)
        case kv.Revert():
            yield from (_Footprint((change.key, ONE_KEY), True, uses_any_key=True) for change in step.changes)
        case kv.Readable():
            yield _Footprint()
        case kv.SeeKey() | kv.Compact() | kv.GrantLease() | kv.CheckpointLeases() | kv.StoreDeadlines() | kv.Begin():
            pass
        case _:
            assert_never(step)
