"""Encodes bytes and durations for JSON responses. The functions are pure."""

from __future__ import annotations

import base64


def text_or_base64(name: str, value: bytes) -> tuple[str, str]:
    """Returns the name and the value of a JSON field. A UTF-8 value is returned as text. Any other value is returned as
    base64, under the name `NAME_b64`."""
    try:
        return name, value.decode("utf-8")
    except UnicodeDecodeError:
        return f"{name}_b64", base64.b64encode(value).decode()


def json_seconds(ms: int) -> float:
    """Converts milliseconds to seconds. Whole seconds are returned as an integer."""
    return ms // 1000 if ms % 1000 == 0 else ms / 1000
