"""Implements the built-in state machine, a key-value store with versioned keys."""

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
