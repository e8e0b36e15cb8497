"""Shows the tables, values and timers of a custom state machine to administrators, and resolves failed timers.

Other callers can read the state only through the queries that their token allows. Each read is linearizable, and runs
within one iteration of the event loop, as safety rule 25 (short read transactions) requires.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from oarlock.machine import Status
from oarlock.service.context import RequestContext
from oarlock.service.errors import ServiceError, error_for, invalid_argument
from oarlock.service.machines.calls import MachineCalls
from oarlock.service.types import LINEARIZABLE
from oarlock.typed import inspection
from oarlock.typed.calls import Call
from oarlock.typed.execution.timer_commands import Handled, no_such_timer
from oarlock.typed.inspection import Json, RowPage
from oarlock.typed.rows.stored import StoredRows


class MachineState:
    def __init__(self, calls: MachineCalls) -> None:
        self._calls, self._cls = calls, calls.machine.cls

    async def tables(self, context: RequestContext) -> list[Json]:
        async with self._rows(context) as source:
            return inspection.tables(self._cls, source)

    async def rows(self, context: RequestContext, name: str, start: bytes, key: bytes | None, limit: int) -> RowPage:
        """Returns a page of rows of the table `name`.

        The page starts at the row key `key`, which is given as JSON. If `key` is None, the page starts at `start`,
        which is a row key in the binary encoding of the state file.
        """
        async with self._rows(context) as source:
            if (field := self._cls._fields.get(name)) is None:
                field_names = ", ".join(self._cls._fields) or "none"
                raise ServiceError(
                    "no_such_table", f"the state machine has no such table or value; available: {field_names}"
                )
            try:
                start = start if key is None else inspection.encoded_key(field, key)
            except ValueError as error:
                raise invalid_argument(f"start must be a key of {name}, written as JSON: {error}") from None
            return inspection.rows(field, source, start, limit)

    async def timers(self, context: RequestContext, start: bytes, limit: int) -> tuple[RowPage, list[Json]]:
        """Returns a page of the pending timers, and all periodic commands."""
        async with self._rows(context) as source:
            now_ms = self._calls.now_ms()
            periodic = list(inspection.periodic_commands(self._cls, source, now_ms))
            return inspection.timers(self._cls, source, now_ms, start, limit), periodic

    async def failed_timers(self, context: RequestContext, start: bytes, limit: int) -> RowPage:
        async with self._rows(context) as source:
            return inspection.failed_timers(self._cls, source, start, limit)

    async def run_timer_command(
        self, context: RequestContext, call: Call, timer_id: int | None, cursor: int
    ) -> Handled:
        """Retries or discards one failed timer, or the next batch of all failed timers if `timer_id` is None."""
        context.caller.check_admin()
        result = await self._calls.run(context, call, {"timer_id": timer_id, "cursor": cursor})
        if result.status != Status.OK:
            raise error_for(result)
        handled: Handled = call.signature.decode_result(result.body)
        if timer_id is not None and not handled.count:
            raise ServiceError("no_such_timer", no_such_timer(timer_id).message)
        return handled

    @asynccontextmanager
    async def _rows(self, context: RequestContext) -> AsyncIterator[StoredRows]:
        context.caller.check_admin()
        await self._calls.consensus.wait_until_fresh(context, LINEARIZABLE)
        with self._calls.node.environment.reader() as trees:
            yield StoredRows(trees)
