"""Keeps contending transactions from repeating each other's work. This module does no I/O.

Without it, every loser of a conflict would run again immediately, and each round would have a single winner.

* Within a client, the losers take turns in the order of their arrival. Each key has its own line, so transactions on
  unrelated keys never wait for each other. A transaction joins all its lines at once, so no wait is circular.
* A turn expires, so a slow transaction, or one that waits for a nested transaction, delays the next one only briefly.
* A transaction that loses during its turn probably competes with other clients, so it pauses for a random time.

Turns only save work. The comparisons of the commit keep transactions correct, whatever their order.
"""

import threading
import time
from collections import OrderedDict
from collections.abc import Collection, Iterator
from typing import Self

from oarlock.client.retries import jittered
from oarlock.client.txn_buffer import TxnBuffer

TURN_SECONDS = 1.0
LONGEST_PAUSE_SECONDS = 0.5


class _Line:
    def __init__(self, now: float) -> None:
        self.turns: OrderedDict[Turn, None] = OrderedDict()
        self.moved_at = now


class Turns:
    """The lines of one client in one process, or on one event loop."""

    def __init__(self) -> None:
        self.lines: dict[str, _Line] = {}
        self._mutex = threading.RLock()  # A signal handler may run a transaction.

    def join(self, turn: Turn, keys: Collection[str], now: float) -> None:
        with self._mutex:
            for key in keys:
                self.lines.setdefault(key, _Line(now)).turns[turn] = None

    def leave(self, turn: Turn, keys: Collection[str], now: float) -> None:
        with self._mutex:
            for key in keys:
                if (line := self.lines.get(key)) is None or turn not in line.turns:
                    continue
                was_first = next(iter(line.turns)) is turn
                line.turns.pop(turn, None)
                if not line.turns:
                    self.lines.pop(key, None)
                elif was_first:
                    line.moved_at = now
                    next(iter(line.turns)).wake()

    def has(self, turn: Turn, keys: Collection[str]) -> bool:
        """Returns True if `turn` is still in one of these lines."""
        return any((line := self.lines.get(key)) is not None and turn in line.turns for key in keys)

    def seconds_to_wait(self, turn: Turn, keys: Collection[str], now: float) -> float:
        """Ends expired turns. Returns 0 if nobody is ahead of `turn`, and otherwise the time until the next expiry."""
        with self._mutex:
            for key in keys:
                while (
                    (line := self.lines.get(key))
                    and turn in line.turns
                    and (first := next(iter(line.turns))) is not turn
                ):
                    if (seconds := line.moved_at + TURN_SECONDS - now) > 0:
                        return seconds
                    self.leave(first, [key], now)
            return 0.0


class Turn:
    """The position of one call of a transaction function. Use it in a `with` block.

    The methods yield numbers of seconds. The caller sleeps for each of them, or until `wake` is called.
    """

    def __init__(self, turns: Turns) -> None:
        self._turns = turns
        self._keys: Collection[str] = ()
        self._losses = 0
        self._run_started_at = time.monotonic()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        if self._keys:
            self._turns.leave(self, self._keys, time.monotonic())

    def wake(self) -> None:
        raise NotImplementedError

    def before_commit(self, draft: TxnBuffer) -> Iterator[float]:
        """Keeps a new transaction from overtaking those that are waiting, which could otherwise lose forever."""
        if self._turns.lines and not self._keys and draft.written:
            keys = _contended_keys(draft)
            if any(key in self._turns.lines for key in keys):
                yield from self._take_turn(keys)

    def after_conflict(self, draft: TxnBuffer) -> Iterator[float]:
        run_seconds = time.monotonic() - self._run_started_at
        self._losses += 1
        if self._losses > 1:
            until = time.monotonic() + jittered(
                min(run_seconds * 2 ** min(self._losses - 1, 20), LONGEST_PAUSE_SECONDS)
            )
            while (seconds := until - time.monotonic()) > 0:
                yield seconds
        if not self._turns.has(self, self._keys):
            yield from self._take_turn(_contended_keys(draft))
        self._run_started_at = time.monotonic()

    def _take_turn(self, keys: Collection[str]) -> Iterator[float]:
        self._keys = keys
        self._turns.join(self, keys, time.monotonic())
        while seconds := self._turns.seconds_to_wait(self, keys, time.monotonic()):
            yield seconds


def _contended_keys(draft: TxnBuffer) -> Collection[str]:
    """Prefers the keys that were both read and written, because unrelated transactions may read the same setting."""
    return draft.read.keys() & draft.written.keys() or set(draft.read)
