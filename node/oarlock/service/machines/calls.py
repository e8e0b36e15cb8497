"""Runs the commands and queries of a custom state machine, for the HTTP API and for embedded members.

Running a command produces a `Result`, which `typed.call_encoding` converts to a value or an error. If a command raises
NotYet, its caller may wait until the command can succeed. When the state changes so that the command might now succeed,
the leader notifies this member. The member then submits the command again. Each attempt is a separate write, and the
caller's token is checked for each attempt.
"""

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Any, Final

from oarlock.codec import InvalidArguments
from oarlock.machine import Result, Status
from oarlock.machine.environment import Environment
from oarlock.machine.interface import Trees
from oarlock.machine.thread_reader import ThreadReader
from oarlock.runtime.custom.commands.coordinator import ExecutionCoordinator
from oarlock.runtime.custom.queries.jobs import Group, Outcome, QueryJob
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.service.auth import with_current_permissions
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.errors import ServiceError, invalid_argument
from oarlock.service.machines.query_views import PacedRows, QueryViews
from oarlock.service.types import PreparedWrite
from oarlock.typed import Machine, TypedMachine
from oarlock.typed.call_encoding import fingerprint_of, submitted_call
from oarlock.typed.calls import Call
from oarlock.typed.errors import VersionNotActive
from oarlock.typed.execution.timer_commands import TIMER_COMMANDS
from oarlock.typed.log_entries import Wait, decode_failure
from oarlock.typed.user_errors import contained_exits
from oarlock.typed.versions.active_version import ActiveVersion

MAX_WAIT_SECONDS: Final = 120.0
"""The maximum time that one request waits for a command that has raised NotYet.

A UUIDv7 idempotency key expires after five minutes, so this limit is well below that.
"""

RETRY_AFTER_SECONDS: Final = 1.0

LAST_ATTEMPT: Final = Wait("", 0, 0, 0)
"""Marks the last attempt of a call.

If this attempt raises NotYet, the leader stores that result under the idempotency key. If an earlier attempt was
delayed and reaches the leader afterward, it gets the stored result instead of being executed.
"""

type Attempt = Callable[[Wait | None], Awaitable[Result]]
type Sleep = Callable[[asyncio.Future[None], float], Awaitable[bool]]
"""A function that waits for a future, up to a deadline on the event loop's clock. It returns whether the future is
done."""


