"""Encodes the user's keys, names and values for URLs, headers and JSON so that they arrive unchanged.

Proxies decode and normalize paths, and httpx removes dot segments. Both can alter a key or a name in the path. A key or
name that could be altered in this way is sent as base64 in the query string instead.
"""

import base64
import json
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, urlencode

import msgspec

from oarlock.errors import Error

_UNSAFE_KEY = re.compile(rb"(^|/)\.{0,2}(/|$)|[\x00-\x1f\x7f\\]")
_UNSAFE_NAME = re.compile(rb"^\.{1,2}$|[\x00-\x1f\x7f\\/]")
_LEASE = re.compile(r"[0-9A-Fa-fXx]+")


def to_bytes(value: str | bytes | bytearray | memoryview) -> bytes:
    """Converts a value to bytes.

    Python represents undecodable file names and arguments with surrogate escapes, and this function converts those
    escapes back to the original bytes.
    """
    if isinstance(value, str):
        return value.encode("utf-8", "surrogateescape")
    if not isinstance(value, (bytes, bytearray, memoryview)):
        raise TypeError(f"keys and values must be str or bytes, not {type(value).__name__}; convert with str()")
    return bytes(value)


def to_base64(raw: bytes) -> str:
    return base64.urlsafe_b64encode(raw).decode()


def to_json(body: Any) -> bytes:
    """Encodes a request body as JSON. Raises Error for values that JSON cannot represent."""
    try:
        encoded = msgspec.json.encode(body)
        if b"null" in encoded:  # msgspec also writes NaN and infinity as null
            json.dumps(msgspec.to_builtins(body, str_keys=True), allow_nan=False)
    except UnicodeEncodeError:
        raise invalid("a text argument contains bytes that are not UTF-8, and JSON cannot carry them") from None
    except ValueError:
        raise invalid("an argument is NaN or infinite, and JSON cannot carry such a number") from None
    return encoded


def query_of(parameters: Mapping[str, str]) -> str:
    return f"?{urlencode(parameters, errors='surrogateescape')}" if parameters else ""


def key_path(key: str, parameters: Mapping[str, str] | None = None) -> str:
    raw = to_bytes(key)
    if _UNSAFE_KEY.search(raw):
        return "/v1/kv" + query_of({"key_b64": to_base64(raw), **(parameters or {})})
    return f"/v1/kv/{quote(raw)}{query_of(parameters or {})}"


def quoted_name(name: str) -> str:
    return quote(to_bytes(name), safe="")


def lock_path(kind: str, name: str) -> str:
    """Returns the URL path of a lock or an election. `kind` is "locks" or "elections"."""
    raw = to_bytes(name)
    if _UNSAFE_NAME.search(raw):
        return f"/v1/{kind}{query_of({'name_b64': to_base64(raw)})}"
    return f"/v1/{kind}/{quoted_name(name)}"


def lease_path(lease: str) -> str:
    if not _LEASE.fullmatch(lease):
        raise invalid(f"{lease[:40]!r} is not a lease ID; a lease ID has 16 hexadecimal digits")
    return f"/v1/leases/{lease}"


def call_path(kind: str, name: str) -> str:
    """Returns the path of a state machine's command or query."""
    if _UNSAFE_NAME.search(to_bytes(name)):
        raise invalid(f"{name[:40]!r} is not the name of a command or query; use the name of the method")
    return f"/v1/{kind}/{quoted_name(name)}"


def invalid(message: str) -> Error:
    """Returns an `invalid_argument` error, which is the error that a member would return for a bad argument."""
    return Error(message, code="invalid_argument", status=400)
