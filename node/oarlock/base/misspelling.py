"""Recognizes an environment variable whose name is almost that of a setting."""

import operator
from collections.abc import Collection
from itertools import takewhile

MAX_EDITS = 2  # the inserted, deleted or replaced characters of a misspelled setting


def intended_setting(name: str, settings: Collection[str]) -> str | None:
    """Returns the setting from which `name` differs only by case, `_FILE` or `MAX_EDITS` characters, or None."""
    upper = name.upper()
    for setting in settings:
        if upper.removesuffix("_FILE") == setting.removesuffix("_FILE"):
            return setting
    for edits in range(1, MAX_EDITS + 1):
        for setting in settings:
            if _is_within(edits, upper, setting):
                return setting
    return None


def _is_within(edits: int, one: str, other: str) -> bool:
    """Returns True if the Levenshtein distance of two strings is at most `edits`."""
    if one == other or not edits or abs(len(one) - len(other)) > edits:
        return one == other
    same = sum(takewhile(bool, map(operator.eq, one, other, strict=False)))  # the length of the common prefix
    return any(_is_within(edits - 1, one[same + a :], other[same + b :]) for a, b in ((1, 1), (1, 0), (0, 1)))
