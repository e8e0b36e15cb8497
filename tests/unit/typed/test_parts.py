"""Tests how a member applies a change that spans several log entries (safety rule 40, execution on the leader)."""

from pathlib import Path

import msgspec
import pytest

from oarlock import Machine
from oarlock.machine import Batch, Command, Status, encode_batch
from oarlock.machine.environment import Environment
from oarlock.raft.types import Entry, EntryKind
from oarlock.typed import TypedMachine, parts
from oarlock.typed.log_entries import Base, Executed, encode
from oarlock.typed.rows.stored import StoredRows

TABLE = b"rows\0"
WRITES = [(TABLE + bytes([number]), bytes(parts.PART_BYTES // 2)) for number in range(3)]
PARTS = list(parts.split(WRITES, 1, 1))
OTHER_PARTS = list(parts.split(WRITES, 1, 2))


class Empty(Machine):
    pass


@pytest.mark.parametrize(
    ("logged", "status"),
    [
        pytest.param(PARTS, Status.OK, id="complete"),
        pytest.param(OTHER_PARTS[:2] + PARTS, Status.OK, id="after-interrupted-parts"),
        pytest.param(PARTS[:-1], Status.CONFLICT, id="last-missing"),
        pytest.param(PARTS[::2], Status.CONFLICT, id="middle-missing"),
        pytest.param(OTHER_PARTS, Status.CONFLICT, id="of-another-execution"),
    ],
)
def test_a_large_change_takes_effect_only_with_all_its_parts(tmp_path: Path, logged: list[bytes], status: int) -> None:
    environment = Environment.open(tmp_path / "state", TypedMachine(Empty))

    def apply(kind: EntryKind, data: bytes) -> list[int]:
        job = environment.begin([Entry(environment.applied.index + 1, 1, kind, 0, data)])
        assert job.run(1.0, lambda: 0.0)
        return [result.status for result in job.commit()[0]]

    def rows() -> int:
        with environment.reader() as trees:
            return StoredRows(trees).length(TABLE)

    try:
        apply(EntryKind.VERSION, msgspec.msgpack.encode(3))
        for part in logged:
            apply(EntryKind.COMMANDS, encode_batch(Batch(0, (Command(part),))))
        assert rows() == 0
        executed = Executed(Base(0, 0, 0, 0), 1, 1, "", 0, Status.OK, b"", True, [], len(PARTS))
        assert apply(EntryKind.COMMANDS, encode_batch(Batch(0, (Command(encode(executed)),)))) == [status]
        assert rows() == (len(WRITES) if status == Status.OK else 0)
    finally:
        environment.close()
