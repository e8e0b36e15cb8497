"""Parses the JSON of a batch and of an increment into requests for the service layer. The functions are pure.

An invalid read or write becomes an error in its position, so that it fails alone.
"""

from binascii import a2b_base64
from typing import Final

from msgspec import UNSET, Struct, UnsetType

from oarlock.api.http.errors import ApiError, bad_request
from oarlock.api.http.json_values import OptionalText
from oarlock.api.http.request_values import MAX_REVISION, checked_key, decode_base64
from oarlock.api.kv.parameters import parse_lease, parse_ttl_ms
from oarlock.api.kv.txn_parser import Then
from oarlock.api.limits import Limits
from oarlock.kv.commands import MAX_INTEGER, MIN_INTEGER
from oarlock.kv.reads.many_keys import KeyRead
from oarlock.service.errors import ServiceError
from oarlock.service.types import BatchDelete, BatchIncrement, BatchPut, Fence, Write

MAX_BATCH_OPERATIONS: Final = 1000


class BatchRead(Struct, forbid_unknown_fields=True, gc=False):
    """A read in a batch. `get` takes the key, and `get_b64` takes it as base64."""

    get: OptionalText = UNSET
    get_b64: OptionalText = UNSET
    revision: int | UnsetType = UNSET


class WriteFence(Struct, forbid_unknown_fields=True, kw_only=True, gc=False):
    """The write is applied only while the lock `name` is held with the fencing token `token`."""

    name: OptionalText = UNSET
    name_b64: OptionalText = UNSET
    token: int


class BatchWrite(Struct, forbid_unknown_fields=True, gc=False):
    """A write in a batch. Set exactly one of `put`, `delete` and `increment` to a key. A `put` requires `value`, and
    may have either a `lease` or `ttl_seconds`. An `increment` may have `by` and `ttl_seconds`. With `if_revision`, a
    `put` or a `delete` requires that `mod_revision`, and 0 lets a `put` only create the key. Fields ending in `_b64`
    contain base64."""

    put: OptionalText = UNSET
    put_b64: OptionalText = UNSET
    delete: OptionalText = UNSET
    delete_b64: OptionalText = UNSET
    increment: OptionalText = UNSET
    increment_b64: OptionalText = UNSET
    value: OptionalText = UNSET
    value_b64: OptionalText = UNSET
    by: int | UnsetType = UNSET
    lease: OptionalText = UNSET
    ttl_seconds: float | UnsetType = UNSET
    if_revision: int | UnsetType = UNSET
    fence: WriteFence | UnsetType = UNSET


class BatchBody(Struct, forbid_unknown_fields=True):
    """A batch of up to 1,000 operations. Set exactly one of `reads`, `writes` and `operations`. `operations` takes only
    a `put` without a lease or a TTL, or a `delete`, and one invalid or forbidden operation rejects all of them."""

    reads: list[BatchRead] | UnsetType = UNSET
    writes: list[BatchWrite] | UnsetType = UNSET
    operations: list[Then] | UnsetType = UNSET


class IncrementBody(Struct, forbid_unknown_fields=True):
    """An increment of `key`, or of the base64 in `key_b64`. `ttl_seconds` applies only if the key is created."""

    key: OptionalText = UNSET
    key_b64: OptionalText = UNSET
    by: int = 1
    ttl_seconds: float | UnsetType = UNSET


def check_batch_body(body: BatchBody) -> None:
    lists = [one for one in (body.reads, body.writes, body.operations) if one is not UNSET]
    if len(lists) != 1:
        raise bad_request("a batch needs exactly one of the fields reads, writes and operations")
    if len(lists[0]) > MAX_BATCH_OPERATIONS:
        raise bad_request(f"a batch can have at most {MAX_BATCH_OPERATIONS} operations")


def parse_read(limits: Limits, read: BatchRead) -> KeyRead | ServiceError:
    try:
        key = _key(read.get, read.get_b64, "get", limits)
        return KeyRead(key) if read.revision is UNSET else KeyRead(key, _revision(read.revision, "revision", 1))
    except ApiError as error:
        return ServiceError(error.code, error.detail)


