"""Checks every record of an open state, in short steps (safety rule 50, record checks).

Each step uses its own read transaction (safety rule 25, short read transactions), and entries can be applied between
the steps. A pass checks every record that exists during the whole pass. See tree_check.py.

Details of safety rule 50 (record checks):

* The scrub reads two records for each one created ahead of it, so a pass ends under any load. A resumed pass omits the
  sum of the tree in which it resumes.
"""

from collections.abc import Callable

from oarlock.machine import applied_metadata, idempotency
from oarlock.machine.environment import Environment
from oarlock.machine.interruption import ReadInterrupted, interruptible, never
from oarlock.machine.tree_check import TreeWalk
from oarlock.machine.tree_handles import with_own_trees


class Scrub:
    """One pass over a state. Use it on the event loop, and run only one scrub of a state at a time.

    `start` is the `position` of an earlier scrub. The sum of the digests is not checked in the tree in which a pass
    resumes.
    """

    def __init__(self, environment: Environment, start: bytes = b"") -> None:
        self._environment = environment
        self._checks = (applied_metadata.CHECK, *idempotency.CHECKS, *environment.machine.tree_checks)
        if not start or start[0] >= len(self._checks):
            start = b"\0"
        self._number = start[0]
        self._walk = TreeWalk(self._checks[self._number], start[1:])

    @property
    def position(self) -> bytes:
        return bytes((self._number,)) + self._walk.position

    @property
    def is_behind(self) -> bool:
        """True if records are created ahead of the scrub faster than it reads. The next step should not be delayed."""
        return self._walk.sum is not None and self._walk.sum.backlog > 0

    def step(self, max_bytes: int, check_faults: Callable[[], None] = never) -> bool:
        """Checks about `max_bytes` of records. Returns True when the pass is complete, and raises RecordDamaged.

        Does nothing between the slices of an apply job, whose writes have been reported for the current position.
        """
        environment = self._environment
        if environment.is_applying:
            return False
        with environment.reader() as machine_trees:
            trees = with_own_trees(machine_trees)
            while self._number < len(self._checks):
                try:
                    max_bytes = interruptible(check_faults, self._walk.step, trees, max_bytes)
                except ReadInterrupted:  # The next step repeats these records, and finds more of them in memory.
                    max_bytes = 0
                environment.handles.report_writes_to(None if self._walk.is_done else self._walk.sum)
                if self._walk.is_done:
                    self._number += 1
                    self._walk = TreeWalk(self._checks[self._number % len(self._checks)])
                if max_bytes <= 0:
                    break
        return self._number == len(self._checks)
