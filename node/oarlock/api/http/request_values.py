"""Parses the paths, query strings, ETags and keys of client requests.

The functions are pure. They raise ApiError with status 400 for invalid input, or 413 for a key that is too long.

* An unknown parameter or an invalid header value is rejected, never ignored. For example, a misspelled `consistency`
  must not silently select a different consistency level.
* Keys are bytes, and this module never decodes them as text.
"""

import base64
import binascii
import re
from collections.abc import Mapping
from urllib.parse import unquote_to_bytes

from oarlock.api.http.errors import ApiError, bad_request, too_large
from oarlock.api.limits import Limits
from oarlock.service.types import Freshness

MAX_PARAMETERS = 32
MAX_REVISION = 2**63 - 1
NO_PARAMETERS: Mapping[str, bytes] = {}

_PERCENT = ord("%")  # The `in` operator on bytes finds an integer ten times faster than it finds a bytes object.
_BAD_ESCAPE = re.compile(rb"%(?![0-9A-Fa-f]{2})")
_ETAG = re.compile(rb'"([0-9]{1,19})"|([0-9]{1,19})')
_IDEMPOTENCY_KEY = re.compile(rb'"[\x21\x23-\x5b\x5d-\x7e]{1,255}"|[\x21\x23-\x7e]{1,255}')
_REQUEST_ID = re.compile(rb"[\x21-\x7e]{1,128}")


def unescape(raw: bytes, subject: str) -> bytes:
    """Percent-decodes `raw`. Raises ApiError if it contains an invalid escape."""
    if b"%" not in raw:
        return raw
    if _BAD_ESCAPE.search(raw):
        raise bad_request(f"{subject} has a '%' that is not followed by two hex digits; write a literal '%' as %25")
    return unquote_to_bytes(raw)


def parse_query(query_string: bytes, supported_names: frozenset[str]) -> Mapping[str, bytes]:
    """Returns the query parameters by name. Raises ApiError if a parameter is repeated or unsupported."""
    if not query_string:
        return NO_PARAMETERS
    parameters: dict[str, bytes] = {}
    parts = query_string.split(b"&", MAX_PARAMETERS)
    if len(parts) > MAX_PARAMETERS:
        raise bad_request(f"the request has more than {MAX_PARAMETERS} query parameters")
    for part in parts:
        if not part:
            continue
        raw_name, _, raw_value = part.partition(b"=")
        name = unescape(raw_name.replace(b"+", b" "), "a query parameter's name").decode("utf-8", "replace")
        if name not in supported_names:
            supported = ", ".join(sorted(supported_names)) or "none"
            detail = f"unknown query parameter {name[:64]!r}; supported parameters: {supported}"
            raise bad_request(detail, "unknown_parameter")
        if name in parameters:
            raise bad_request(f"the query parameter {name!r} is given twice")
        parameters[name] = unescape(raw_value.replace(b"+", b" "), f"the query parameter {name!r}")
    return parameters


def flag(parameters: Mapping[str, bytes], name: str) -> bool:
    """Parses a boolean parameter. Returns True for `?name` and `?name=true`. Returns False for `?name=false`, or if the
    parameter is absent."""
    value = parameters.get(name)
    if value is None or value == b"false":
        return False
    if value in (b"", b"true"):
        return True
    raise bad_request(f"the query parameter {name!r} must be true or false")


def explicit_flag(parameters: Mapping[str, bytes], name: str) -> bool:
    """Parses a boolean parameter that confirms a destructive request. Rejects an empty value, because an unset variable
    in a script produces one."""
    if parameters.get(name) == b"":
        raise bad_request(f"the query parameter {name!r} is empty; to confirm the request, send {name}=true")
    return flag(parameters, name)


def number(parameters: Mapping[str, bytes], name: str, low: int, high: int) -> int | None:
    value = parameters.get(name)
    if value is None:
        return None
    if not value.isdigit() or len(value) > 19 or not low <= int(value) <= high:
        raise bad_request(f"the query parameter {name!r} must be an integer from {low} to {high}")
    return int(value)


