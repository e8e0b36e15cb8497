"""Computes the first revision of a restored or recovered cluster (safety rule 35, revision jump). This module is pure.

A restore cannot know which other restores have preceded it, so its default result depends only on the time. A *scale*
maps the time to a revision, and grows faster than a cluster issues revisions. A cluster that starts on the scale thus
stays below it, and so do its backups.

Invariants:
* The result exceeds both the revision of the data and the requested minimum, whatever the clock says.
* All data that is below a scale gets the same result at the same time. A restore therefore starts above everything that
  any earlier restore onto that scale has issued.
* Data that is ahead of its scale gets a margin instead, which later restores of other data know nothing about.

Details of safety rule 35 (revision jump):

* The starting point is the data's last revision, or the minimum revision if that is higher. Unless the user takes
  responsibility with `--bump-revision`, the new revision is the value of a *scale*: 2^42, plus 2^16 for each second
  since the start of 2026, which stays below 10^14 until 2072. The scale grows faster than a cluster's revision, so with
  correct clocks, each restore starts above all earlier ones.
* The constant 2^42 puts the scale above the restores of releases up to 0.7.0, which added 2^32 in each generation.
* A starting point of 10^14 or more uses a second scale, which continues that of releases up to 0.3.0: 2^46, plus 2^20
  for each second of Unix time. The order holds within each scale, but not from the second to the first.
* A starting point that is ahead of its scale still restores. It gets 2^32, plus 2^16 for each second since the last
  write (2^40 and 2^20 on the second scale). Later restores can be lower, so the commands warn about such a revision.
* A restore in place and a quorum recovery use the highest known revision as the minimum, even above 10^14. The user
  must supply the minimum if an unrecorded cluster was ahead of the scale. An option that an older member cannot honor
  is an error.
* A restore is rejected if the revision would reach 2^53, above which JSON numbers are not exact.
"""

from typing import Final, NamedTuple

MAX_REVISION: Final = (1 << 53) - 1  # Larger JSON numbers are not exact.
LUA_LIMIT: Final = 10**14  # lua-cjson writes only 14 digits of a number.

EPOCH_SECONDS: Final = 1_767_225_600  # 2026-01-01T00:00:00Z
PER_SECOND: Final = 1 << 16  # more revisions than a cluster issues in a second, on average
MARGIN: Final = 1 << 32  # covers errors of the clocks
MAX_SKEW_SECONDS: Final = 3600

# Releases up to 0.7.0 moved up to one margin further ahead of the clock with each restore of restored data. The scales
# lead the clock by about two years, so that they are above 1,024 such restores, or above 64 of release 0.3.0.
LEAD_SECONDS: Final = 1 << 26

LEGACY_FROM: Final = 10**15  # Releases up to 0.3.0 jumped beyond this revision.

EXTRACTED_NEEDS_JUMP: Final = (
    "this file was extracted from an archive or salvaged, so clients may have seen later revisions; restore it"
    " without --keep-revision"
)


class Scale(NamedTuple):
    epoch_seconds: int
    per_second: int
    margin: int

    def at(self, now_seconds: float) -> int:
        return int((max(0.0, now_seconds - self.epoch_seconds) + LEAD_SECONDS) * self.per_second)


SHORT_SCALE: Final = Scale(EPOCH_SECONDS, PER_SECOND, MARGIN)  # It stays below LUA_LIMIT until 2072.
LONG_SCALE: Final = Scale(0, 1 << 20, 1 << 40)  # It has 16 digits, and continues the scale of releases up to 0.3.0.


class RevisionJump(NamedTuple):
    """The user's options for a jump. Zero means that an option is not set."""

    bump: int = 0  # the exact size of the jump
    minimum: int = 0  # The jump starts from this revision if the revision of the data is lower.


DEFAULT_JUMP: Final = RevisionJump()


def first_revision(last: int, jump: RevisionJump, *, written_seconds: float, now_seconds: float) -> int:
    """Returns the revision at which a new cluster starts, which may exceed MAX_REVISION.

    `last` is the revision of the data, and `written_seconds` is the Unix time of its last write. That time matters only
    for data that is ahead of its scale. If it is unknown (0) or implausible, the data counts as written at the epoch.
    """
    start = max(last, jump.minimum)
    if jump.bump:
        return start + jump.bump
    scale = SHORT_SCALE if start < max(LUA_LIMIT, SHORT_SCALE.at(now_seconds)) else LONG_SCALE
    if start < scale.at(now_seconds):
        return scale.at(now_seconds)
    is_plausible = EPOCH_SECONDS <= written_seconds <= now_seconds + MAX_SKEW_SECONDS
    age = now_seconds - written_seconds if is_plausible else max(0.0, now_seconds - EPOCH_SECONDS)
    return start + scale.margin + int(age * scale.per_second)
