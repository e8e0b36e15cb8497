"""Copies the readable rows of a custom state machine, without its class. See `machine/integrity/salvage.py`."""

from msgspec.structs import replace

from oarlock.machine.errors import WrongState
from oarlock.machine.integrity.salvage import UNREADABLE, DamagedState, Loss, Losses, readable
from oarlock.machine.interface import Trees
from oarlock.typed.metadata import read_encoded_schema, read_metadata, write_metadata
from oarlock.typed.rows.digest import DIGEST_BYTES
from oarlock.typed.rows.stored import HEAD, HEAD_RECORDS, ROW_RECORDS, RowWriter


def copy_content(damaged: DamagedState, new: Trees, losses: Losses) -> None:
    old = damaged.trees
    try:
        before = read_metadata(old)
        read_encoded_schema(old)
    except UNREADABLE:
        before = None
    if before is None or not before.version:
        raise WrongState("the version or the schema of the class cannot be read")
    rows, lost = RowWriter(new, bytes(DIGEST_BYTES), None), list[bytes]()
    for key, value in readable(old, ROW_RECORDS, lost.append):
        if b"\0" in key:
            rows.write(key, value)
        else:
            lost.append(key)
    digest = rows.finish()
    for key in lost:
        losses.add(Loss.ROW, key)
    if digest != before.digest and (not lost or losses.count(Loss.PAGE)):
        losses.add(Loss.UNKNOWN, "the rows do not match their digest, so some may be missing or wrong")
    if damaged.gaps[HEAD]:
        losses.add(Loss.RECORD, "the metadata of the last command may be incomplete")
    for key, content in readable(old, HEAD_RECORDS, lambda key: losses.add(Loss.RECORD, key)):
        if not key.startswith(b"length "):  # The rows have been counted again.
            HEAD_RECORDS.put(new, key, content)
    write_metadata(new, replace(before, digest=digest))
