"""A pytest plugin that fails a test for the failures that an event loop would only log, or not even log.

* A timeout fails its test wherever it is raised, even if some code catches it. It also ends the event loop's run.
* An exception in a task fails the test unless some code has retrieved it by the end of the test's teardown. Canceling a
  task that has already failed does not count as retrieving its exception.
* An exception in a callback fails the test, unless the loop has its own exception handler.

A test that provokes such an exception must call `take_unawaited_errors` and assert the result.

The plugin schedules no callback and keeps no task alive, so it does not change a simulation run.
"""

import asyncio
import logging
import signal
import traceback
import weakref
from collections.abc import Generator
from types import FrameType
from typing import Any

import pytest
import uvloop

_LOGGED_FAILURES = ("Exception in callback", "unhandled exception during asyncio.run() shutdown")

_tasks: set[weakref.ref[CheckedTask]] = set()  # Unlike a WeakSet, this can be copied while another thread adds to it.
_errors: list[BaseException] = []
_timeouts: list[Timeout] = []


class Timeout(pytest.fail.Exception, SystemExit):  # type: ignore[misc,name-defined]
    """Tasks and event loops pass a SystemExit on. With any other exception, an idle uvloop would wait forever."""


class CheckedTask(asyncio.Task[Any]):
    """A task that reports its exception if nobody retrieves it. Until then, asyncio keeps `_log_traceback` set."""

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        _tasks.add(weakref.ref(self, _tasks.discard))

    def cancel(self, msg: Any = None) -> bool:
        return not self.done() and super().cancel(msg)  # The base class would clear `_log_traceback`.

    def __del__(self) -> None:
        if self._log_traceback:
            _errors.append(self._exception)
        super().__del__()


def take_unawaited_errors() -> list[BaseException]:
    """Returns the exceptions that nobody has retrieved so far, which then do not fail the test."""
    for reference in _tasks.copy():
        if (task := reference()) is not None and task.done():
            _tasks.discard(reference)
            if task._log_traceback:
                _errors.append(task.exception())
    return _take(_errors)


def _take(items: list[Any]) -> list[Any]:
    return [items.pop(0) for _ in range(len(items))]


def _record_logged_failure(record: logging.LogRecord) -> bool:
    if str(record.msg).startswith(_LOGGED_FAILURES) and record.exc_info and record.exc_info[1] is not None:
        _errors.append(record.exc_info[1])
    return True


def _use_checked_tasks(loop: uvloop.Loop) -> None:
    """Replaces the constructor of uvloop's loop, which has its own reference to asyncio's task class."""
    super(uvloop.Loop, loop).__init__()
    loop.set_task_factory(lambda loop, coroutine, **options: CheckedTask(coroutine, loop=loop, **options))


def pytest_configure(config: pytest.Config) -> None:
    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    patch.setattr(asyncio, "Task", CheckedTask)
    patch.setattr(asyncio.tasks, "Task", CheckedTask)
    patch.setattr(uvloop.Loop, "__init__", _use_checked_tasks)
    logging.getLogger("asyncio").addFilter(_record_logged_failure)


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer(settings: Any) -> Generator[None, object, object]:
    """Wraps the signal handler of pytest-timeout. Its other method, a thread, ends the whole process."""
    previous = signal.getsignal(signal.SIGALRM)
    result = yield
    handler = signal.getsignal(signal.SIGALRM)

    def on_alarm(number: int, frame: FrameType | None) -> None:
        __tracebackhide__ = True
        try:
            handler(number, frame)
        except pytest.fail.Exception as failure:
            signal.setitimer(signal.ITIMER_REAL, settings.timeout)  # The test may catch the timeout, and hang again.
            _timeouts.append(Timeout(failure.msg))
            raise _timeouts[-1] from None

    if handler is not previous:
        signal.signal(signal.SIGALRM, on_alarm)
    return result


def _check_phase(*, is_last: bool) -> Generator[None, object, object]:
    """Runs a phase of a test. Before the last phase ends, a fixture may still await a task that has failed."""
    __tracebackhide__ = True
    raised = None
    try:
        return (yield)
    except BaseException as error:
        raised = error
        raise
    finally:
        errors = take_unawaited_errors() if is_last else _take(_errors)
        hidden = [(f"some code caught this: {one.msg}", one) for one in _take(_timeouts) if one is not raised]
        hidden += [(f"nobody awaited {one!r}", one) for one in errors if not isinstance(one, Timeout)]
        if hidden and not isinstance(raised, KeyboardInterrupt):
            pytest.fail("\n".join(f"{why}\n{''.join(traceback.format_exception(one))}" for why, one in hidden))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_setup() -> Generator[None, object, object]:
    return (yield from _check_phase(is_last=False))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_call() -> Generator[None, object, object]:
    return (yield from _check_phase(is_last=False))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_teardown() -> Generator[None, object, object]:
    return (yield from _check_phase(is_last=True))
