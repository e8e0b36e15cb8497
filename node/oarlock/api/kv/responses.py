"""Between HTTP and the store: commands out of requests, answers out of results. Pure but for the reading.

A read asks the member for its state, opens a transaction and closes it, all in one turn of the loop (rule 25): after an
`await` another state may stand there, a snapshot's, and the one before it is closed.
"""

from __future__ import annotations

import base64
import re
from typing import Any

import msgspec

from oarlock import kv
from oarlock.api.http.auth import REPLACED
from oarlock.api.http.errors import ApiError
from oarlock.api.http.fast_path import Answer
from oarlock.api.http.header_bytes import ETAG_LINE, UNCACHED_JSON
from oarlock.kv import KeyValue, Page, encode_delete, encode_put, result_number
from oarlock.kv.commands import pack_number
from oarlock.kv.history import last_change, whole_from
from oarlock.kv.query import version_from
from oarlock.machine import Result, Status
from oarlock.runtime.node import Node

__all__ = [
    "check_revision",
    "check_version",
    "encode_delete",
    "encode_put",
    "envelope",
    "get",
    "json_key",
    "page",
    "refusal",
]

_REFUSALS: dict[int, tuple[int, str, bool, str]] = {
    Status.NOT_FOUND: (404, "key_not_found", False, "there is no such key"),
    Status.KEY_REUSED: (
        422,
        "idempotency_key_reused",
        False,
        "this Idempotency-Key was used for another request: use a new key for a new request",
    ),
    Status.KEYS_FULL: (
        429,
        "idempotency_full",
        True,
        "too many idempotency keys are remembered: try again in some seconds, or write without a key",
    ),
    Status.LEASE_NOT_FOUND: (404, "lease_not_found", False, "there is no such lease: it has ended, or never was"),
    Status.LEASE_EXISTS: (503, "lease_exists", True, "the number drawn for the lease is taken: try again"),
    Status.TOO_MANY_LEASES: (
        429,
        "too_many_leases",
        True,
        "there are 100,000 leases: revoke some, or wait for their end",
    ),
    Status.STALE_FENCE: (412, "stale_fence", False, "this token does not hold the lock: stop what you do under it"),
    Status.UNAUTHORIZED: (401, "unauthenticated", False, "this token is not known: it has expired, or was revoked"),
    Status.REPLACED: (503, "rights_changed", True, REPLACED),
    Status.FORBIDDEN: (403, "forbidden", False, "this token may not do that: the lease belongs to others"),
    Status.TOKEN_EXISTS: (409, "token_exists", False, "there is a token of that name: revoke it, or take another name"),
    Status.TOO_MANY_TOKENS: (429, "too_many_tokens", False, "there are 10,000 tokens: revoke some"),
    Status.INVALID: (400, "invalid_argument", False, "the store does not accept this command"),
}


def check_version(node: Node) -> None:
    """Raises ApiError (503) as long as a member runs a version without leases, locks and tokens (rule 34)."""
    if node.environment.cluster_version < 2:
        why = "every member must run version 0.2 first: update the others, and try again"
        raise ApiError(503, "version_not_in_force", why, retryable=True, headers=[(b"retry-after", b"5")])


def get(node: Node, key: bytes, revision: int | None) -> KeyValue | None:
    """The key now, or as it was at `revision`. Raises ApiError (400, 410) for a revision that cannot be read, and
    Refused for a member that has no state."""
    environment = node.working().environment
    if revision is None and environment.shared is not None:  # one of many reads that a round has confirmed
        return version_from(environment.shared, key, b"")
    with environment.reader() as trees:
        try:
            return kv.get(trees, key, revision)
        except kv.RevisionUnavailable as e:
            raise unavailable(e) from None


def page(
    node: Node,
    prefix: bytes,
    after: bytes,
    limit: int,
    *,
    keys_only: bool = False,
    count_only: bool = False,
    revision: int | None = None,
) -> Page:
    """One page of a list, at most as long as one turn of the loop may take. Raises as `get`."""
    with node.environment.reader() as trees:
        try:
            return kv.list_page(trees, prefix, after, limit, keys_only, count_only, revision)
        except kv.RevisionUnavailable as e:
            raise unavailable(e) from None


def check_revision(node: Node, revision: int) -> None:
    """Raises as a read at `revision` would."""
    with node.environment.reader() as trees:
        try:
            kv.check_revision(trees, revision)
        except kv.RevisionUnavailable as e:
            raise unavailable(e) from None


def has_changed(node: Node, key: bytes, seen: int) -> bool:
    """Has the key been written or deleted after the revision `seen`? Who has seen nothing (0) waits until it exists.
    Of a key that does not exist, and whose history is gone, nobody knows: yes."""
    with node.environment.reader() as trees:
        revision, deleted = last_change(trees, key)
        if revision and not deleted:
            return revision > seen
        return seen > 0 and (revision > seen or seen < whole_from(trees) - 1)


