"""Stores what a member knows about the integrity of its state file. See safety rule 51 (damage never spreads).

The record is one block that is overwritten in place, so that a full disk does not prevent an update. Anything after
that block is the traceback of a fatal signal. A missing or torn record counts as empty, so the member then has to find
the damage again. Earlier releases delete the record as an unknown file.
"""

import os
from pathlib import Path

import msgspec
from google_crc32c import value as crc32c

from oarlock.base.unreadable_blocks import UnreadableBlock, read_at

NAME = "integrity"
BLOCK_BYTES = 8192
MAX_REASON_CHARACTERS = 500


class IntegrityRecord(msgspec.Struct, frozen=True):
    file: str  # the name of the state file that the other fields describe
    damage: str = ""  # why the file is damaged
    is_diverged: bool = False  # The damage has changed the results of entries, so the file must not be used at all.
    is_verified: bool = False
    replays_from: int = 0  # the index of the checkpoint from which a process has started, until its replay has ended
    crashes: int = 0  # consecutive processes that died during that replay, or from a fatal signal
    scrub_due_ms: int | None = None  # the wall time at which the current or next pass of the scrub is due
    scrub_position: bytes = b""


def read_record(state: Path) -> tuple[IntegrityRecord, str]:
    """Returns the record of the state file `state`, and the traceback of a fatal signal since the record's update."""
    try:
        with (path := state.with_name(NAME)).open("rb") as file:
            data = read_at(file.fileno(), path, os.fstat(file.fileno()).st_size, 0)
        body = data[4:BLOCK_BYTES]
        if data[:4] == crc32c(body).to_bytes(4, "little"):
            record = msgspec.json.decode(body, type=IntegrityRecord)
            if record.file == state.name:
                return record, data[BLOCK_BYTES:].decode(errors="replace")
    except FileNotFoundError, UnreadableBlock, msgspec.DecodeError:
        pass
    return IntegrityRecord(state.name), ""


def write_record(directory: Path, record: IntegrityRecord) -> None:
    """Writes the record into the state directory, without syncing it. Raises OSError."""
    shortened = msgspec.structs.replace(record, damage=record.damage[:MAX_REASON_CHARACTERS])
    body = msgspec.json.encode(shortened).ljust(BLOCK_BYTES - 4)
    with open(os.open(directory / NAME, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
        file.write(crc32c(body).to_bytes(4, "little") + body)
        file.truncate()
