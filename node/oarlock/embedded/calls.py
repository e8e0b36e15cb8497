"""Runs the commands, queries and reads of an embedded member, on the member's event loop.

This is the only module of the package that encodes calls and decodes results. One timeout covers all attempts of a
call, and `retries.py` decides whether there is another attempt.

The view that `Member.read` returns is backed by an LMDB read transaction, and LMDB cannot reuse old pages while that
transaction might still read them. A long transaction would therefore make the state file grow. To uphold safety rule 25
(short read transactions), the view closes automatically in the next iteration of the event loop. A read after an
`await` raises an error, which explains that the view is closed.
"""

import asyncio
import contextlib
import random
import re
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from types import TracebackType
from typing import Any, cast

from oarlock.base.event_logging import log
from oarlock.base.wait_time import checked_wait
from oarlock.client.retries import uuid7
from oarlock.embedded.node_runner import NodeRunner, public_error, public_errors
from oarlock.embedded.retries import KeyBudget, KeySequence, WriteAttempts, is_temporary
from oarlock.errors import Error, MachineError, NotYet, Rejected
from oarlock.machine import Result, Status
from oarlock.machine.environment import Environment
from oarlock.machine.errors import is_damage
from oarlock.machine.idempotency import uuid7_ms
from oarlock.machine.interface import Trees
from oarlock.machine.shared_transaction import Reader
from oarlock.raft.types import NOBODY
from oarlock.runtime.custom.queries.jobs import Group
from oarlock.runtime.errors import DamagedState, RequestError, no_leader, unknown_outcome
from oarlock.runtime.node import Node
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.machines.calls import LAST_ATTEMPT, MAX_WAIT_SECONDS, MachineCalls
from oarlock.typed import Machine, failed_timers
from oarlock.typed.call_encoding import bound_arguments, call_of, not_yet_error, query_of, value_of
from oarlock.typed.calls import Call
from oarlock.typed.errors import VersionNotActive
from oarlock.typed.execution.timer_commands import Handled
from oarlock.typed.inspection import RowPage
from oarlock.typed.log_entries import Wait
from oarlock.typed.user_errors import describe, is_a

FIRST_PAUSE_SECONDS = 0.02
LAST_PAUSE_SECONDS = 0.5
# A retry starts only if this much time is left, because an interrupted attempt has an unknown outcome.
LAST_ATTEMPT_SECONDS = 0.5
CHECK_SECONDS = 0.25  # how often a pending command checks whether the leader has changed
_KEY = re.compile(r"[!-~]{1,255}")


VIEW_CLOSED = (
    "this view of the state is closed; read it only inside `async with member.read()`, and do not `await` there"
)


def checked_key(key: str) -> str:
    """Returns `key`, or raises ValueError if it is not a valid idempotency key."""
    if not isinstance(key, str) or not _KEY.fullmatch(key):
        raise ValueError("an idempotency key must be a str of 1 to 255 visible ASCII characters, ideally a UUIDv7")
    return key


def checked_keyed_wait(key: str, seconds: float) -> float:
    """Validates the wait time of a command with the idempotency key `key`, and returns `seconds` unchanged.

    Raises ValueError if `seconds` is not a valid wait time, or if `key` might expire during the wait.
    """
    if checked_wait(seconds) > MAX_WAIT_SECONDS and uuid7_ms(key) is not None:
        raise ValueError(
            f"a command with a UUIDv7 idempotency key can wait for at most {MAX_WAIT_SECONDS:g} s, because the key"
            " could expire during a longer wait; wait without `once`, or use a different kind of key"
        )
    return seconds


@dataclass(slots=True)
class _Command:
    """The state of one `do` call.

    `key` is the idempotency key that the caller gave, if any. `until` is the time at which the call stops waiting for a
    command that raises `NotYet`.
    """

    call: Call
    arguments: dict[str, Any]
    key: str
    until: float
    was_submitted: bool = False
    undecided: WriteAttempts | None = None  # attempts with the caller's key that may still take effect
    value: Any = None  # the return value, once the command has succeeded

    def final_error(self, error: Error) -> Error:
        """Returns the error to raise to the caller.

        If an earlier attempt of the command could still take effect, the returned error has the outcome `unknown`.
        """
        return error if self.undecided is None else self.undecided.final_error(error)


