"""Stores timers as rows, so that they are part of every digest and backup.

A timer is therefore also created or removed atomically with the other changes of a command.

!timer 0x00 <due time> <command index> <number>    the Timer
!failed-timer 0x00 <ID>                            the Failure; the ID is the command index of the last attempt
!timer-key 0x00 <key>                              the row key of the pending or failed timer with that key
!periodic 0x00 <command name>                      the cluster time of the last run of a periodic command
"""

from collections.abc import Mapping
from datetime import datetime, timedelta
from typing import Any, Final

import msgspec
from msgspec import Struct

from oarlock.base.delays import Delay, delay_seconds, to_milliseconds
from oarlock.errors import Rejected
from oarlock.typed.calls import call_of
from oarlock.typed.command_context import Context
from oarlock.typed.errors import CannotStore
from oarlock.typed.keys import key_codec
from oarlock.typed.rows.buffer import ABSENT, RAW, Rows
from oarlock.typed.rows.source import FAILED_TIMERS, Changes, table_of
from oarlock.typed.versions.active_form import ActiveForm

TIMERS: Final = b"!timer\0"
TIMER_KEYS: Final = b"!timer-key\0"
PERIODIC: Final = b"!periodic\0"

MAX_TIMERS = 1_000_000  # This includes the failed timers. See safety rule 33 (bounded resources).
MAX_ATTEMPTS: Final = 1_000_000
MIN_RETRY_MS: Final = 10  # Each attempt of a timer is a write, so attempts must not follow each other immediately.


class Backoff(Struct, frozen=True, array_like=True, gc=False):
    """The stored form of a `Retry`."""

    attempts: int
    delay_ms: int
    max_delay_ms: int

    def pause_ms(self, failures: int) -> int:
        """Returns the time until the next attempt, after this number of failed attempts."""
        return min(self.delay_ms << min(failures - 1, 64), self.max_delay_ms)


class Retry:
    """Tells a timer to run its command again after a failure. Pass it to `Context.after` as `retry`.

    The command runs up to `attempts` times, including the first run. The first pause is `delay`, and each later pause
    is twice as long, up to `max_delay`. Each of the two is a number of seconds or a `timedelta`. By default,
    `max_delay` is one hour, or `delay` if that is longer. Raises `TypeError` or `ValueError` for an invalid argument.
    """

    def __init__(
        self, attempts: int, *, delay: float | timedelta = 1.0, max_delay: float | timedelta | None = None
    ) -> None:
        if type(attempts) is not int or not 1 <= attempts <= MAX_ATTEMPTS:
            raise ValueError(f"`attempts` must be an integer from 1 to {MAX_ATTEMPTS:,}, not {attempts!r}")
        delay_ms = _pause_ms(delay, "`delay`", MIN_RETRY_MS)
        max_delay_ms = max(delay_ms, 3_600_000) if max_delay is None else _pause_ms(max_delay, "`max_delay`", delay_ms)
        self._backoff = Backoff(attempts, delay_ms, max_delay_ms)


def _pause_ms(pause: Delay, subject: str, minimum_ms: int) -> int:
    if isinstance(pause, datetime):
        raise TypeError(f"{subject} must be a number of seconds or a timedelta, not datetime")
    pause_ms = to_milliseconds(delay_seconds(pause, 0, subject))
    if pause_ms < minimum_ms:
        raise ValueError(f"{subject} must be at least {minimum_ms / 1000} seconds, not {pause!r}")
    return pause_ms


class Timer(Struct, frozen=True, array_like=True, gc=False):
    """A pending timer, which will call the command `name` with the encoded `arguments`.

    If the user gave the timer a `key`, a row in the table TIMER_KEYS maps that key to the timer. `key_row` is the LMDB
    key of that row, or empty if the timer has no `key`. `backoff` and `failures` require cluster version 5.

    `removed_fields` names the fields that an activation could not delete, because its version could not decode the
    arguments. Only a timer that has failed survives such an activation.
    """

    name: str
    arguments: bytes
    key_row: bytes = b""
    backoff: Backoff | None = None
    failures: int = 0
    removed_fields: tuple[str, ...] = ()

    @property
    def key(self) -> str | None:
        return str(key_codec.decode(self.key_row[len(TIMER_KEYS) :])) if self.key_row else None

    def encode(self) -> bytes:
        is_extended = self.backoff is not None or self.failures
        return msgspec.msgpack.encode(self if is_extended else (self.name, self.arguments, self.key_row))


