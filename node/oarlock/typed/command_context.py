"""Defines `Context`, through which commands and queries access the time, a unique ID, random numbers and timers."""

import secrets
from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from hashlib import blake2b
from random import Random
from typing import Any, Protocol
from uuid import UUID

from oarlock.base.delays import Delay


class Scheduler(Protocol):
    def schedule(
        self, delay: Delay, command: object, arguments: tuple[Any, ...], named: Mapping[str, Any], key: str | None
    ) -> None: ...
    def cancel(self, key: str) -> bool: ...


class Context:
    """Gives a command or query the time, a sequence number, random numbers and timers. Use it as `self.context`.

    `version` is the version of the class that is active in the cluster. During a rolling update, it can be lower than
    `Machine.version`.
    """

    __slots__ = (
        "_index",
        "_is_repeatable",
        "_random",
        "_scheduler",
        "_seed",
        "_time",
        "_uuids",
        "_wall_time",
        "_was_counted",
        "_was_timed",
        "version",
    )

    def __init__(self, index: int, time: float, wall_time: float, version: int, seed: str | None) -> None:
        """With a `seed`, all random values are repeatable. Without one, they come from a secret of this call."""
        self._index, self._time, self._wall_time, self.version = index, time, wall_time, version
        self._seed, self._is_repeatable, self._uuids = seed, seed is not None, 0
        self._random: Random | None = None
        self._scheduler: Scheduler | None = None
        self._was_timed = False  # whether the result may change although no row changes
        self._was_counted = False  # whether a query's result may change with every command

    @property
    def time(self) -> float:
        """The cluster time in seconds. It starts at 0 when the cluster is created.

        Use it for durations and expiry. It is not Unix time, and it stands still while the cluster is down. It never
        decreases from one command to the next. A query sees an estimate, which can decrease after a leader change.
        """
        self._was_timed = True
        return self._time

    @property
    def wall_time(self) -> float:
        """The Unix time in seconds on the member that runs the command or query. It may jump in either direction."""
        self._was_timed = True
        return self._wall_time

    @property
    def index(self) -> int:
        """The sequence number of this command, which increases with each command and can serve as a unique ID.

        It is not the log index. In a query, it is the number of the last applied command.

        After a restore from a backup, it jumps to a very large number, so store it as a 64-bit integer.
        """
        self._was_counted = True
        return self._index

    @property
    def random(self) -> Random:
        """A random number generator with a new secret seed for each call. In `LocalMember`, it is repeatable.

        Many outputs of one call reveal its other outputs, so create secrets with `uuid` or the module `secrets`.
        """
        self._was_counted = True
        if self._random is None:
            self._random = Random(self._get_seed())
        return self._random

    def uuid(self) -> UUID:
        """Returns a new version 4 UUID, which cannot be guessed. In `LocalMember`, it is repeatable."""
        if self._is_repeatable:
            return UUID(int=self.random.getrandbits(128), version=4)
        self._was_counted = True
        self._uuids += 1
        digest = blake2b(b"%d" % self._uuids, key=self._get_seed().encode(), digest_size=16).digest()
        return UUID(bytes=digest, version=4)

    def _get_seed(self) -> str:
        if self._seed is None:
            self._seed = secrets.token_hex(32)
        return self._seed

    def _rewind(self) -> None:
        """Lets a second run of the command get the same random values."""
        self._random, self._uuids = None, 0

    def after(
        self,
        delay: float | timedelta | datetime,
        command: Callable[..., Any],
        /,
        *arguments: Any,
        key: str | None = None,
        **named: Any,
    ) -> None:
        """Starts a timer that runs `command` with these arguments after a delay in cluster time.

            self.context.after(30, Seats.release, seat, key=f"hold/{seat}")

        `delay` is a number of seconds, a `timedelta`, or a `datetime` with a time zone. A `datetime` is converted to a
        duration immediately, by subtracting `wall_time`.

        The timer is created only if the current command succeeds. It takes effect exactly once, and never early. If it
        has a `key`, it replaces any pending or failed timer with that key, and `cancel` can remove it.

        If the timer's command raises an unexpected exception, the timer is kept as a failed timer, which an
        administrator can retry or discard. To retry automatically first, add an argument such as `retry=Retry(5)`.
        `NotYet` without a delay counts as such an exception, and so does a rejection by Oarlock itself, such as
        `unique_violation`. A timer that exceeds the time limit is kept without automatic retries.

        If the command has its own parameter named `key` or `retry`, pass that argument by position.

        Raises `TypeError` if the arguments do not match the command, or if this method is called in a query. Raises
        `ValueError` for a `datetime` without a time zone, and `Rejected` with the code `too_many_timers` if 1,000,000
        timers are pending or failed.
        """
        self._timers().schedule(delay, command, arguments, named, key)

    def cancel(self, key: str) -> bool:
        """Cancels the pending or failed timer with this key. Returns False if there is no such timer.

        The cancellation takes effect only if the current command succeeds.
        """
        return self._timers().cancel(key)

    def _timers(self) -> Scheduler:
        if self._scheduler is None:
            raise TypeError(
                "only a command or a migration can start or cancel a timer, and every member must run a version of"
                " Oarlock that supports timers"
            )
        return self._scheduler