class Calls:
    """The commands, queries and reads of one member."""

    def __init__(self, runner: NodeRunner) -> None:
        self._runner = runner
        self._budget = KeyBudget()
        self._keys = KeySequence(uuid7)
        self._watchdogs = _Watchdogs()
        self._machine_calls: MachineCalls | None = None

    def _service(self) -> MachineCalls:
        if self._machine_calls is None:
            self._machine_calls = MachineCalls(
                Consensus(self._runner.running_node(), self._runner.timeout), self._runner.machine
            )
        return self._machine_calls

    # -- commands -----------------------------------------------------------------------------------------------------

    async def do(
        self,
        key: str,
        command: Callable[..., Any],
        arguments: tuple[Any, ...],
        named: dict[str, Any],
        wait_seconds: float = 0.0,
    ) -> Any:
        """Runs a command and returns its result.

        `key` is the caller's idempotency key. If it is empty, this method generates a key, unless the limit on
        generated keys has been reached (see `KeyBudget`).
        """
        call = call_of(self._runner.machine.cls, command)
        timer = _Timer(max(self._runner.timeout, wait_seconds))
        pending = _Command(call, bound_arguments(call, arguments, named), key, timer.now() + wait_seconds)
        node = await self._runner.in_cluster(timer.deadline)
        if not wait_seconds:
            result = await self._submit(node, pending, None, timer)
        else:
            result = await self._wait(node, pending, timer)
        if result.status == Status.NOT_YET:
            raise pending.final_error(not_yet_error(result))
        return pending.value

    async def _wait(self, node: Node, command: _Command, timer: _Timer) -> Result:
        def attempt(wait: Wait | None) -> Awaitable[Result]:
            return self._submit(node, command, wait, _Timer(max(self._runner.timeout, command.until - timer.now())))

        async def sleep(woken: asyncio.Future[None], deadline: float) -> bool:
            if command.until - timer.now() <= self._runner.timeout:
                # The wait is no longer than any other call may take.
                return await _sleep(woken, deadline)
            try:
                with self._runner.until_draining(lambda: None if woken.done() else woken.set_result(None)):
                    return await _sleep(woken, deadline)
            except Error as error:
                raise command.final_error(error) from None

        while True:
            try:
                self._node_with_leader()
                return (await self._service().repeat(attempt, command.until - timer.now(), sleep))[0]
            except RequestError as error:  # The member is stopping, or has reached its limit on waiters.
                raise command.final_error(public_error(error)) from None
            except Error as error:
                if command.was_submitted or not is_temporary(error) or not await timer.pause(node):
                    raise

    async def _submit(self, node: Node, command: _Command, wait: Wait | None, timer: _Timer) -> Result:
        """Proposes the command, with retries, until its result is OK or NOT_YET. Raises Error for any other result."""
        command.was_submitted = True
        records = node.driver.environment.idempotency_records if node.driver is not None else 0
        automatic = not command.key and self._budget.allows(records, timer.now())
        attempts = WriteAttempts(
            self._keys.next(timer.now()) if automatic else command.key,
            automatic=automatic,
            now=timer.now(),
            may_be_applied=command.undecided is not None,
        )
        not_yet: Result | None = None
        while True:
            try:
                result = await self._propose(command, wait if not_yet is None else LAST_ATTEMPT, attempts, timer)
                if result.status != Status.NOT_YET:
                    command.value = value_of(command.call, result)
                elif attempts.may_be_applied and attempts.automatic:
                    # The next attempt stores NotYet under the key, so that the earlier attempts cannot take effect.
                    not_yet = result
                    continue
                elif attempts.may_be_applied:
                    # NotYet is not stored under the caller's own key, because the caller must be able to reuse that
                    # key.
                    command.undecided = attempts
                return result
            except Error as error:
                if not_yet is not None and error.code == NotYet.code:
                    return not_yet
                key = attempts.key
                should_retry = attempts.record_failure(error)
                if should_retry and attempts.key != key and timer.remaining_seconds() > 0:
                    not_yet = None
                    continue  # Only the automatic key was rejected, so the command is retried without a pause.
                if not should_retry or not await timer.pause(node) or attempts.is_too_late(timer.now()):
                    raise attempts.final_error(error) from None

    async def _propose(self, command: _Command, wait: Wait | None, attempts: WriteAttempts, timer: _Timer) -> Result:
        """Proposes the command once, and waits for its result. Raises Error if no result arrives."""
        node, key = self._node_with_leader(), attempts.key
        with public_errors():
            context = RequestContext(idempotency_key=key)
            write = self._service().prepare(context, command.call, command.arguments, lambda result: result, wait)
        future = node.propose(write.payload, key, write.fingerprint)
        watchdog = _Watchdog(node, future, timer, has_key=bool(key))
        self._watchdogs.add(watchdog, timer)
        try:
            result = await future
        except RequestError as error:
            raise public_error(error) from None
        finally:
            self._watchdogs.discard(watchdog)
        if result.status == Status.NO_VERSION:
            reason = "the state machine is still starting; retry shortly"
            raise Error(reason, code="not_ready", retryable=True, status=503)
        if result.status == Status.KEYS_FULL:
            self._budget.table_full(timer.now())
        elif attempts.automatic and result.status != Status.NOT_YET:
            self._budget.record_result(len(result.body), timer.now())
        return result

    async def run_timer_command(self, call: Call, timer_id: int | None, cursor: int) -> Handled:
        timer = _Timer(self._runner.timeout)
        pending = _Command(call, {"timer_id": timer_id, "cursor": cursor}, "", timer.now())
        await self._submit(await self._runner.in_cluster(timer.deadline), pending, None, timer)
        handled: Handled = pending.value
        return handled

    # -- reads --------------------------------------------------------------------------------------------------------

    async def query(self, query: Callable[..., Any], arguments: tuple[Any, ...], named: dict[str, Any]) -> Any:
        """Returns the result of a linearizable query."""
        call = query_of(self._runner.machine.cls, query)
        bound = bound_arguments(call, arguments, named)
        timer = _Timer(self._runner.timeout)
        while True:
            await self.environment(stale=False)
            outcome = await self._service().evaluate(
                Group("", call.name), lambda state: self._runner.machine.run_query(call, state, bound)
            )
            if (error := outcome.error) is None:
                return outcome.value
            awaits_index = type(error) is VersionNotActive and is_temporary(error)
            if not awaits_index or not await timer.pause(self._runner.running_node()):
                break
        if is_a(error, Rejected, VersionNotActive):
            raise error
        if is_a(error, RequestError):
            raise public_error(cast(RequestError, error))
        log.error("query_failed", query=call.name, exc_info=error)
        raise MachineError(f"the query {call.name} raised {describe(error)}") from error

    async def read_failed_timers(self, start: bytes) -> RowPage:
        environment = await self.environment(stale=False)
        with public_errors(), environment.reader() as trees:
            return failed_timers.read_page(self._runner.machine.cls, trees, start)

    def read(self, *, stale: bool) -> StateView[Any]:
        return StateView(self.view, lambda: self.environment(stale=stale))

    def view(self, trees: Trees) -> Machine:
        """Returns a read-only instance of the state machine. `trees` is the LMDB transaction that it reads from."""
        with public_errors():
            return self._service().view(trees)

    async def environment(self, *, stale: bool) -> Environment:
        """Returns the LMDB environment that holds this member's applied state.

        The caller must not `await` between getting the environment and using it. Raises Error.

        Unless `stale` is set, the state includes every command that was acknowledged before this call.
        """
        timer = _Timer(self._runner.timeout)
        node = await self._runner.in_cluster(timer.deadline)
        while True:
            try:
                return await self._confirm_read(stale, timer)
            except Error as error:
                if not is_temporary(error) or not await timer.pause(node):
                    raise

    async def _confirm_read(self, stale: bool, timer: _Timer) -> Environment:
        try:
            if stale:
                self._runner.running_node().apply_now()
            else:
                async with asyncio.timeout_at(timer.deadline):
                    await self._node_with_leader().read()
            return self._runner.running_node().environment
        except RequestError as error:
            raise public_error(error) from None
        except TimeoutError:
            reason = f"a majority of the voters did not confirm the read within {timer.seconds:g} s"
            raise Error(reason, code="timeout", retryable=True, status=504) from None

    def _node_with_leader(self) -> Node:
        """Returns the member's `Node`. Raises Error if the member cannot serve requests, or knows of no leader.

        Failing immediately is better than queueing a command until there is a leader. If a queued command timed out,
        the caller could not know whether it was applied. A command that was never queued is certainly not applied.
        """
        node = self._runner.running_node()
        if asyncio.get_running_loop() is not node.loop:
            raise RuntimeError(
                "this member runs on a different event loop; use it from the event loop that started it, or use the"
                " object that `in_thread` returned"
            )
        try:
            node.active_driver()
        except RequestError as error:
            raise public_error(error) from None
        if node.leader == NOBODY:
            raise public_error(no_leader())
        return node


