"""Reads, writes or deletes any number of keys, in consecutive batches. This module does no I/O."""

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from oarlock.client import operations
from oarlock.client.batches import MAX_BYTES, Batch, BatchSupport, Outcome
from oarlock.client.calls import Calls, FenceSource, conditions
from oarlock.client.encoding import to_bytes
from oarlock.client.operations import ALONE, Call
from oarlock.client.pages import KeyInfo
from oarlock.client.responses import Item, is_temporary
from oarlock.client.retries import Steps
from oarlock.client.txn_buffer import TxnBuffer
from oarlock.errors import BulkError, Error, Lost

MAX_CALLS = 1000  # the members' limit for one batch


class Bulk:
    """The methods check all keys and values before they send anything."""

    def __init__(self, client: Calls, support: BatchSupport) -> None:
        self._client, self._support = client, support

    def get(self, keys: Iterable[str]) -> Steps[list[Item | None]]:
        names, snapshot = _checked_keys(keys), TxnBuffer()
        unread = list(dict.fromkeys(names))[::-1]
        while unread:
            group = next(self._groups(operations.read_into(self._client, snapshot, key) for key in reversed(unread)))
            del unread[-len(group) :]
            outcomes = _new_outcomes(group)
            # The batch sends only one request, because a further request must name the revision of the first.
            yield from Batch(self._client, self._support, group).send()
            for call, outcome in zip(group, outcomes, strict=True):
                if outcome.error is not None:
                    raise outcome.error
                if not outcome.is_done:
                    unread.append(call.key)
                elif outcome.result is ALONE:
                    yield from call.alone()
        return [snapshot.read[key] for key in names]

    def put(
        self, items: Mapping[str, str | bytes], lease: str, ttl: float | None, fence: FenceSource | None
    ) -> Steps[int]:
        if not isinstance(items, Mapping):
            raise TypeError(
                f"items must be a mapping from keys to values, not {type(items).__name__}; convert with dict()"
            )
        conditions(None, fence)
        keys, values = _checked_keys(items), [to_bytes(value) for value in items.values()]
        pairs = zip(keys, values, strict=True)
        calls = (operations.put(self._client, key, value, lease, ttl, None, fence) for key, value in pairs)
        return max((yield from self._write(keys, calls)), default=0)

    def delete(self, keys: Iterable[str], fence: FenceSource | None) -> Steps[int]:
        conditions(None, fence)
        names = list(dict.fromkeys(_checked_keys(keys)))
        return sum(
            (yield from self._write(names, (operations.delete(self._client, key, None, fence) for key in names)))
        )

    def _write[T](self, keys: Sequence[str], calls: Iterable[Call[T]]) -> Steps[list[T]]:
        """Returns the results. Stops sending after an error that the remaining keys would get too."""
        results: list[T] = []
        failures: dict[str, Error] = {}
        fatal: Error | None = None
        for group in self._groups(calls):
            outcomes = _new_outcomes(group)
            batch = Batch(self._client, self._support, group)
            while batch.has_callers():
                yield from batch.send()
            for call, outcome in zip(group, outcomes, strict=True):
                result, error = outcome.result, outcome.error
                if result is ALONE and fatal is not None:
                    error = _not_sent(fatal)
                elif result is ALONE:
                    try:
                        result = yield from call.alone()
                    except Error as failure:
                        error = failure
                if isinstance(error, Error):
                    failures[call.key] = error
                    fatal = fatal or (error if _is_fatal(error) else None)
                else:
                    results.append(result)
            if fatal is not None:
                failures |= dict.fromkeys(keys[len(results) + len(failures) :], _not_sent(fatal))
                break
        if failures:
            raise _summary(failures, len(keys))
        return results

    def _groups[T](self, calls: Iterable[Call[T]]) -> Iterator[list[Call[T]]]:
        """A call that cannot be merged forms a group of its own."""
        group: list[Call[T]] = []
        size = 0
        for call in calls:
            call_size = len(call.operation) if self._support.can_merge(call, time.monotonic()) else MAX_BYTES + 1
            if group and (len(group) == MAX_CALLS or size + call_size > MAX_BYTES):
                yield group
                group, size = [], 0
            group.append(call)
            size += call_size
        if group:
            yield group


def _new_outcomes(group: list[Call[Any]]) -> list[Outcome]:
    outcomes = [Outcome() for _ in group]
    for call, outcome in zip(group, outcomes, strict=True):
        call.waiter = outcome
    return outcomes


def _checked_keys(keys: Iterable[str]) -> list[str]:
    if isinstance(keys, (str, bytes)):
        raise TypeError("keys must be a collection of keys, such as a list, and not a single key")
    names = list(keys)
    for name in names:
        if isinstance(name, (Item, KeyInfo)):  # The advice of `to_bytes` would select a different key.
            raise TypeError(f"a key must be str or bytes, not {type(name).__name__}; pass its attribute `key`")
        to_bytes(name)
    return names


def _is_fatal(error: Error) -> bool:
    if error.status == 413:  # The outcome is unknown if a proxy has rejected the value, but smaller values can pass.
        return False
    return is_temporary(error) or isinstance(error, Lost) or error.outcome == "unknown" or error.status in (401, 404)


def _not_sent(cause: Error) -> Error:
    message = f"the write was not sent, because an earlier write failed: {cause.message}"
    return Error(message, code=cause.code, retryable=cause.retryable, status=cause.status)


def _summary(failures: dict[str, Error], total: int) -> BulkError:
    key, first = next(iter(failures.items()))
    is_unchanged = len(failures) == total and all(error.outcome == "not_applied" for error in failures.values())
    error = BulkError(
        f"{len(failures)} of {total} writes failed, as `failures` shows. The first is {key!r:.200}: {first}",
        code=first.code,
        outcome="not_applied" if is_unchanged else "unknown",
        retryable=all(error.retryable for error in failures.values()),
        status=first.status,
    )
    error.failures = failures
    return error
