"""Defines the decorators `@command` and `@query`, as well as the class `Call`, which describes a decorated method."""

import decimal
import functools
import inspect
import typing
from collections.abc import Callable, Mapping
from datetime import timedelta
from typing import Any, Final, NamedTuple, overload

from oarlock.codec import Signature

_MARK: Final = "__oarlock__"
MIN_PERIOD_SECONDS: Final = 0.01


class MethodMark(NamedTuple):
    kind: str  # command or query
    since: int
    every: float | None = None


@overload
def command[F: Callable[..., Any]](function: F, /) -> F: ...
@overload
def command[F: Callable[..., Any]](*, since: int = 1, every: float | timedelta | None = None) -> Callable[[F], F]: ...
def command(
    function: Callable[..., Any] | None = None, /, *, since: int = 1, every: float | timedelta | None = None
) -> Any:
    """Marks a method of a `Machine` as a command, which may change the state. Use `@command` or `@command(...)`.

    The leader executes commands one at a time, and replicates their changes. A command may use the clock, random
    numbers and any library. The leader may execute a command several times, although only one of these executions takes
    effect. A command must therefore have no side effects outside the state.

    A command is atomic: if it raises an exception, none of its changes are applied. Raise `Rejected` to return a
    message and a code to the caller, or `NotYet` to let the caller wait. Any other exception is logged, and reported as
    a `MachineError`.

    The method cannot be `async` or a generator, and cannot take `*args` or `**kwargs`. Its arguments and its result are
    validated against its type annotations, and the result must be encodable as JSON. pydantic's constraints and
    validators apply to the arguments, but not to stored values. A `Decimal` argument can be infinite unless it has
    `Field(allow_inf_nan=False)`. It can be NaN only in a pydantic model with `allow_inf_nan`.

    The leader aborts a command at its time limit, and the caller receives `command_timeout`. For five minutes, that
    leader then rejects calls with the same arguments, which would block the cluster again. After three timeouts in
    five minutes, it rejects all calls of the command. If C code holds the global interpreter lock beyond the limit, or
    the process is paused for that long during a command, `oarlock serve` exits.

    If `every` is set (in seconds or as a `timedelta`), the leader also calls the command at that interval. If
    several runs were missed, the command runs only once to catch up. The optional argument `since` is the
    `Machine.version` that introduced the command. Until every member runs a version that has the command, calls fail
    with the code `version_not_in_force`.
    """
    seconds = every.total_seconds() if isinstance(every, timedelta) else every
    return _mark_method(function, MethodMark("command", since, seconds))


def query[F: Callable[..., Any]](function: F, /) -> F:
    """Marks a method of a `Machine` as a query, which reads the state.

    A query runs only on the member that receives it, and is not written to the log. A query may raise `Rejected`.
    Writing to a table or a value in a query raises `TypeError`. The signature of a query has the same restrictions as
    the signature of a `command`.

    Queries run in threads, possibly several at a time. Each query sees one consistent state. The member aborts a query
    at its time limit, which is five seconds by default.

    A query that takes more than 5 ms is slow. A member runs at most 32 slow queries: 16 of one caller, 16 of one
    method, and four of one caller and one method. They share one CPU core, and get about half of it while the member is
    busy. A call that cannot start within the time limit fails with `overloaded`.

    To abort a query, the member raises an exception in its next read of the state, or in a loop or recursion that runs
    for another half second. Keep `finally` clauses short, and do not read the state in them. A query keeps its thread
    while it blocks, runs only C code, or catches `BaseException` and continues, but its caller still receives
    `query_timeout`. Interrupting a loop needs a free `sys.monitoring` tool ID from 2 to 5.
    """
    return typing.cast(F, _mark_method(function, MethodMark("query", 1)))


def _mark_method(function: Callable[..., Any] | None, mark: MethodMark) -> Any:
    def add_mark(function: Callable[..., Any]) -> Callable[..., Any]:
        setattr(function, _MARK, mark)
        return function

    return add_mark if function is None else add_mark(function)


def mark_of(member: object) -> MethodMark | None:
    mark = getattr(member, _MARK, None)
    return mark if isinstance(mark, MethodMark) else None


class Call:
    """A command or query of a class. `scope` has the local names that the method's annotations may use."""

    def __init__(self, name: str, function: Callable[..., Any], mark: MethodMark, scope: Mapping[str, Any]) -> None:
        """Checks the method's signature and its decorator's arguments.

        Raises TypeError or NameError if the method cannot be a command or query.
        """
        self.name, self.function, self.mark, self.scope, self.since = name, function, mark, scope, mark.since
        self.signature = Signature(name, function, scope)
        self.every_ms = 0
        if mark.every is not None:
            if not isinstance(mark.every, (int, float)):
                raise TypeError(f"`every` must be a number of seconds or a timedelta, not {type(mark.every).__name__}")
            if not MIN_PERIOD_SECONDS <= mark.every < 1e12:
                raise TypeError(f"`every` must be at least {MIN_PERIOD_SECONDS} seconds, not {mark.every!r}")
            if self.signature.required:
                missing = ", ".join(sorted(self.signature.required))
                raise TypeError(f"a periodic command is called without arguments; give a default to {missing}")
            self.every_ms = round(mark.every * 1000)

    def run_query(self, state: Any, arguments: dict[str, Any]) -> Any:
        """Runs the query on a view of the state. Raises a storage error even if the query's code has caught it."""
        try:
            with decimal.localcontext(state._decimal_context):
                return self.signature.run(state, arguments)
        finally:
            state._rows.raise_failure()


def call_of(calls: Mapping[str, Call], method: object, expected: str) -> Call:
    """Returns the `Call` for a method. Raises TypeError if the method is not in `calls`.

    The error message has the form "<method> is not <what>".
    """
    call = calls.get(getattr(method, "__name__", ""))
    if call is None:
        raise TypeError(f"{getattr(method, '__qualname__', None) or repr(method)} is not {expected}; {_remedy(method)}")
    return call


def _remedy(method: object) -> str:
    if not callable(method):
        return "pass the method itself, such as Bank.open"
    if (mark := mark_of(method)) is None:
        return "add the decorator to the method"
    return f"it is a @{mark.kind}; call it as a {mark.kind}, and check that this version of the class defines it"


def accepts_command_keyword[F: Callable[..., Any]](do: F) -> F:
    """Lets `do(command=Bank.open, who="ann")` work, although the parameter `command` is positional-only.

    In a call such as `do(Shell.run, command="ls")`, the method is already given by position. The keyword `command` is
    then an ordinary argument of that method. A coroutine function stays a coroutine function, so that frameworks and
    mocks recognize it.
    """

    def wrapper(self: object, /, *arguments: Any, **named: Any) -> Any:
        if not arguments and "command" in named:
            arguments = (named.pop("command"),)
        return do(self, *arguments, **named)

    async def async_wrapper(self: object, /, *arguments: Any, **named: Any) -> Any:
        return await wrapper(self, *arguments, **named)

    return typing.cast(F, functools.wraps(do)(async_wrapper if inspect.iscoroutinefunction(do) else wrapper))
