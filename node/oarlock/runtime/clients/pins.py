"""Keeps revisions readable on this member while requests read them over several event loop iterations.

A compaction only advances the compaction revision, and each member deletes the compacted versions on its own schedule
(safety rule 24, non-blocking apply). A pin is a request's claim on a revision, and delays that deletion. Pins exist
only in the memory of one member.

    with node.pins.hold(revision) as pin:
        ...
        with pin.reader() as trees:  # Raises PinEnded.
            kv.get(trees, key, revision)

A pin cannot restore versions that have been deleted, and it does not check whether its revision is compacted. To reject
a compacted revision, check the revision with `Environment.reader` in the same event loop iteration that creates the
pin.

Details of safety rule 24 (non-blocking apply):

* A transaction pins before it is proposed, because a compaction can follow in the same entry. A pin ends after 60 s or
  when a snapshot replaces the state, and cannot bring back swept data. The read then continues until its revision is
  compacted.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from oarlock.machine.environment import Environment
from oarlock.machine.interface import PinnedTrees, Trees
from oarlock.runtime.errors import RequestError

MAX_PIN_SECONDS: Final = 60.0


class PinEnded(RequestError):
    """The revision that a request was reading is no longer protected from deletion.

    The error has the outcome `not_applied`, which refers only to the read. If the request wrote data before its read
    failed, the caller must tell the client about the write.
    """

    def __init__(self, why: str) -> None:
        super().__init__("timeout", f"the read could not be completed because {why}", retryable=True)


class Pin:
    """Keeps `revision` and all later revisions readable. Release it with `release` or by leaving its `with` block."""

    __slots__ = ("_deadline", "_pins", "lineage", "revision")

    def __init__(self, pins: Pins, revision: int) -> None:
        self.revision = revision
        self._pins = pins
        self.lineage = pins.environment().lineage
        self._deadline = pins.clock() + MAX_PIN_SECONDS

    def __enter__(self) -> Pin:
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    def release(self) -> None:
        self._pins.held.discard(self)

    @property
    def ended(self) -> bool:
        """Whether the pin has been released, has expired, or belongs to a state that is no longer in use."""
        try:
            self.check()
        except RequestError:
            return True
        return False

    def check(self) -> None:
        """Raises PinEnded if the pin has ended, or another RequestError if the member no longer serves requests."""
        pins = self._pins
        if pins.environment().lineage is not self.lineage:
            raise PinEnded("this member installed a snapshot in the meantime")
        if pins.clock() >= self._deadline:
            raise PinEnded(f"it took longer than {MAX_PIN_SECONDS:g} s")
        if self not in pins.held:
            raise PinEnded("its request has ended")

    def reader(self, *, optional: bool = False) -> AbstractContextManager[Trees]:
        """Like `Environment.reader`, but compacted revisions remain readable. Raises the errors of `check`.

        If `optional` is True and the pin has ended, the method returns an ordinary reader of the current state.
        """
        try:
            self.check()
        except PinEnded:
            if not optional:
                raise
            return self._pins.environment().reader()
        return self._pins.environment().reader(PinnedTrees)


class Pins:
    """Tracks the revisions that requests on this member have pinned (protected from deletion).

    `environment` returns the LMDB database that holds the state, or raises RequestError if the member cannot serve
    requests.
    """

    def __init__(self, environment: Callable[[], Environment], clock: Callable[[], float]) -> None:
        self.environment, self.clock = environment, clock
        self.held: set[Pin] = set()  # Each pin belongs to a request in progress, so the limits on requests apply.

    def hold(self, revision: int) -> Pin:
        """Pins a revision for at most MAX_PIN_SECONDS. Raises RequestError if the member cannot serve requests."""
        pin = Pin(self, revision)
        self.held.add(pin)
        return pin

    @property
    def lowest(self) -> int | None:
        """The lowest pinned revision, or None if no pin is active."""
        return min((pin.revision for pin in self.held if not pin.ended), default=None)
