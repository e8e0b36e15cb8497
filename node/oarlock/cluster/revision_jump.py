"""Computes the first revision of a restored or recovered cluster (safety rule 35, revision jump). This module is pure.

Invariants:
* The result exceeds both the revision of the data and the requested minimum.
* The default result grows with time faster than a cluster issues revisions, whatever revision the data has. A later
  restore of a backup therefore starts above everything that an earlier restore with the same options has issued.
"""

from __future__ import annotations

from typing import Final, NamedTuple

MAX_REVISION: Final = (1 << 53) - 1  # Larger JSON numbers are not exact.
LUA_LIMIT: Final = 10**14  # lua-cjson writes only 14 digits of a number.

EPOCH_SECONDS: Final = 1_767_225_600  # 2026-01-01T00:00:00Z
PER_SECOND: Final = 1 << 16  # more revisions than a cluster issues in a second, on average
MARGIN: Final = 1 << 32  # covers errors of the clocks
MAX_SKEW_SECONDS: Final = 3600

# Releases up to 0.3.0 jumped further. Data that has been through such a jump stays on their scale, because they may
# have restored the same data again.
LEGACY_FROM: Final = 10**15
LEGACY_PER_SECOND: Final = 1 << 20
LEGACY_MARGIN: Final = 1 << 40

EXTRACTED_NEEDS_JUMP: Final = (
    "this file was extracted from an archive or salvaged, so clients may have seen later revisions; restore it"
    " without --keep-revision"
)


class RevisionJump(NamedTuple):
    """The user's options for a jump. Zero means that an option is not set."""

    bump: int = 0  # the exact size of the jump
    minimum: int = 0  # The jump starts from this revision if the revision of the data is lower.


DEFAULT_JUMP: Final = RevisionJump()


def first_revision(last: int, jump: RevisionJump, *, written_seconds: float, now_seconds: float) -> int:
    """Returns the revision at which a new cluster starts, which may exceed MAX_REVISION.

    `last` is the revision of the data, and `written_seconds` is the Unix time of its last write. If that time is
    unknown (0) or implausible, the data counts as written at the epoch.
    """
    start = max(last, jump.minimum)
    if jump.bump:
        return start + jump.bump
    since_epoch = max(0.0, now_seconds - EPOCH_SECONDS)
    plausible = EPOCH_SECONDS <= written_seconds <= now_seconds + MAX_SKEW_SECONDS
    age = now_seconds - written_seconds if plausible else since_epoch
    if start >= LEGACY_FROM:
        return legacy_first_revision(start + int(age * LEGACY_PER_SECOND), now_seconds)
    return max(start + MARGIN + int(age * PER_SECOND), int(since_epoch * PER_SECOND))


def legacy_first_revision(last: int, now_seconds: float) -> int:
    """Returns the revision at which a member of release 0.3.0 or earlier starts a new cluster."""
    return max(last + LEGACY_MARGIN, int(now_seconds * LEGACY_PER_SECOND))