async def _sleep(woken: asyncio.Future[None], deadline: float) -> bool:
    await asyncio.wait([woken], timeout=max(0.0, deadline - asyncio.get_running_loop().time()))
    return woken.done()


class _Watchdog:
    """Fails the future of a proposal at its deadline, or after a leader change if an idempotency key allows a retry."""

    def __init__(self, node: Node, future: asyncio.Future[Result], timer: _Timer, *, has_key: bool) -> None:
        self._node, self._future, self._timer, self._has_key = node, future, timer, has_key
        self._term = node.term
        self.handle: asyncio.TimerHandle | None = None

    def check(self) -> None:
        node, timer = self._node, self._timer
        if self._future.done():
            return
        if timer.remaining_seconds() <= 0:
            reason = f"the cluster did not respond within {timer.seconds:g} s; the command may have been applied"
            self._future.set_exception(unknown_outcome("timeout", reason))
        elif self._has_key and node.term != self._term and node.leader != NOBODY:
            reason = "the leader changed before the outcome was known; the command may have been applied"
            self._future.set_exception(unknown_outcome("leadership_lost", reason))
        else:
            self.handle = node.loop.call_later(min(CHECK_SECONDS, timer.remaining_seconds()), self.check)


class _Watchdogs:
    """Runs the first check of all new watchdogs from one timer, because most proposals end before that check."""

    def __init__(self) -> None:
        self._unchecked: set[_Watchdog] = set()
        self._due_at: float | None = None

    def add(self, watchdog: _Watchdog, timer: _Timer) -> None:
        if self._due_at is None:
            self._due_at = timer.now() + CHECK_SECONDS
            asyncio.get_running_loop().call_at(self._due_at, self._check)
        if timer.deadline < self._due_at:
            watchdog.check()
        else:
            self._unchecked.add(watchdog)

    def discard(self, watchdog: _Watchdog) -> None:
        self._unchecked.discard(watchdog)
        if watchdog.handle is not None:
            watchdog.handle.cancel()

    def _check(self) -> None:
        self._due_at = None
        while self._unchecked:
            self._unchecked.pop().check()


