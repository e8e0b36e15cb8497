"""Encodes the list of a store's backups as lines in a Pod's log, which `kubectl raft` reads. This module is pure.

A termination message holds only 4 KiB, so the list goes to the log. The list is compressed, because Kubernetes keeps
only about 10 MiB of a log.
"""

import base64
import zlib
from collections.abc import Iterable
from typing import Literal

from pydantic import BaseModel

from .job_protocol import BackupManifest

MARK = "oarlock-catalog "
LINE_CHARACTERS = 4000  # small enough that writing a line to a pipe is atomic


class CatalogEntry(BaseModel, frozen=True):
    """One backup's directory. Its state is Complete if the manifest is valid and the snapshot has the right size."""

    directory: str  # relative to the listed location
    state: Literal["Complete", "Incomplete", "Damaged", "Unreadable"]
    problem: str = ""
    taken: BackupManifest | None = None


def encode(entries: Iterable[BaseModel]) -> list[str]:
    packer = zlib.compressobj()
    parts = [packer.compress(entry.model_dump_json(exclude_defaults=True).encode() + b"\n") for entry in entries]
    text = base64.b64encode(b"".join(parts) + packer.flush()).decode()
    return [MARK + text[start : start + LINE_CHARACTERS] for start in range(0, len(text), LINE_CHARACTERS)]


def decode(log: str) -> list[CatalogEntry]:
    """Decodes the list in a Pod's log, and ignores other lines. Raises ValueError if a part of the list is missing."""
    return [CatalogEntry.model_validate_json(line) for line in unpack(log).splitlines()]


def unpack(log: str) -> bytes:
    """Returns the JSON lines that `encode` has put into a Pod's log. Raises ValueError."""
    text = "".join(line.removeprefix(MARK) for line in log.splitlines() if line.startswith(MARK))
    try:
        return zlib.decompress(base64.b64decode(text))
    except zlib.error as error:
        raise ValueError(str(error)) from None
