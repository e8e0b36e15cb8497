"""Defines the advice for damaged data, so that the member, the commands and the operator all give the same advice."""

from __future__ import annotations

from typing import Final

NO_INTACT_MEMBER: Final = (
    "keep the damaged data directory, and either restore a backup or create one with `oarlock snapshot salvage`"
)
CORRUPT_MEMBER: Final = f"replace this member if another member is intact; otherwise {NO_INTACT_MEMBER}"
DISK_IS_FULL: Final = "the disk is full"  # `storage.failure` of a member that cannot write its log
