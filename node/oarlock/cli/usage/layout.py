"""Formats the text output of `oarlock usage`. The functions are pure."""

import base64
from collections.abc import Iterator
from typing import Final

from msgspec import UNSET

from oarlock.cli.safe_text import format_size, table, text_field
from oarlock.wire.usage_models import UsageEntry, UsageResponse, UsageTotals

_COLUMNS: Final = ("SIZE", "SHARE", "KEYS", "LIVE", "HISTORY", "CHANGES")


def usage_text(usage: UsageResponse) -> str:
    total = usage.live_bytes + usage.history_bytes
    tree = [_row(usage, "(total)", total), *_child_rows(usage, "", total)]
    parts = [table([(*_COLUMNS, "PREFIX OR KEY"), *tree])]
    if usage.largest_keys:
        keys = [_row(key, _name_of(key), total) for key in usage.largest_keys]
        parts.append(table([(*_COLUMNS, "LARGEST KEYS"), *keys]))
    history = f"is compacted up to revision {usage.compact_revision}" if usage.compact_revision else "is complete"
    return "\n\n".join([*parts, f"The store is at revision {usage.revision}, and its history {history}."])


def _child_rows(parent: UsageResponse | UsageEntry, indent: str, total: int) -> Iterator[tuple[str, ...]]:
    for child in () if parent.children is UNSET else parent.children:
        yield _row(child, indent + _name_of(child), total)
        yield from _child_rows(child, indent + "  ", total)
    if parent.other is not UNSET:
        yield _row(parent.other, indent + "(other)", total)


def _row(totals: UsageTotals, name: str, total: int) -> tuple[str, ...]:
    size = totals.live_bytes + totals.history_bytes
    share = f"{size / total:.0%}" if total else "-"
    live, history = format_size(totals.live_bytes), format_size(totals.history_bytes)
    return format_size(size), share, f"{totals.keys:,}", live, history, f"{totals.changes:,}", name


def _name_of(entry: UsageEntry) -> str:
    text = "".join(name for name in (entry.prefix, entry.key) if name is not UNSET)
    encoded = "".join(name for name in (entry.prefix_b64, entry.key_b64) if name is not UNSET)
    return text_field(text.encode() or base64.b64decode(encoded))
