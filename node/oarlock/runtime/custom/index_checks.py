"""Gives a custom state machine the time to check its indexes, in short steps between the member's other work."""

import asyncio
from typing import Final

from oarlock.machine.execution import ExecutingMachine
from oarlock.runtime.context import Context
from oarlock.runtime.errors import RequestError
from oarlock.runtime.request_failures import lack_of_resources
from oarlock.runtime.state.state_file import StateFile

PAUSE_SECONDS: Final = 0.001


class IndexChecks:
    def __init__(self, context: Context, state: StateFile, machine: ExecutingMachine) -> None:
        self._context, self._state, self._machine = context, state, machine
        self._next_step: asyncio.TimerHandle | None = None
        self._is_stopped = False

    def schedule(self) -> None:
        """Call this method at every tick, and after entries have been applied."""
        if self._next_step is None and not self._is_stopped and self._machine.index_check_due:
            self._next_step = self._context.loop.call_later(PAUSE_SECONDS, self._step)

    def stop(self) -> None:
        self._is_stopped = True
        if self._next_step is not None:
            self._next_step.cancel()

    def _step(self) -> None:
        self._next_step = None
        if self._context.halted:
            return
        try:
            with self._state.environment.reader() as trees:
                self._machine.check_indexes(trees)
        except Exception as error:  # The reader reports any damage, and the next tick tries again.
            if isinstance(error, RequestError) or lack_of_resources(error) is not None:
                return
            raise
        self.schedule()
        if self._next_step is None:
            self._context.wake()  # A leader can now record the digests of its functions.
