"""Defines and encodes the responses that several routes of the key-value store share. The functions are pure."""

import re
from typing import Final

import msgspec
from msgspec import UNSET, Struct

from oarlock.api.http.fast_path import Response
from oarlock.api.http.header_bytes import ETAG_LINE, UNCACHED_JSON
from oarlock.api.http.json_values import OptionalText, text_fields
from oarlock.kv import KeyValue
from oarlock.service.types import PutResult

LEASE_LINE: Final = b"oarlock-lease: %x\r\n"

_PUT_LINES: Final = UNCACHED_JSON + ETAG_LINE + b"oarlock-version: %d\r\n"
_NEEDS_NO_ESCAPES: Final = re.compile(rb"[\w.~:@/-]+")


class PutResponse(Struct, kw_only=True):
    """The result of a put. The key is returned in `key`, or as base64 in `key_b64` if it is not valid UTF-8. `revision`
    is the revision that the write created, and is also the key's ETag."""

    key: OptionalText = UNSET
    key_b64: OptionalText = UNSET
    revision: int
    version: int
    lease: OptionalText = UNSET


class KeyResponse(Struct, kw_only=True):
    """A key with its value. A key or value that is not valid UTF-8 is returned as base64, in `key_b64` or
    `value_b64`."""

    key: OptionalText = UNSET
    key_b64: OptionalText = UNSET
    value: OptionalText = UNSET
    value_b64: OptionalText = UNSET
    create_revision: int
    mod_revision: int
    version: int
    lease: OptionalText = UNSET


class DeleteResponse(Struct):
    """The number of deleted keys, and the revision of the store afterward."""

    deleted: int
    revision: int


def put_response(put: PutResult) -> Response:
    """Encodes a `PutResponse`. It is the most frequent response, so string formatting is used for speed."""
    if _NEEDS_NO_ESCAPES.fullmatch(put.key):
        field = b'"key":"%s"' % put.key
    else:
        key, key_b64 = text_fields(put.key)
        field = b'"key_b64":' + msgspec.json.encode(key_b64) if key is UNSET else b'"key":' + msgspec.json.encode(key)
    body = b'{%s,"revision":%d,"version":%d}' % (field, put.revision, put.version)
    lines = _PUT_LINES % (put.revision, put.version)
    if put.lease:
        body = b'%s,"lease":"%x"}' % (body[:-1], put.lease)
        lines += LEASE_LINE % put.lease
    return 201 if put.created else 200, lines, body, put.revision


def item_json[K: KeyResponse](kind: type[K], item: KeyValue, *, with_value: bool = True) -> K:
    body = kind(create_revision=item.create_revision, mod_revision=item.mod_revision, version=item.version)
    body.key, body.key_b64 = text_fields(item.key)
    if with_value:
        body.value, body.value_b64 = text_fields(item.value)
    if item.lease:
        body.lease = f"{item.lease:x}"
    return body
