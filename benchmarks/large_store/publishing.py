"""Merges new tables into the published tables, which may come from other hosts.

The published text is a sequence of groups. Each group has a caption with its date and host, and then the tables that
were measured there, each under a bold title. A table never moves to a different group.
"""

import re

from benchmarks.large_store.results import CALIBRATION
from benchmarks.report.page import MEASURED


def merge(published: str, group: str) -> str:
    """Returns the new `group`, followed by the published tables whose titles it does not have."""
    replaced, groups = _split(group)[1].keys() - {CALIBRATION}, [group]
    for earlier in re.split(f"^(?={MEASURED})", published, flags=re.MULTILINE):
        caption, tables = _split(earlier)
        kept = {title: text for title, text in tables.items() if title not in replaced}
        if kept.keys() - {CALIBRATION}:
            groups.append("\n\n".join([caption, *(f"**{title}**\n\n{text}" for title, text in kept.items())]))
    return "\n\n".join(groups)


def _split(group: str) -> tuple[str, dict[str, str]]:
    """Returns the caption of a group, and its tables by title."""
    caption, *rest = (text.strip() for text in re.split(r"^\*\*(.+)\*\*$", group, flags=re.MULTILINE))
    return caption, dict(zip(rest[::2], rest[1::2], strict=True))
