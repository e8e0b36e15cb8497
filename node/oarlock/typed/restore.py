"""The rows of a user's machine in a backup: whether they are whole, and how another cluster begins with them.

Rule of this module: it needs no class, so that a backup can be looked at without the program that it belongs to.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256

from oarlock.machine.errors import CannotRestore, StateDamaged
from oarlock.machine.interface import ContentSummary, StateSummary, Trees, hashed
from oarlock.typed.metadata import ROWS, TREES, read_metadata, summary, write_metadata
from oarlock.typed.row_buffer import DIGEST_BYTES, add_digests, digest


def survey(trees: Trees, prefix: bytes) -> ContentSummary:
    """See machine.protocol.Inspector."""
    if prefix:
        raise CannotRestore("a machine of your own has no keys to choose by a prefix: restore all of it")
    count = total = 0
    content = sha256()
    with trees.txn.cursor(trees.named[ROWS]) as cursor:
        for key, value in cursor:
            count, total = count + 1, add_digests(total, digest(key, value))
            content.update(hashed(key, value))
    if total.to_bytes(DIGEST_BYTES, "big") != read_metadata(trees).digest:
        raise StateDamaged("its rows do not match their digest")
    return ContentSummary(count, content.hexdigest())


def renew(trees: Trees, later: Callable[[int], int]) -> None:
    """See machine.protocol.StateMachine. Commands count on from there, too: their numbers are given to users."""
    before = read_metadata(trees)
    revision, commands = later(before.revision), later(before.commands)
    write_metadata(trees, type(before)(revision, commands, before.version, before.failed, before.digest))


class AnyMachine:
    """A machine of which nothing is known but its name. See machine.protocol.Inspector."""

    version = 2
    trees = TREES

    def __init__(self, name: str) -> None:
        self.name = name

    def check(self, trees: Trees) -> None:
        """Whether a class can go on with it, that class says."""

    def head(self, trees: Trees) -> StateSummary:
        return summary(trees)

    def survey(self, trees: Trees, prefix: bytes) -> ContentSummary:
        return survey(trees, prefix)
