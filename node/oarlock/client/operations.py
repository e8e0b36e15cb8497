"""Describes the calls that can share a request, each both as an operation of `/v1/batch` and as a request of its own.

This module does no I/O. An operation is encoded by its caller, so a bad argument cannot affect other calls. A member
rejects a whole batch for one value of the wrong JSON type, so a call with an unusual argument gets no operation.
"""

import base64
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NamedTuple, Protocol

import msgspec

from oarlock.client.calls import Calls, FenceSource, LockEntry
from oarlock.client.encoding import to_bytes
from oarlock.client.responses import Item
from oarlock.client.retries import Steps
from oarlock.client.txn_buffer import TxnBuffer

MAX_MERGED_BYTES = 16 * 1024  # A larger key and value would delay the other calls of a batch.
MAX_NUMBER = 2**63 - 1

ALONE: Final[Any] = object()
"""The result of a call that a batch has certainly not applied, and that now needs a request of its own."""

_encode = msgspec.json.Encoder().encode


class Result(msgspec.Struct, gc=False):
    """The result of one operation. Its kind determines which fields are set."""

    revision: int = 0
    mod_revision: int = 0
    version: int = 0
    value: str | int | None = None
    value_b64: str = ""
    lease: str = ""
    deleted: int = 0
    omitted: str = ""
    error: dict[str, Any] | None = None


class Origin(NamedTuple):
    """The revision and the cluster of a batch's response."""

    revision: int
    cluster: str


class Waiter(Protocol):
    """Receives the outcome of a call. A canceled waiter is done. `asyncio.Future` has this interface."""

    def done(self) -> bool: ...
    def set_result(self, result: Any, /) -> None: ...
    def set_exception(self, error: BaseException, /) -> None: ...


class Call[T]:
    """One call of an application.

    * `alone` returns the steps of the call's own request. It takes the keyword `timeout` if the call has an operation.
    * `operation` is the call's JSON in a batch. It is empty if the call cannot be merged.
    * `convert` takes the key, the operation's result and the `Origin`, and returns the call's result.
    * `cluster` is set if the call's fence or revision is meaningful only in that cluster.
    """

    __slots__ = ("alone", "cluster", "convert", "is_write", "key", "operation", "queued_at", "seconds_left", "waiter")
    waiter: Waiter
    queued_at: float

    def __init__(
        self,
        alone: Callable[..., Steps[T]],
        operation: bytes = b"",
        key: str = "",
        convert: Callable[[str, Any, Origin], T] | None = None,
        is_write: bool = False,
        cluster: str = "",
    ) -> None:
        self.alone, self.operation, self.key, self.is_write = alone, operation, key, is_write
        self.cluster = cluster
        self.convert: Any = convert
        self.seconds_left: float | None = None  # This is set if a batch has used a part of the call's timeout.

    def steps(self) -> Steps[T]:
        """Returns the steps of the call's own request."""
        return self.alone() if self.seconds_left is None else self.alone(timeout=self.seconds_left)


def get(calls: Calls, key: str, revision: int | None) -> Call[Item | None]:
    return Call(partial(calls.get, key, revision), _read(key, revision), key, _item)


def read_into(calls: Calls, draft: TxnBuffer, key: str) -> Call[None]:
    revision = draft.revision

    def record(key: str, result: Result | None, origin: Origin) -> Any:
        item = _item(key, result, origin)
        return None if draft.record_read(key, item, revision or origin.revision, origin.cluster) else ALONE

    return Call(partial(calls.read_into, draft, key), _read(key, revision), key, record, False, draft.cluster)


def put(
    calls: Calls,
    key: str,
    value: str | bytes,
    lease: str,
    ttl: float | None,
    if_revision: int | None,
    fence: FenceSource | None,
) -> Call[int]:
    raw, fields = to_bytes(value), _named("put", key)
    fields["value_b64"] = raw
    if lease:
        fields["lease"] = lease
    can_merge = len(key) + len(raw) <= MAX_MERGED_BYTES and lease.isascii()
    operation = _write(fields, ttl, if_revision, fence) if can_merge else b""
    return Call(
        partial(calls.put, key, raw, lease, ttl, if_revision, fence), operation, key, _revision, True, _cluster(fence)
    )


def delete(calls: Calls, key: str, if_revision: int | None, fence: FenceSource | None) -> Call[bool]:
    fields = _named("delete", key)
    operation = _write(fields, None, if_revision, fence) if if_revision != 0 and len(key) <= MAX_MERGED_BYTES else b""
    return Call(partial(calls.delete, key, if_revision, fence), operation, key, _deleted, True, _cluster(fence))


def increment(calls: Calls, key: str, by: int, ttl: float | None, fence: FenceSource | None) -> Call[int]:
    if not isinstance(by, int) or isinstance(by, bool):
        raise TypeError(f"by must be an int, not {type(by).__name__}")
    if not -MAX_NUMBER - 1 <= by <= MAX_NUMBER:
        raise ValueError("by must be a signed 64-bit integer")
    fields = _named("increment", key)
    fields["by"] = int(by)
    operation = _write(fields, ttl, None, fence) if len(key) <= MAX_MERGED_BYTES else b""
    return Call(partial(calls.increment, key, int(by), ttl, fence), operation, key, _value, True, _cluster(fence))


def _named(field: str, name: str) -> dict[str, Any]:
    if type(name) is str and name.isascii():
        return {field: name}
    return {f"{field}_b64": to_bytes(name)}


def _read(key: str, revision: int | None) -> bytes:
    fields = _named("get", key)
    if revision is not None:
        if not _is_number(revision, 1):
            return b""
        fields["revision"] = revision
    return _encode(fields) if len(key) <= MAX_MERGED_BYTES else b""


def _write(fields: dict[str, Any], ttl: float | None, if_revision: int | None, fence: FenceSource | None) -> bytes:
    if ttl is not None:
        if type(ttl) not in (int, float) or not 0 <= ttl <= MAX_NUMBER:
            return b""
        fields["ttl_seconds"] = ttl
    if if_revision is not None:
        if not _is_number(if_revision, 0):
            return b""
        fields["if_revision"] = if_revision
    if fence is not None:
        if not _is_number(token := getattr(fence, "token", 0), 1):
            return b""
        fields["fence"] = _named("name", fence.name) | {"token": token}
    return _encode(fields)


def _cluster(fence: FenceSource | None) -> str:
    return fence.cluster if isinstance(fence, LockEntry) else ""


def _is_number(value: object, least: int) -> bool:
    return type(value) is int and least <= value <= MAX_NUMBER


def _item(key: str, result: Result | None, _: Origin) -> Item | None:
    if result is None:
        return None
    value = result.value.encode() if isinstance(result.value, str) else base64.b64decode(result.value_b64)
    return Item(key, value, result.mod_revision, result.version, result.lease)


def _revision(_key: str, result: Result, _: Origin) -> int:
    return result.revision


def _deleted(_key: str, result: Result, _: Origin) -> bool:
    return result.deleted > 0


def _value(_key: str, result: Result, _: Origin) -> Any:
    return result.value
