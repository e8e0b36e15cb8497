"""Decodes the committed log of a cluster into the JSON form of etcd's `model.EtcdRequest`.

The validation replays these requests in etcd's own model. The expected events and the expected states at past revisions
therefore depend only on the order of the log, and not on Oarlock's store.
"""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from oarlock.kv import commands
from oarlock.machine import decode_batch
from oarlock.raft.types import Entry, EntryKind
from oarlock.storage.log_dump import scan

type Json = dict[str, Any]

_EXPECTED = {commands.Target.VERSION: "ExpectedVersion", commands.Target.MOD_REVISION: "ExpectedRevision"}


class CommittedLog:
    """Merges the members' logs, because a member deletes its earlier entries when it installs a snapshot."""

    def __init__(self) -> None:
        self._entries: dict[int, Entry] = {}

    def collect(self, directory: Path, commit_index: int = 0) -> None:
        """Adds the entries of a `wal` directory up to `commit_index`, or up to the stored commit index if higher."""
        for entry in _committed_entries(directory, commit_index):
            assert self._entries.setdefault(entry.index, entry) == entry, f"the members' logs differ at {entry}"

    def requests(self) -> list[Json]:
        entries = [entry for _, entry in sorted(self._entries.items())]
        assert entries[-1].index == len(entries), "some entries were in no member's log"
        batches = (decode_batch(entry.data) for entry in entries if entry.kind == EntryKind.COMMANDS)
        operations = (commands.decode_operation(command.payload) for batch in batches for command in batch.commands)
        return [request for request in map(_request, operations) if request is not None]


def _committed_entries(directory: Path, commit_index: int) -> Iterator[Entry]:
    pending: list[Entry] = []
    for _, _, frame in scan(directory):
        if frame.marker is not None:
            pending = []
        if frame.entries:
            pending = [*(entry for entry in pending if entry.index < frame.entries[0].index), *frame.entries]
        yield from (entry for entry in pending if entry.index <= frame.hard_state.commit)
        pending = [entry for entry in pending if entry.index > frame.hard_state.commit]
    yield from (entry for entry in pending if entry.index <= commit_index)


def _request(operation: commands.Operation) -> Json | None:
    match operation:
        case commands.Begin() | commands.CheckpointLeases():
            return None
        case commands.Compact(revision):
            return {"Type": "compact", "Compact": {"Revision": revision}}
        case commands.GrantLease(lease):
            return {"Type": "leaseGrant", "LeaseGrant": {"LeaseID": lease}}
        case commands.RevokeLease(lease):
            return {"Type": "leaseRevoke", "LeaseRevoke": {"LeaseID": lease}}
        case commands.Put(key, value, None, False):
            return _request(commands.RangeTxn(then=(commands.RangePut(key, value),)))
        case commands.Delete(key, None):
            return _request(commands.RangeTxn(then=(commands.DeleteRange(key),)))
        case commands.RangeTxn(compares, then, otherwise):
            txn = {
                "Conditions": [_condition(compare) for compare in compares],
                "OperationsOnSuccess": [_step(step) for step in then],
                "OperationsOnFailure": [_step(step) for step in otherwise],
            }
            return {"Type": "txn", "Txn": txn}
    raise AssertionError(f"etcd's model has no request for {operation}")


def _condition(compare: commands.RangeCompare) -> Json:
    assert (compare.operator, compare.end) == (commands.Operator.EQ, commands.ONE_KEY), compare
    return {"Key": compare.key.decode(), _EXPECTED[commands.Target(compare.target)]: compare.operand}


def _step(step: commands.RangeStep) -> Json:
    match step:
        case commands.RangePut(key, value, lease, False, False):
            put = {"Key": key.decode(), "Value": {"Value": value.decode()}, "LeaseID": lease}
            return {"Type": "put-operation", "Put": put}
        case commands.DeleteRange(key, commands.ONE_KEY):
            return {"Type": "delete-operation", "Delete": {"Key": key.decode()}}
    raise AssertionError(f"etcd's model has no operation for {step}")