class _Timer:
    """Tracks the deadline of one call, and pauses between its attempts. All times are on the event loop's clock."""

    def __init__(self, seconds: float) -> None:
        self.now = asyncio.get_running_loop().time
        self.seconds, self.deadline = seconds, self.now() + seconds
        self._pause_seconds = FIRST_PAUSE_SECONDS

    def remaining_seconds(self) -> float:
        return self.deadline - self.now()

    async def pause(self, node: Node) -> bool:
        """Waits briefly before a retry. A leader change ends the wait early.

        Returns False if the caller must give up, because too little time is left or the node is stopping.
        """
        spare_seconds = self.remaining_seconds() - min(LAST_ATTEMPT_SECONDS, self.seconds / 4)
        if spare_seconds <= 0 or node.stopping:
            return False
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(spare_seconds, self._pause_seconds * random.uniform(0.5, 1))):
                await node.changed.wait()
        self._pause_seconds = min(2 * self._pause_seconds, LAST_PAUSE_SECONDS)
        return self.remaining_seconds() > 0


class StateView[M: Machine]:
    """An async context manager that provides a read-only instance of the state machine. `Member.read` returns it."""

    def __init__(self, view: Callable[[Trees], Machine], confirm_read: Callable[[], Awaitable[Environment]]) -> None:
        self._view, self._confirm_read = view, confirm_read
        self._reader: Reader | None = None
        self._state: Machine

    async def __aenter__(self) -> M:
        environment = self._environment = await self._confirm_read()
        reader = environment.reader()
        with public_errors():
            trees = reader.__enter__()
        try:
            self._state = state = self._view(trees)
        except BaseException as error:
            reader.__exit__(None, None, None)
            self._raise_if_damage(error)
            raise
        self._reader = reader
        asyncio.get_running_loop().call_soon(self._close)
        return state  # type: ignore[return-value]  # it is an instance of the class that was passed to Member

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._close()
        self._raise_if_damage(error)

    def _raise_if_damage(self, error: BaseException | None) -> None:
        if error is not None and is_damage(error):
            self._environment.on_damage(error)
            raise public_error(DamagedState()) from error

    def _close(self) -> None:
        if self._reader is not None:
            self._state._rows.closed_reason = VIEW_CLOSED
            self._reader.__exit__(None, None, None)
            self._reader = None