class Failure(Struct, frozen=True, array_like=True, gc=False):
    """A failed timer, with the error and the Unix time of its last attempt."""

    timer: Timer
    error: str
    wall_ms: int


decode_timer = msgspec.msgpack.Decoder(Timer).decode
decode_failed_timer = msgspec.msgpack.Decoder(Failure).decode


def pending_row(due_ms: int, index: int, number: int) -> bytes:
    return TIMERS + due_ms.to_bytes(8, "big") + index.to_bytes(8, "big") + number.to_bytes(4, "big")


def failed_row(timer_id: int) -> bytes:
    return FAILED_TIMERS + timer_id.to_bytes(8, "big")


def due_ms_of(row: bytes) -> int:
    return int.from_bytes(row[len(TIMERS) : len(TIMERS) + 8], "big")


def removal(row: bytes, data: bytes, timer: Timer) -> Changes:
    """Returns the changes that remove a stored timer."""
    return [(row, data, None), (timer.key_row, row, None)] if timer.key_row else [(row, data, None)]


def insertion(row: bytes, data: bytes, timer: Timer) -> Changes:
    """Returns the changes that store a timer in a new row. They must follow the `removal` of its previous row."""
    return [(row, None, data), (timer.key_row, None, row)] if timer.key_row else [(row, None, data)]


class TimerBuffer:
    """Starts and cancels the timers of one command or migration. It implements `command_context.Scheduler`."""

    def __init__(self, rows: Rows, form: ActiveForm, context: Context) -> None:
        self._rows, self._form, self._index, self._time_ms = rows, form, context.index, round(context._time * 1000)
        self._wall_time = context._wall_time
        self._count = 0

    def schedule(
        self, delay: Delay, command: object, arguments: tuple[Any, ...], named: Mapping[str, Any], key: str | None
    ) -> None:
        try:
            due_ms = self._time_ms + to_milliseconds(delay_seconds(delay, self._wall_time, "the delay of a timer"))
        except ValueError as error:
            raise CannotStore(str(error)) from error
        cls = self._form.active.cls
        call = call_of(cls._commands, command, f"a @command of {cls.__name__}")
        backoff = None
        if isinstance(retry := named.get("retry"), Retry):  # Any other value is an argument of the command.
            backoff, named = retry._backoff, {name: value for name, value in named.items() if name != "retry"}
        encoded = self._form.arguments(call, call.signature.bind(arguments, named))
        if key is not None:
            self.cancel(key)
        if self._rows.length(TIMERS) + self._rows.length(FAILED_TIMERS) >= MAX_TIMERS:
            raise Rejected(
                f"the limit of {MAX_TIMERS:,} pending and failed timers has been reached", code="too_many_timers"
            )
        self._count += 1
        row = pending_row(due_ms, self._index, self._count)
        timer = Timer(call.name, encoded, b"" if key is None else _key_row(key), backoff)
        self._rows.put(TIMERS, row, timer.encode(), RAW)
        if timer.key_row:
            self._rows.put(TIMER_KEYS, timer.key_row, row, RAW)

    def cancel(self, key: str) -> bool:
        key_row = _key_row(key)
        row = self._rows.get(key_row, RAW)
        if row is ABSENT:
            return False
        self._rows.put(table_of(row), row, ABSENT, RAW)
        self._rows.put(TIMER_KEYS, key_row, ABSENT, RAW)
        return True


def _key_row(key: str) -> bytes:
    if not isinstance(key, str):
        raise TypeError(f"the key of a timer must be a str, not {type(key).__name__}")
    row = TIMER_KEYS + key_codec.encode(key)
    if len(row) > key_codec.MAX_BYTES:
        raise key_codec.KeyTooLong(f"the key of a timer can have at most {key_codec.MAX_BYTES - 13} bytes")
    return row
