"""Verifies the rows of a custom state machine in a backup, and prepares them for a new cluster.

This module does not need the user's class, so a backup can be inspected without the program that wrote it.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

from oarlock.cluster_versions import LATEST_VERSION
from oarlock.machine.errors import CannotRestore, StateDamaged
from oarlock.machine.interface import ContentSummary, StateSummary, Trees, hashed
from oarlock.typed.metadata import TREES, read_metadata, summary, write_metadata
from oarlock.typed.rows.digest import DIGEST_BYTES, add_digests, digest
from oarlock.typed.rows.stored import ROWS


def verify_content(trees: Trees, prefix: bytes) -> ContentSummary:
    """Verifies and summarizes all rows. See `oarlock.machine.interface.Inspector.verify_content`."""
    if prefix:
        raise CannotRestore("a custom state machine has no keys to select by prefix; restore it without a prefix")
    count = total = 0
    content = sha256()
    with trees.txn.cursor(trees.named[ROWS]) as cursor:
        for key, value in cursor:
            count, total = count + 1, add_digests(total, digest(key, value))
            content.update(hashed(key, value))
    if total.to_bytes(DIGEST_BYTES, "big") != read_metadata(trees).digest:
        raise StateDamaged("the state machine's rows do not match their digest")
    return ContentSummary(count, content.hexdigest())


def prepare_restore(trees: Trees, later: Callable[[int], int]) -> None:
    """Advances the revision and the command counter of a restored state. `later` maps each old value to its new value.

    Applications use the command counter (`Context.index`) as a unique ID, so the new cluster must not repeat values of
    the old cluster.
    """
    before = read_metadata(trees)
    revision, commands = later(before.revision), later(before.commands)
    write_metadata(trees, type(before)(revision, commands, before.version, before.failed, before.digest))


class AnyMachine:
    """Implements `oarlock.machine.interface.Inspector` for a custom state machine that is known only by name."""

    version = LATEST_VERSION
    trees = TREES

    def __init__(self, name: str) -> None:
        self.name = name

    def check(self, trees: Trees) -> None:
        """Accepts any state. Without the user's `Machine` class, compatibility cannot be checked."""

    def head(self, trees: Trees) -> StateSummary:
        return summary(trees)

    def verify_content(self, trees: Trees, prefix: bytes) -> ContentSummary:
        return verify_content(trees, prefix)
