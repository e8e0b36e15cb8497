"""Decodes the key-value store's commands, and passes each command to its handler.

A command returns INVALID until its cluster version is active. An older member that cannot decode the command returns
the same result, so the members' states stay identical (safety rule 34, mixed versions).
"""

from collections.abc import Callable
from typing import Any, Final

import msgspec

from oarlock.cluster.request_limits import CEILING_REQUEST_BYTES
from oarlock.cluster.versions import (
    CHANGE_RECORDS_SINCE,
    INCREMENT_SINCE,
    KEYS_SINCE,
    LARGE_REQUESTS_SINCE,
    OLD_SAMPLES_SINCE,
    PAGED_RECORDS_SINCE,
    RANGES_SINCE,
    REVERT_SINCE,
    TRANSACTIONS_SINCE,
    TTL_KEYS_SINCE,
    WRITE_BATCHES_SINCE,
)
from oarlock.kv import commands
from oarlock.kv.apply import increments, keys, leases, txn
from oarlock.kv.apply.store import Work, WritableStore
from oarlock.kv.batch_results import pack_results
from oarlock.kv.commands import UNTIL_WRITE_BATCHES, Operation, decode_operation
from oarlock.machine import ApplyContext, Result, SessionWithoutVersions, Status


class KvSession(WritableStore, SessionWithoutVersions):
    """Implements `machine.interface.Session`."""

    __slots__ = ()

    def apply(self, payload: bytes, context: ApplyContext) -> Result | Work:
        try:
            operation = decode_operation(payload)
        except msgspec.DecodeError, RecursionError:
            return self.result(Status.INVALID)
        first_version, handler = COMMANDS[type(operation)]
        if context.cluster_version < first_version:
            return self.result(Status.INVALID)
        if payload[0] == UNTIL_WRITE_BATCHES and context.cluster_version >= WRITE_BATCHES_SINCE:
            return self.result(Status.CONFLICT)
        self.has_checksums = context.cluster_version >= PAGED_RECORDS_SINCE
        self.change_record = context.change_record if context.cluster_version >= CHANGE_RECORDS_SINCE else b""
        self.keeps_old_samples = context.cluster_version >= OLD_SAMPLES_SINCE
        if context.cluster_version >= LARGE_REQUESTS_SINCE:
            self.max_value_bytes = CEILING_REQUEST_BYTES
        return handler(self, operation, context)

    def is_release(self, payload: bytes) -> bool:
        try:
            operation = decode_operation(payload)
            while isinstance(operation, commands.Fenced):
                operation = decode_operation(operation.payload)
        except msgspec.DecodeError, RecursionError:
            return False
        return isinstance(operation, (commands.RevokeLease, commands.Leave))


def _apply_fenced(session: KvSession, fenced: commands.Fenced, context: ApplyContext) -> Result | Work:
    holder = session.leases.holder(fenced.name)
    if holder is None or holder.token != fenced.token:
        return session.result(Status.STALE_FENCE)
    return session.apply(fenced.payload, context)


def _apply_batch(session: KvSession, batch: commands.WriteBatch, context: ApplyContext) -> Work:
    revision, changes = session.revision, session.changes
    results: list[Result] = []
    for write in batch.writes:
        if isinstance(write, commands.RejectedWrite):
            results.append(session.result(Status.REJECTED, write.code.encode()))
            continue
        outcome = session.apply(write, context)
        results.append(outcome if isinstance(outcome, Result) else (yield from outcome))
        yield
    session.changes = max(session.changes, changes + len(results))  # Checkpoints must not count this as one put.
    return session.result(Status.OK, pack_results(revision, results))


type Handler = Callable[[KvSession, Any, ApplyContext], Result | Work]

COMMANDS: Final[dict[type[Operation], tuple[int, Handler]]] = {
    commands.Put: (KEYS_SINCE, keys.apply_put),
    commands.Delete: (KEYS_SINCE, keys.apply_delete),
    commands.Compact: (KEYS_SINCE, keys.apply_compact),
    commands.Txn: (TRANSACTIONS_SINCE, txn.apply_txn),
    commands.GrantLease: (TRANSACTIONS_SINCE, leases.apply_grant),
    commands.RevokeLease: (TRANSACTIONS_SINCE, leases.apply_revoke),
    commands.CheckpointLeases: (TRANSACTIONS_SINCE, leases.apply_checkpoint),
    commands.Enter: (TRANSACTIONS_SINCE, leases.apply_enter),
    commands.Hold: (TRANSACTIONS_SINCE, leases.apply_hold),
    commands.Leave: (TRANSACTIONS_SINCE, leases.apply_leave),
    commands.Fenced: (TRANSACTIONS_SINCE, _apply_fenced),
    commands.RangeTxn: (RANGES_SINCE, txn.apply_range_txn),
    commands.Begin: (RANGES_SINCE, keys.apply_begin),
    commands.Revert: (REVERT_SINCE, keys.apply_revert),
    commands.StoreDeadlines: (TTL_KEYS_SINCE, leases.apply_store_deadlines),
    commands.Increment: (INCREMENT_SINCE, increments.apply_increment),
    commands.WriteBatch: (WRITE_BATCHES_SINCE, _apply_batch),
}
"""The first cluster version and the handler of each command."""
