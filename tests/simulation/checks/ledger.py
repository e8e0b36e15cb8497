"""Replays the committed log on the reference model in tests/support/models/kv_model.py.

The ledger depends only on the log. It supplies the expected values for the clients' responses and the members' states.
"""

from dataclasses import dataclass, field, replace

import msgspec
from tests.support.models.kv_model import Model

from oarlock.kv import KeyValue
from oarlock.kv.commands import decode_operation
from oarlock.machine.command import Command, Status, decode_batch
from oarlock.raft.types import Entry, EntryKind


@dataclass(frozen=True)
class Occurrence:
    """The expected result of one occurrence of a command in the log."""

    index: int
    status: int
    revision: int
    body: bytes
    at_ms: float = 0.0  # when its leader appended it, as `World.fastest_clock_ms` counts
    newly_applied: bool = True  # False if the check of the idempotency key determined the result


@dataclass
class Ledger:
    lifetime_ms: int  # the lifetime of an idempotency record
    index: int = 0
    time_ms: int = 0  # cluster time
    model: Model = field(default_factory=lambda: Model(cluster_version=0))
    acknowledged: int = 0  # the highest index of a command whose result a client has
    history: dict[bytes, list[tuple[int, KeyValue | None]]] = field(default_factory=dict)
    changes: dict[int, list[tuple[bytes, KeyValue | None]]] = field(default_factory=dict)  # by revision
    occurrences: dict[bytes, list[Occurrence]] = field(default_factory=dict)  # by the operation's own mark
    # idempotency key -> (expiry time, fingerprint, first occurrence)
    keyed: dict[str, tuple[int, bytes, Occurrence]] = field(default_factory=dict)

    def apply(self, entry: Entry, at_ms: float = 0.0) -> None:
        assert entry.index == self.index + 1
        self.index, self.time_ms = entry.index, entry.time_ms
        if entry.kind == EntryKind.VERSION:
            self.model.cluster_version = msgspec.msgpack.decode(entry.data)
        elif entry.kind == EntryKind.COMMANDS:
            batch = decode_batch(entry.data)
            for command in batch.commands:
                occurrence = self._command(command, entry.term, batch.wall_ms, at_ms)
                if mark := command.key.encode() or command.fingerprint:
                    self.occurrences.setdefault(mark, []).append(occurrence)

    def at(self, key: bytes, revision: int) -> KeyValue | None:
        """Returns the key as of `revision`, or None if it did not exist."""
        found = None
        for changed, item in self.history.get(key, ()):
            if changed > revision:
                break
            found = item
        return found

    def listed(self, prefix: bytes, revision: int) -> list[tuple[bytes, KeyValue]]:
        """Returns all keys with the prefix as of `revision`."""
        then = ((key, self.at(key, revision)) for key in sorted(self.history) if key.startswith(prefix))
        return [(key, item) for key, item in then if item is not None]

    def _command(self, command: Command, term: int, wall_ms: int, at_ms: float) -> Occurrence:
        if command.key:
            until_ms, fingerprint, first = self.keyed.get(command.key, (0, b"", None))
            if first is not None and self.time_ms < until_ms:
                if fingerprint != command.fingerprint:
                    return Occurrence(self.index, Status.KEY_REUSED, 0, b"", at_ms, newly_applied=False)
                return replace(first, index=self.index, at_ms=at_ms, newly_applied=False)
            age_ms = wall_ms - _created_ms(command.key, wall_ms)
            if age_ms > self.lifetime_ms:
                return Occurrence(
                    self.index, Status.KEY_EXPIRED, 0, age_ms.to_bytes(8, "big"), at_ms, newly_applied=False
                )
        occurrence = Occurrence(self.index, *self._operation(command.payload, term), at_ms)
        if command.key:
            self.keyed[command.key] = (self.time_ms + self.lifetime_ms, command.fingerprint, occurrence)
        return occurrence

    def _operation(self, payload: bytes, term: int) -> tuple[int, int, bytes]:
        result = self.model.apply(decode_operation(payload), term)
        for key, item in self.model.changes:
            self.history.setdefault(key, []).append((self.revision, item))
        if self.model.changes:
            self.changes[self.revision] = list(self.model.changes)
        return result

    @property
    def revision(self) -> int:
        return self.model.revision

    @property
    def floor(self) -> int:
        """The compaction revision."""
        return self.model.floor

    @property
    def store(self) -> dict[bytes, KeyValue]:
        return self.model.now


def _created_ms(key: str, now_ms: int) -> int:
    """Returns the timestamp of a UUIDv7, or `now_ms` for any other key."""
    return int(key[:8] + key[9:13], 16) if key[8:9] == "-" and key[14:15] == "7" else now_ms