class MachineCalls:
    def __init__(self, consensus: Consensus, machine: TypedMachine) -> None:
        self.consensus, self.node, self.machine = consensus, consensus.node, machine
        self._active: tuple[Environment, int, ActiveVersion] | None = None

    # -- commands ---------------------------------------------------------------------------------------------------

    def prepare[T](
        self,
        context: RequestContext,
        call: Call,
        arguments: dict[str, Any],
        finish: Callable[[Result], T],
        wait: Wait | None = None,
    ) -> PreparedWrite[T]:
        """Encodes a command's name and arguments, so that the command can be proposed. Raises RequestError.

        The call is rejected if the client lacks permission for the command. It is also rejected if the cluster still
        runs an older version of the state machine class, and that version does not support the call.
        """
        context.caller.check_call(call.name)
        environment, key = self.node.environment, context.idempotency_key
        try:
            with contained_exits:
                encoded = None
                if call.name not in TIMER_COMMANDS and (active := self._active_version(environment)).is_older:
                    encoded = active.encode_call(call, arguments) if active.version else None
                payload = submitted_call(call, encoded or arguments, keyed=bool(key), wait=wait)
                fingerprint = fingerprint_of(call, arguments) if key else b""
        except VersionNotActive as error:
            raise ServiceError(
                error.code, error.message, retryable=True, retry_after_seconds=RETRY_AFTER_SECONDS
            ) from None
        except InvalidArguments as error:
            raise invalid_argument(f"invalid arguments for {call.name}: {error}") from None
        return PreparedWrite(payload, key, fingerprint, context.caller.number, finish)

    async def run(
        self, context: RequestContext, call: Call, arguments: dict[str, Any], wait: Wait | None = None
    ) -> Result:
        """Runs a command once. Raises RequestError or DeadlineExceeded."""
        context.caller = with_current_permissions(self.node, context.caller)  # The command may have waited.
        return await self.consensus.run(context, self.prepare(context, call, arguments, _unchanged, wait))

    async def repeat(self, attempt: Attempt, seconds: float, sleep: Sleep, order: int = 0) -> tuple[Result, int]:
        """Retries a command while it raises NotYet. Gives up after `seconds`, which may be infinite.

        Returns the result, and the command's position among the waiting commands. To keep that position in a later
        call, pass it as `order`. Raises RequestError, and any exception of `attempt` or `sleep`.

        When the time is up, the method makes one final attempt that does not wait for the state to change. Before the
        leader returns NOT_YET for that attempt, it confirms with a read barrier that its state is not stale. The
        earlier attempts need no read barrier.
        """
        node = self.node
        deadline, tickets = node.loop.time() + seconds, self._execution().tickets
        ticket, is_parked = tickets.open(), False
        try:
            while (remaining_seconds := min(deadline - node.loop.time(), MAX_WAIT_SECONDS)) > 0:
                wakeup, is_parked, wake_at = tickets.renew(ticket), True, node.loop.time() + remaining_seconds
                result = await attempt(Wait(node.node_id, ticket, int(remaining_seconds * 1000) + 1, order))
                if result.status != Status.NOT_YET:
                    is_parked = False
                    return result, order
                order = decode_failure(result.body).index
                tickets.park(ticket)
                self._check_may_wait()
                if not await sleep(wakeup, wake_at) and remaining_seconds < MAX_WAIT_SECONDS:
                    break
                self._check_may_wait()
        except RequestError as error:
            if error.code == "no_leader":
                tickets.wake_rest()
            raise
        finally:
            tickets.close(ticket, known_to_leader=is_parked)
        return await attempt(None), order

    def _check_may_wait(self) -> None:
        if (error := self.node.clients.rejection(Kind.STREAM)) is not None:
            raise error

    # -- queries ----------------------------------------------------------------------------------------------------

    def view(self, trees: Trees) -> Machine:
        """Returns a read-only instance of the state machine class, with its clock set to the present time.

        See `TypedMachine.view`.
        """
        return self.machine.view(trees, self._execution().now_ms(), self.node.host.wall_ms())

    def query_views(self, reader: ThreadReader) -> QueryViews:
        """Prepares a batch of queries. Raises RequestError or VersionNotActive."""
        create = self.machine.view_factory(reader.trees, self.now_ms(), self.node.host.wall_ms())
        return QueryViews(PacedRows(reader.trees, reader.lock), create)

    async def evaluate(self, group: Group, query: Callable[[Machine], Any], request: Hashable = None) -> Outcome:
        """Calls `query` with the applied state, in a thread. See `QueryJob` for `request`.

        The outcome's error is a RequestError, or any exception that `query` has raised.
        """
        future: asyncio.Future[Outcome] = self.node.loop.create_future()

        def on_done(outcome: Outcome) -> None:
            if not future.done():
                future.set_result(outcome)

        job = QueryJob(group, self.query_views, lambda views: query(views.create(views.rows)), on_done, request)
        self.node.queries.submit(job)
        try:
            return await future
        finally:
            job.is_canceled = True

    def now_ms(self) -> int:
        """Returns the current cluster time, which is the cluster's replicated clock, in milliseconds."""
        return self._execution().now_ms()

    def _execution(self) -> ExecutionCoordinator:
        execution = self.node.active_driver().execution
        assert execution is not None, "the member runs a custom state machine"
        return execution

    def _active_version(self, environment: Environment) -> ActiveVersion:
        cached = self._active
        if cached is None or cached[0] is not environment or cached[1] != environment.class_version:
            with environment.reader() as trees:
                cached = self._active = (environment, environment.class_version, self.machine.active_version(trees))
        return cached[2]


def _unchanged(result: Result) -> Result:
    return result