def parse_write(limits: Limits, write: BatchWrite) -> Write | ServiceError:
    try:
        is_put = write.put is not UNSET or write.put_b64 is not UNSET
        is_delete = write.delete is not UNSET or write.delete_b64 is not UNSET
        if is_put + is_delete + (write.increment is not UNSET or write.increment_b64 is not UNSET) != 1:
            raise bad_request("specify exactly one of the operations put, delete and increment")
        fence = None if write.fence is UNSET else _fence(write.fence, limits)
        if is_put:
            return _put(write, fence, limits)
        if is_delete:
            _reject_fields(write, "delete", "value", "value_b64", "by", "lease", "ttl_seconds")
            revision = None if write.if_revision is UNSET else _revision(write.if_revision, "if_revision", 1)
            return BatchDelete(_key(write.delete, write.delete_b64, "delete", limits), fence, revision)
        _reject_fields(write, "increment", "value", "value_b64", "lease", "if_revision")
        key = _key(write.increment, write.increment_b64, "increment", limits)
        return BatchIncrement(key, 1 if write.by is UNSET else _amount(write.by), fence, _ttl_ms(write.ttl_seconds))
    except ApiError as error:
        return ServiceError(error.code, error.detail)


def parse_increment(limits: Limits, body: IncrementBody) -> BatchIncrement:
    """Raises ApiError."""
    key = _key(body.key, body.key_b64, "key", limits)
    return BatchIncrement(key, _amount(body.by), ttl_ms=_ttl_ms(body.ttl_seconds))


def _put(write: BatchWrite, fence: Fence | None, limits: Limits) -> BatchPut:
    key, value = _key(write.put, write.put_b64, "put", limits), _bytes(write.value, write.value_b64, "value")
    if write.by is not UNSET:
        raise bad_request("by cannot be used with put")
    revision = None if write.if_revision is UNSET else _revision(write.if_revision, "if_revision", 0)
    if write.lease is UNSET:
        return BatchPut(key, value, fence, revision, 0, _ttl_ms(write.ttl_seconds))
    if write.ttl_seconds is not UNSET:
        raise bad_request("lease and ttl_seconds cannot be used together")
    return BatchPut(key, value, fence, revision, parse_lease(write.lease, "the field 'lease'"))


def _reject_fields(write: BatchWrite, kind: str, *names: str) -> None:
    for name in names:
        if getattr(write, name) is not UNSET:
            raise bad_request(f"{name} cannot be used with {kind}")


def _bytes(text: OptionalText, encoded: OptionalText, name: str) -> bytes:
    if encoded is UNSET and text is not UNSET:
        return text.encode()
    if encoded is UNSET or text is not UNSET:
        raise bad_request(f"specify exactly one of {name} and {name}_b64")
    try:
        return a2b_base64(encoded, strict_mode=True)  # This is much faster than accepting every variant.
    except ValueError:
        return decode_base64(encoded.encode(), f"{name}_b64")


def _key(text: OptionalText, encoded: OptionalText, name: str, limits: Limits) -> bytes:
    key = _bytes(text, encoded, name)
    if not key:
        raise bad_request("the key is empty; a key needs at least one byte", "empty_key")
    return key if len(key) <= limits.max_key_bytes else checked_key(key, limits)


def _fence(fence: WriteFence, limits: Limits) -> Fence:
    name = _bytes(fence.name, fence.name_b64, "name")
    if not 0 < len(name) <= limits.max_key_bytes:
        raise bad_request(f"the name in a fence must have from 1 to {limits.max_key_bytes} bytes")
    return Fence(name, _revision(fence.token, "the token in a fence", 0))


def _revision(number: int, name: str, lowest: int) -> int:
    if not lowest <= number <= MAX_REVISION:
        raise bad_request(f"{name} must be an integer from {lowest} to {MAX_REVISION}")
    return number


def _amount(by: int) -> int:
    if not MIN_INTEGER <= by <= MAX_INTEGER:
        raise bad_request(f"by must be an integer from {MIN_INTEGER} to {MAX_INTEGER}")
    return by


def _ttl_ms(seconds: float | UnsetType) -> int:
    return 0 if seconds is UNSET else parse_ttl_ms(seconds)
