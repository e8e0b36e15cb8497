"""Decodes JSON request bodies, with two checks that JSON parsers do not make.

* One megabyte can hold half a million objects, and parsing them would block the event loop for a quarter of a second.
  A body is therefore rejected before parsing if it has more objects and strings than any route accepts.
* If an object has a duplicate key, parsers silently keep the last value, which could drop part of a transaction. Such
  a body is rejected.
"""

import json
import re
from collections import Counter
from collections.abc import Mapping
from typing import Any, Final

import msgspec
from msgspec import Struct

from oarlock.api.http.errors import bad_request
from oarlock.runtime.sharing.memory import out_of_memory
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.long_operations import Steps

MAX_PARTS: Final = 8192
"""The maximum total number of objects and strings in a body.

The largest valid requests fit within this limit. A batch of 1,000 operations has at most 7,000 objects and strings, and
a transaction of 128 operations has fewer.
"""
PARTS_PER_OPERATION: Final = 20
PART_BYTES: Final = 200  # the memory of one part while its request is parsed and planned


class DuplicateKey(ValueError):
    """A JSON object has a duplicate key. The message names the key."""


def max_txn_parts(max_operations: int) -> int:
    """Returns the limit that replaces MAX_PARTS for a transaction."""
    return max(MAX_PARTS, PARTS_PER_OPERATION * max_operations)


def reserve_parts(usage: RequestUsage, body: bytes, max_parts: int) -> None:
    """Reserves memory for a body that may exceed MAX_PARTS, or raises RequestError."""
    if min(max_parts, len(body)) > MAX_PARTS:
        parts = min(max_parts, body.count(b",") + 2 * body.count(b"{"))
        if not usage.reserve(PART_BYTES * parts):
            raise out_of_memory()


def check_size(body: bytes, max_parts: int = MAX_PARTS) -> None:
    """Raises ApiError with status 400 if the body has more than `max_parts` objects and strings."""
    if body.count(b'"') // 2 + body.count(b"{") <= max_parts:
        return
    # Quotes and braces inside a string must not be counted.
    unescaped = body.replace(b"\\\\", b"").replace(b'\\"', b"")
    parts = unescaped.count(b'"') // 2
    if parts <= max_parts:
        parts += sum(between.count(b"{") for between in unescaped.split(b'"')[::2])
    if parts > max_parts:
        raise bad_request(
            f"the request body has more than {max_parts} objects and strings; split it into several requests"
        )


def check_duplicate_keys(body: bytes) -> None:
    """Raises ApiError with status 400 if an object has a duplicate key. The body must be valid JSON."""
    if b"\\" not in body:
        strings = body.split(b'"')[1::2]
        if len(set(strings)) == len(strings):
            return  # No string occurs twice. In this common case, the check costs a tenth as much as a second parse.
    try:
        loads(body.decode())
    except (ValueError, RecursionError) as e:
        raise bad_request(f"invalid request body: {e}") from None


def loads(text: str) -> Any:
    """Works like `json.loads`, but raises DuplicateKey if an object contains the same key twice."""
    return _decoder.decode(text)


def _reject_duplicate_keys(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) < len(pairs):
        counts = Counter(name for name, _ in pairs)
        duplicate = next(name for name in fields if counts[name] > 1)
        raise DuplicateKey(f"a JSON object has the duplicate key {duplicate[:64]!r}; specify each key only once")
    return fields


_decoder = json.JSONDecoder(object_pairs_hook=_reject_duplicate_keys)


_NO_TYPES: Mapping[str, type[Struct]] = {}


def decode_body[T: Struct](body: bytes, shape: type[T], inner: Mapping[str, type[Struct]] = _NO_TYPES) -> T:
    """Decodes a body as JSON, regardless of its Content-Type. Raises a 400 for an invalid body.

    An empty body means `{}`. For an unknown field, the error lists the supported fields. If the unknown field is in an
    item of a list, the supported fields come from `inner`, which maps the name of each list to the type of its items.
    """
    check_size(body)
    decoded = _decode(body, shape, inner)
    check_duplicate_keys(body)
    return decoded


def decode_in_steps[T: Struct](
    body: bytes, shape: type[T], inner: Mapping[str, type[Struct]], max_parts: int, *, has_defaults: bool = True
) -> Steps[T]:
    """Works like `decode_body`, but yields after each pass over the body.

    If every default in `shape` is UNSET, clear `has_defaults`, which allows a faster check for duplicate keys.
    """
    check_size(body, max_parts)
    yield
    decoded = _decode(body, shape, inner)
    yield
    if has_defaults or not _keeps_all_strings(body, decoded):
        check_duplicate_keys(body)
    yield
    return decoded


def _keeps_all_strings(body: bytes, decoded: Struct) -> bool:
    """A duplicate key loses at least two quotes. Only the escape for a quote could make up for them."""
    return b"\\u0022" not in body and msgspec.json.encode(decoded).count(b'"') == body.count(b'"')


def _decode[T: Struct](body: bytes, shape: type[T], inner: Mapping[str, type[Struct]]) -> T:
    try:
        return msgspec.json.decode(body.strip() or b"{}", type=shape)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as e:
        detail = str(e)
        if "unknown field" in detail:
            list_match = re.search(r"(\w+)\[[^]]*\]`$", detail)
            kind: type[Struct] = (
                inner.get(list_match[1], shape) if list_match and not detail.endswith(".txn`") else shape
            )
            detail += f"; supported fields: {', '.join(field.encode_name for field in msgspec.structs.fields(kind))}"
        raise bad_request(f"invalid request body: {detail}") from None
