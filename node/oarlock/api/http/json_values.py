"""Encodes bytes and durations for JSON responses. The functions are pure."""

import base64
from collections.abc import Iterable

from msgspec import UNSET, UnsetType

type OptionalText = str | UnsetType  # A field whose value is UNSET is omitted from the JSON.


def text_fields(value: bytes) -> tuple[OptionalText, OptionalText]:
    """Returns the values of the JSON fields `NAME` and `NAME_b64`.

    For valid UTF-8, only the first field is set. For any other value, only the second field is set.
    """
    try:
        return value.decode("utf-8"), UNSET
    except UnicodeDecodeError:
        return UNSET, base64.b64encode(value).decode()


def text_list_fields(values: Iterable[bytes]) -> tuple[list[str], list[str] | UnsetType]:
    """Divides `values` between the JSON lists `NAME` and `NAME_b64`. The second list is UNSET instead of empty."""
    pairs = list(map(text_fields, values))
    encoded = [base64_text for _, base64_text in pairs if base64_text is not UNSET]
    return [text for text, _ in pairs if text is not UNSET], encoded or UNSET


def json_seconds(ms: int) -> float:
    """Converts milliseconds to seconds. Whole seconds are returned as an integer."""
    return ms // 1000 if ms % 1000 == 0 else ms / 1000
