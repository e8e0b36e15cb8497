"""Verifies the rows of a custom state machine in a backup, and prepares them for a new cluster.

This module does not need the user's class, so a backup can be inspected without the program that wrote it.
"""

from collections.abc import Callable
from hashlib import sha256

from oarlock.cluster.versions import LATEST_VERSION
from oarlock.machine.errors import CannotRestore
from oarlock.machine.interface import ContentSummary, StateSummary, Trees, hashed
from oarlock.machine.tree_check import TreeCheck, check_trees
from oarlock.typed.metadata import TREES, read_metadata, summary, write_metadata
from oarlock.typed.rows.digest import digest
from oarlock.typed.rows.stored import HEAD_RECORDS, ROW_RECORDS

_HEAD_CHECK = TreeCheck(HEAD_RECORDS, is_metadata=True)
_ROWS_CHECK = TreeCheck(
    ROW_RECORDS,
    lambda trees, key, value, previous: digest(key, value),
    lambda trees: int.from_bytes(read_metadata(trees).digest, "big"),
    reads_in_file_order=False,  # The pages of large rows are in the order in which they were written.
)
CHECKS: tuple[TreeCheck, ...] = (_HEAD_CHECK, _ROWS_CHECK)


def verify_content(trees: Trees, prefix: bytes) -> ContentSummary:
    """Verifies and summarizes all rows. See `oarlock.machine.interface.Inspector.verify_content`."""
    if prefix:
        raise CannotRestore("a custom state machine has no keys to select by prefix; restore it without a prefix")
    content = sha256()

    def visit(trees: Trees, key: bytes, value: bytes, previous: bytes) -> int:
        content.update(hashed(key, value))
        return _ROWS_CHECK.visit(trees, key, value, previous)

    check_trees(trees, (_HEAD_CHECK, _ROWS_CHECK._replace(visit=visit)))
    return ContentSummary(ROW_RECORDS.count(trees), content.hexdigest())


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
    tree_checks = CHECKS

    def __init__(self, name: str) -> None:
        self.name = name

    def check(self, trees: Trees) -> None:
        """Accepts any state. Without the user's `Machine` class, compatibility cannot be checked."""

    def head(self, trees: Trees) -> StateSummary:
        return summary(trees)

    def verify_content(self, trees: Trees, prefix: bytes) -> ContentSummary:
        return verify_content(trees, prefix)