def unmatched(current: int, revision: int) -> ApiError:
    """A condition that does not hold. `current`: the key's revision, 0 if there is none."""
    return refusal(Result(Status.PRECONDITION, revision, pack_number(current)))


def refusal(result: Result) -> ApiError:
    """The problem that a command's result is, where it is none of the results that a call expects."""
    status = result.status
    if status == Status.PRECONDITION:
        current = result_number(result.body)
        detail = f"the key is at revision {current}" if current else "there is no such key"
        return ApiError(
            412,
            "precondition_failed",
            f"the condition does not hold: {detail}",
            extra={"current_mod_revision": current},
            revision=result.revision,
        )
    if status == Status.KEY_EXPIRED:
        return _expired(result_number(result.body) // 1000)
    if status in _REFUSALS:
        http_status, code, retryable, detail = _REFUSALS[status]
        headers = [(b"retry-after", b"5")] if http_status == 429 else None
        return ApiError(http_status, code, detail, retryable=retryable, headers=headers, revision=result.revision)
    detail = f"the store answered with a status that this member does not know ({status}): upgrade it"
    return ApiError(500, "unknown_status", detail, outcome="unknown")


def _expired(seconds: int) -> ApiError:
    """`seconds`: how old the key is by the leader's clock; 0 if a leader of an earlier version does not tell."""
    hours, minutes = divmod(seconds // 60, 60)
    days, hours = divmod(hours, 24)
    parts = [f"{number} {unit}" for number, unit in ((days, "d"), (hours, "h"), (minutes, "min")) if number]
    age = " ".join(parts) or "more than 5 min"
    detail = (
        f"this Idempotency-Key was made {age} ago by the leader's clock, and keys are remembered for 5 min: whether its"
        " write was applied is not known, so read before you write again. If the key is new, a clock is wrong: that of"
        f" the client which made it is {age} behind the leader's"
    )
    return ApiError(
        409,
        "idempotency_expired",
        detail,
        outcome="unknown",
        extra={"key_age_seconds": seconds} if seconds else None,
    )


_PLAIN = re.compile(rb"[\w.~:@/-]+")
"""What JSON and HTTP write as it is; \\w are ASCII's letters, digits and _."""

LEASE_LINE = b"oarlock-lease: %x\r\n"
_PUT_LINES = UNCACHED_JSON + ETAG_LINE + b"oarlock-version: %d\r\n"
_PUT_STATUS = {int(Status.CREATED): 201, int(Status.OK): 200}


def put_answer(key: bytes, result: Result, lease: int = 0) -> Answer:
    status = _PUT_STATUS.get(result.status)
    if status is None:
        raise refusal(result)
    revision = result.revision
    version = result_number(result.body)
    body = b'{%s,"revision":%d,"version":%d}' % (json_key(key), revision, version)
    lines = _PUT_LINES % (revision, version)
    if lease:
        body = b'%s,"lease":"%x"}' % (body[:-1], lease)
        lines += LEASE_LINE % lease
    return status, lines, body, revision


def json_key(key: bytes) -> bytes:
    """`"key":"…"`, or `"key_b64":"…"` for a key that is not UTF-8: a member of a JSON object."""
    if _PLAIN.fullmatch(key):
        return b'"key":"%s"' % key
    name, text = text_or_base64("key", key)
    return b'"%s":%s' % (name.encode(), msgspec.json.encode(text))


def text_or_base64(name: str, value: bytes) -> tuple[str, str]:
    """A member of a JSON object: as text if it is UTF-8, else as `NAME_b64`."""
    try:
        return name, value.decode("utf-8")
    except UnicodeDecodeError:
        return f"{name}_b64", base64.b64encode(value).decode()


def envelope(item: KeyValue, *, with_value: bool = True) -> dict[str, Any]:
    """A key as JSON: `key` and `value` as text if they are UTF-8, else `key_b64` and `value_b64`."""
    name, text = text_or_base64("key", item.key)
    body: dict[str, Any] = {name: text}
    if with_value:
        name, text = text_or_base64("value", item.value)
        body[name] = text
    body["create_revision"] = item.create_revision
    body["mod_revision"] = item.mod_revision
    body["version"] = item.version
    if item.lease:
        body["lease"] = f"{item.lease:x}"
    return body


def unavailable(error: kv.RevisionUnavailable) -> ApiError:
    if isinstance(error, kv.Compacted):
        return ApiError(410, "compacted", str(error), extra={"compact_revision": error.floor})
    current = error.current if isinstance(error, kv.FutureRevision) else 0
    return ApiError(400, "future_revision", str(error), extra={"current_revision": current})
