"""Implements the built-in state machine, a key-value store with versioned keys, transactions, leases and locks.

`KvMachine` implements `StateMachine`. A write is encoded as a command, such as `Put`, and `KvSession` applies it once
it is committed. Reads such as `get` and `range_page` are plain functions of an open transaction. `oarlock.service`
checks permissions, proposes the commands and makes reads linearizable. A change adds a version instead of overwriting
the key, so watches and reads of past revisions use the same data. See safety rule 22 (store layout).

Invariants:
* A command that changes keys advances the revision by exactly one.
* `Compact` only advances the compaction revision. Each member deletes the old versions on its own schedule, in a sweep
  whose progress affects neither a command's result nor the state hash. See safety rule 24 (non-blocking apply).
* A released command never changes its encoding or its effect. A new operation needs a new command and a new cluster
  version. See safety rule 34 (mixed versions).
"""

from oarlock.kv.commands import Compact, Delete, Put, encode_compact, encode_delete, encode_put, result_number
from oarlock.kv.encoding import MAX_KEY_BYTES, MAX_VALUE_BYTES
from oarlock.kv.machine import KvMachine
from oarlock.kv.reads.query import (
    Compacted,
    FutureRevision,
    KeyValue,
    Page,
    RevisionUnavailable,
    check_revision,
    get,
    list_page,
    range_page,
)

__all__ = [
    "MAX_KEY_BYTES",
    "MAX_VALUE_BYTES",
    "Compact",
    "Compacted",
    "Delete",
    "FutureRevision",
    "KeyValue",
    "KvMachine",
    "Page",
    "Put",
    "RevisionUnavailable",
    "check_revision",
    "encode_compact",
    "encode_delete",
    "encode_put",
    "get",
    "list_page",
    "range_page",
    "result_number",
]
