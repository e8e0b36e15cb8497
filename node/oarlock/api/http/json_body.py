"""A JSON body beyond what its parser looks at: how much it is made of, and whether an object names a member twice.

* A megabyte may hold half a million objects, whose parsing holds up everybody for a quarter of a second. More than any
  call takes is refused before anything is parsed.
* Of two members of one name every parser takes the last, in silence: half of a transaction would be gone.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any, Final, TypeVar

import msgspec
from msgspec import Struct

from oarlock.api.http.errors import bad_request

MAX_PARTS: Final = 8192
"""Objects and strings together. A batch of 1,000 operations has 7,000 at most, a transaction of 128 fewer."""


class DuplicateKey(ValueError):
    """A sentence, with the member's name."""


def check_size(body: bytes) -> None:
    """Raises 400 for a body of more than MAX_PARTS."""
    if body.count(b'"') // 2 + body.count(b"{") <= MAX_PARTS:
        return
    bare = body.replace(b"\\\\", b"").replace(b'\\"', b"")  # perhaps they stand within a value: that is one string
    parts = bare.count(b'"') // 2
    if parts <= MAX_PARTS:
        parts += sum(between.count(b"{") for between in bare.split(b'"')[::2])
    if parts > MAX_PARTS:
        raise bad_request("the body has more objects and strings than any call takes: send it in several requests")


def check_duplicate_keys(body: bytes) -> None:
    """Of a body that has been parsed. Raises 400 if an object has two members of one name."""
    if b"\\" not in body:
        strings = body.split(b'"')[1::2]
        if len(set(strings)) == len(strings):
            return  # the usual case, at a tenth of the price
    try:
        loads(body.decode())
    except (ValueError, RecursionError) as e:
        raise bad_request(f"the body: {e}") from None


def loads(text: str) -> Any:
    """As `json.loads`. Raises DuplicateKey, too."""
    return _decoder.decode(text)


def _once(members: list[tuple[str, Any]]) -> dict[str, Any]:
    made = dict(members)
    if len(made) < len(members):
        names = [name for name, _ in members]
        twice = next(name for name in made if names.count(name) > 1)
        raise DuplicateKey(f"an object has two members {twice[:64]!r}: give one")
    return made


_decoder = json.JSONDecoder(object_pairs_hook=_once)


T = TypeVar("T", bound=Struct)
_NO_TYPES: Mapping[str, type[Struct]] = {}


def decode_body(body: bytes, shape: type[T], inner: Mapping[str, type[Struct]] = _NO_TYPES) -> T:
    """Decodes a body as JSON, whatever its Content-Type is. An empty body is `{}`. Raises 400.

    For an unknown field, the error lists the known ones. `inner` gives the types of the objects in the body's lists.
    """
    check_size(body)
    try:
        found = msgspec.json.decode(body.strip() or b"{}", type=shape)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as e:
        why = str(e)
        if "unknown field" in why:
            within = re.search(r"(\w+)\[[^]]*\]`$", why)
            kind: type[Struct] = inner.get(within[1], shape) if within and not why.endswith(".txn`") else shape
            why += f"; known are {', '.join(field.encode_name for field in msgspec.structs.fields(kind))}"
        raise bad_request(f"the body: {why}") from None
    check_duplicate_keys(body)
    return found