def decimal(parameters: Mapping[str, bytes], name: str) -> float:
    """Parses a parameter as a floating-point number. Raises ApiError if it is not a number."""
    try:
        return float(parameters[name])
    except ValueError:
        raise bad_request(f"the query parameter {name!r} must be a number") from None


def freshness_of(parameters: Mapping[str, bytes]) -> Freshness:
    """Parses `consistency` and `min_revision`."""
    consistency = parameters.get("consistency", b"linearizable")
    if consistency not in (b"linearizable", b"stale"):
        raise bad_request("the query parameter 'consistency' must be linearizable (the default) or stale")
    return Freshness(consistency == b"stale", number(parameters, "min_revision", 1, MAX_REVISION))


def decode_base64(value: bytes, subject: str) -> bytes:
    """Decodes base64 in the standard or the URL-safe alphabet, with or without padding."""
    padded = value.replace(b" ", b"+").replace(b"-", b"+").replace(b"_", b"/").rstrip(b"=")
    try:
        return base64.b64decode(padded + b"=" * (-len(padded) % 4), validate=True)
    except binascii.Error, ValueError:
        raise bad_request(f"{subject} is not valid base64") from None


def checked_key(key: bytes, limits: Limits) -> bytes:
    if not key:
        raise bad_request(
            "the key is empty; use a path like /v1/kv/some/key, or ?key_b64= for binary keys", "empty_key"
        )
    if len(key) > limits.max_key_bytes:
        raise too_large(f"the key has {len(key)} bytes; at most {limits.max_key_bytes} are allowed")
    return key


def key_of(raw_path: bytes, prefix: bytes, parameters: Mapping[str, bytes], limits: Limits) -> bytes:
    """Returns the key from either the path or `?key_b64=`. A key in the path is percent-decoded and may contain `/`."""
    raw = raw_path[len(prefix) + 1 :]
    if not parameters and _PERCENT not in raw and 0 < len(raw) <= limits.max_key_bytes:
        return raw  # Almost all requests take this shortcut.
    encoded = parameters.get("key_b64")
    if encoded is None:
        return checked_key(unescape(raw, "the key"), limits)
    if raw:
        raise bad_request("the key is given twice: in the path and as key_b64")
    return checked_key(decode_base64(encoded, "key_b64"), limits)


def parse_etag(value: bytes, header: str) -> int:
    """Returns the revision in an ETag, or raises ApiError. The quotes are optional, because shells remove them."""
    match = _ETAG.fullmatch(value.strip())
    revision = int(match[1] or match[2]) if match else 0
    if not 0 < revision <= MAX_REVISION:
        raise bad_request(f'{header} has an invalid ETag; an ETag is a revision in quotes, such as {header}: "42"')
    return revision


def etag_matches(value: bytes, revision: int) -> bool:
    """Returns True if a GET's If-None-Match is `*` or contains `revision`. Weak ETags match too (RFC 9110, 13.1.2)."""
    if value.strip() == b"*":
        return True
    expected_tag = b"%d" % revision
    return any(tag.strip().removeprefix(b"W/").strip(b'"') == expected_tag for tag in value.split(b","))


def strongly_matches(value: bytes, revision: int) -> bool:
    """Returns True if a GET's If-Match is `*` or contains `revision`. Weak ETags never match (RFC 9110, 13.1.1)."""
    return value.strip() == b"*" or b'"%d"' % revision in [tag.strip() for tag in value.split(b",")]


def idempotency_key(value: bytes) -> str:
    if not _IDEMPOTENCY_KEY.fullmatch(value):
        raise bad_request("Idempotency-Key must be 1 to 255 visible ASCII characters without spaces, ideally a UUIDv7")
    return value.strip(b'"').decode("ascii")


def request_id(value: bytes) -> bytes:
    """Returns the client's X-Request-Id if it is safe to echo in a response header, and empty bytes otherwise."""
    return value if _REQUEST_ID.fullmatch(value) else b""


def content_length(value: bytes) -> int:
    """Returns the declared size of the body. uvicorn's parser has already rejected a value that is not a number."""
    if not value.isdigit():
        raise ApiError("invalid_argument", "Content-Length is not a number")
    return int(value)
