"""Defines the objects through which embedded members and tests list, retry and discard failed timers."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Final

import msgspec

from oarlock.errors import Error
from oarlock.machine.interface import Trees
from oarlock.typed import inspection
from oarlock.typed.calls import Call
from oarlock.typed.definition import Machine
from oarlock.typed.execution.timer_commands import DISCARD, MAX_ID, RETRY, Handled, no_such_timer
from oarlock.typed.inspection import Json, RowPage
from oarlock.typed.rows.stored import StoredRows

PAGE_TIMERS: Final = 100
_END: Final = b"\xff"  # A page that starts here is empty, but still has the number of timers.


@dataclass(frozen=True)
class FailedTimer:
    """A timer whose command has failed.

    A failed timer keeps its key, and counts toward the limit on timers. It never blocks the activation of a class
    version. If the new version lacks its command or rejects its arguments, the timer's next attempt fails too.

    * `id`: identifies this failure. If the timer is retried and fails again, it gets a new ID.
    * `command`, `key`: the name of the command, and the timer's key or None.
    * `arguments`: the arguments in their JSON form, with secrets masked, or None if they exceed 64 KiB.
    * `error`: the class and the message of the last exception, shortened to 500 characters.
    * `attempts`: the number of times that the command has failed.
    * `failed_at`: the time of the last attempt.
    """

    id: int
    command: str
    key: str | None
    arguments: dict[str, Any] | None
    error: str
    attempts: int
    failed_at: datetime


class FailedTimers:
    """The attribute `failed_timers` of a `ThreadedMember` or a `LocalMember`."""

    def __init__(self, read: Callable[[bytes], RowPage], run: Callable[[Call, int | None, int], Handled]) -> None:
        self._read, self._run = read, run

    def count(self) -> int:
        """Returns the number of failed timers."""
        return self._read(_END).total

    def list(self) -> Iterator[FailedTimer]:
        """Yields the failed timers, oldest first. It reads them in pages, and yields at most the initial `count`."""
        page = self._read(b"")
        remaining = page.total  # This ends a loop that retries each timer, even if the timers fail again.
        while True:
            yield from map(_failed_timer, page.rows[:remaining])
            remaining -= len(page.rows)
            if page.next_row is None or remaining <= 0:
                return
            page = self._read(page.next_row)

    def retry(self, timer_id: int) -> None:
        """Makes a failed timer due now, without waiting for its command.

        Raises `Error` with the code `no_such_timer` if no failed timer has this ID.
        """
        _check_found(timer_id, self._run(RETRY, _checked_id(timer_id), 0))

    def discard(self, timer_id: int) -> None:
        """Permanently deletes a failed timer. Raises the same errors as `retry`."""
        _check_found(timer_id, self._run(DISCARD, _checked_id(timer_id), 0))

    def retry_all(self) -> int:
        """Retries all timers that have failed so far, and returns their number.

        The timers are handled in batches. If a batch other than the first fails, the `Error` has the outcome `unknown`.
        """
        return self._run_batches(RETRY)

    def discard_all(self) -> int:
        """Permanently deletes all timers that have failed so far, in batches, and returns their number."""
        return self._run_batches(DISCARD)

    def _run_batches(self, call: Call) -> int:
        batches = [self._run(call, None, 0)]
        with _partly_applied():
            while cursor := batches[-1].cursor:
                batches.append(self._run(call, None, cursor))
        return sum(batch.count for batch in batches)


class AsyncFailedTimers:
    """The attribute `failed_timers` of a `Member`. Its methods work like those of `FailedTimers`."""

    def __init__(
        self, read: Callable[[bytes], Awaitable[RowPage]], run: Callable[[Call, int | None, int], Awaitable[Handled]]
    ) -> None:
        self._read, self._run = read, run

    async def count(self) -> int:
        """Returns the number of failed timers."""
        return (await self._read(_END)).total

    async def list(self) -> AsyncIterator[FailedTimer]:
        """Yields the failed timers, oldest first. Use it with `async for`."""
        page = await self._read(b"")
        remaining = page.total
        while True:
            for row in page.rows[:remaining]:
                yield _failed_timer(row)
            remaining -= len(page.rows)
            if page.next_row is None or remaining <= 0:
                return
            page = await self._read(page.next_row)

    async def retry(self, timer_id: int) -> None:
        """Makes a failed timer due now, without waiting for its command."""
        _check_found(timer_id, await self._run(RETRY, _checked_id(timer_id), 0))

    async def discard(self, timer_id: int) -> None:
        """Permanently deletes a failed timer."""
        _check_found(timer_id, await self._run(DISCARD, _checked_id(timer_id), 0))

    async def retry_all(self) -> int:
        """Retries all timers that have failed so far, and returns their number."""
        return await self._run_batches(RETRY)

    async def discard_all(self) -> int:
        """Permanently deletes all timers that have failed so far, and returns their number."""
        return await self._run_batches(DISCARD)

    async def _run_batches(self, call: Call) -> int:
        batches = [await self._run(call, None, 0)]
        with _partly_applied():
            while cursor := batches[-1].cursor:
                batches.append(await self._run(call, None, cursor))
        return sum(batch.count for batch in batches)


def read_page(cls: type[Machine], trees: Trees, start: bytes) -> RowPage:
    return inspection.failed_timers(cls, StoredRows(trees), start, PAGE_TIMERS)


def _failed_timer(row: Json) -> FailedTimer:
    arguments = msgspec.json.decode(row["arguments"]) if "arguments" in row else None
    failed_at = datetime.fromtimestamp(row["failed_at_ms"] / 1000, UTC)
    return FailedTimer(row["id"], row["command"], row["key"], arguments, row["error"], row["attempts"], failed_at)


def _checked_id(timer_id: int) -> int:
    if type(timer_id) is not int:
        raise TypeError(f"pass the `id` of a failed timer, which is an int, not {type(timer_id).__name__}")
    if not 0 < timer_id <= MAX_ID:
        raise no_such_timer(timer_id)
    return timer_id


def _check_found(timer_id: int, handled: Handled) -> None:
    if not handled.count:
        raise no_such_timer(timer_id)


@contextmanager
def _partly_applied() -> Iterator[None]:
    """Corrects the outcome of an error that follows a successful batch (safety rule 8, write outcomes)."""
    try:
        yield
    except Error as error:
        error.outcome = "unknown"
        raise
