"""Backfills default values into stored rows, so that a later change of a default does not alter these rows.

A row lacks an attribute if it was stored before the attribute was added. It can also lack one if it was stored before
cluster version 3, because the older encoding omitted default values. When a version is activated, the leader marks each
table and value that may have such rows. The leader then rewrites the rows of the marked tables and values in small
steps between commands. Users cannot observe these rewrites. Each mark is a row in the internal table UNFILLED, and
holds the key at which the backfill continues.

Generated defaults, such as `default_factory=uuid4`, are an exception. If a row lacked such an attribute, each read of
the row would generate a different value. Generated defaults are therefore written to all rows during the activation
itself.
"""

from itertools import islice
from typing import Final

from oarlock.base.event_logging import log
from oarlock.typed.execution.removals import without_removed
from oarlock.typed.rows.source import Changes, RowSource, end_of_table, scan
from oarlock.typed.tables import Field, ValueField
from oarlock.typed.user_errors import describe
from oarlock.typed.versions.active_version import UNFILLED, ActiveVersion

STEP_ROWS: Final = 256
STEP_BYTES: Final = 128 << 10


def is_due(active: ActiveVersion, source: RowSource) -> bool:
    """Returns True if this leader should now write default values into stored rows that lack them (a backfill).

    A leader whose class is newer than the active version does not backfill. The backfill resumes when the newer version
    becomes active, or when a member that runs the active version becomes the leader.
    """
    return not active.is_older and source.first(UNFILLED, end_of_table(UNFILLED)) is not None


def step(active: ActiveVersion, source: RowSource) -> Changes:
    """Returns the changes that backfill the next group of rows. `is_due` must be True."""
    mark, resume = next(scan(source, UNFILLED))
    field = active.cls._fields[mark[len(UNFILLED) :].decode()]
    if isinstance(field, ValueField) and source.get(field.prefix) is None:
        return [(field.prefix, None, field.default), (mark, resume, None)]
    changes: Changes = []
    size, following = 0, None
    for count, (key, data) in enumerate(islice(scan(source, field.prefix, resume), STEP_ROWS + 1)):
        if count == STEP_ROWS or size > STEP_BYTES:
            following = key
            break
        size += len(data)
        if (filled := without_removed(field, _fill_defaults(field, data))) != data:
            changes.append((key, data, filled))
    return [*changes, (mark, resume, following)]


def generated_defaults(field: Field, source: RowSource) -> Changes:
    """Returns the changes that write generated defaults, such as `default_factory=uuid4`, into the stored rows.

    Only the rows of `field` that lack an attribute with such a default are changed.
    """
    if not field.codec.has_generated_defaults:
        return []
    rows = scan(source, field.prefix)
    return [(key, data, _fill_defaults(field, data)) for key, data in rows if field.codec.lacks_generated_default(data)]


def _fill_defaults(field: Field, data: bytes) -> bytes:
    try:
        return field.codec.encode(field.codec.decode(data))
    except BaseException as error:
        reason = describe(error, str)
        log.warning("row_not_rewritten", table=field.name, why=reason, effect="the row keeps its stored bytes")
        return data
