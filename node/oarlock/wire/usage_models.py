"""Defines the response of `GET /v1/usage`, which is also the JSON output of `oarlock usage`."""

from typing import Final

from msgspec import UNSET, Struct, UnsetType

DEFAULT_DEPTH: Final = 2
MAX_DEPTH: Final = 8
DEFAULT_LIMIT: Final = 20
MAX_LIMIT: Final = 500


class UsageTotals(Struct, kw_only=True):
    """`live_bytes` is the size of the existing keys and their values. `history_bytes` is the size of the older versions
    and deletions that have not been compacted. `changes` counts both kinds of version."""

    keys: int
    live_bytes: int
    history_bytes: int
    changes: int


class UsageEntry(UsageTotals, kw_only=True):
    """Either a prefix, which has `prefix` or `prefix_b64`, or one key. `children` is sorted by size, largest first, and
    is absent if no child is listed. If only some children are listed, `other` is the sum of the rest."""

    prefix: str | UnsetType = UNSET
    prefix_b64: str | UnsetType = UNSET
    key: str | UnsetType = UNSET
    key_b64: str | UnsetType = UNSET
    children: list[UsageEntry] | UnsetType = UNSET
    other: UsageTotals | UnsetType = UNSET


class UsageResponse(UsageTotals, kw_only=True):
    """The totals of the requested prefix, its largest children, and its ten largest keys at any depth. The revisions
    are those at the start of the scan."""

    prefix: str | UnsetType = UNSET
    prefix_b64: str | UnsetType = UNSET
    children: list[UsageEntry]
    other: UsageTotals | UnsetType = UNSET
    largest_keys: list[UsageEntry]
    revision: int
    compact_revision: int


class UsageProgress(Struct):
    """The scan is still running, and has read this many changes."""

    scanned: int
