"""Starts the Python processes that work for a member, an archiver, a Job or `oarlock dev`.

Work runs in a child process if it would take the GIL from an event loop, must be stoppable at any time, or may crash.
Each child defines its own input and output.

Invariants:
* A child does not outlive its parent, even if the parent is killed. It inherits the read end of a pipe whose write end
  only the parent has, so it reads EOF when the parent exits. That works on every platform.
* A child of `start` imports from its parent's `sys.path`, which an application may have changed.
* A sandbox that forbids changing the priority does not make a child fail.
"""

import gc
import os
import signal
import subprocess
import sys
import threading
import weakref
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from importlib import import_module
from pathlib import Path
from typing import Any, NamedTuple

_PIPE_VARIABLE = "_OARLOCK_PARENT_PIPE"


class NoInterpreter(OSError):
    """This program cannot start Python, for example because it is a frozen application."""


class Child(subprocess.Popen[bytes]):
    """A process that can call `stop_with_parent`.

    `variables` are added to the environment, and `options` are those of `Popen`.
    """

    def __init__(
        self,
        command: Sequence[str],
        *,
        variables: Mapping[str, str] | None = None,
        pass_fds: Sequence[int] = (),
        **options: Any,
    ) -> None:
        read_end, write_end = _open_pipe()
        self._close_pipe = weakref.finalize(self, os.close, write_end)
        environment = {**os.environ, **(variables or {}), _PIPE_VARIABLE: str(read_end)}
        try:
            super().__init__(command, env=environment, pass_fds=(*pass_fds, read_end), **options)
        finally:
            os.close(read_end)

    def wait(self, timeout: float | None = None) -> int:
        status = super().wait(timeout)
        self._close_pipe()
        return status


class Finished(NamedTuple):
    status: int  # the exit code, or the negated number of the signal that killed the child
    output: bytes
    errors: bytes


def start(
    module: str, *arguments: object, niceness: int = 0, variables: Mapping[str, str] | None = None, **options: Any
) -> Child:
    """Starts a child that calls `main()` of `module`, with `arguments` in `sys.argv`. Raises NoInterpreter or OSError.

    This is quick enough for an event loop, because `vfork` does not copy the memory map.
    """
    if getattr(sys, "frozen", False) or not Path(sys.executable or "").name.lower().startswith("python"):
        raise NoInterpreter(f"{sys.executable!r} is not a Python interpreter")
    program = f"from {__name__} import {_run_main.__name__} as run; run({module!r}, {niceness})"
    command = [sys.executable, "-P", "-c", program, *map(str, arguments)]  # -P excludes the working directory.
    variables = {**(variables or {}), "PYTHONPATH": os.pathsep.join(map(str, sys.path))}
    try:
        return Child(command, variables=variables, **options)
    except (FileNotFoundError, PermissionError) as e:
        raise NoInterpreter(str(e)) from e


@asynccontextmanager
async def running(module: str, *arguments: object, **options: Any) -> AsyncIterator[Child]:
    """Works like `start`, and kills the child if it still runs at the end of the block."""
    import asyncio  # The caller has loaded it already, and most children start faster without it.

    child = start(module, *arguments, **options)
    try:
        yield child
    finally:
        child.kill()
        await asyncio.to_thread(_reap, child)


async def run(module: str, *arguments: object, stderr: int | None = subprocess.PIPE, **options: Any) -> Finished:
    """Works like `start`, and waits for the child in a thread. A cancellation kills the child.

    If `stderr` is None, the child writes to the standard error of this process.
    """
    import asyncio

    child = start(module, *arguments, stdout=subprocess.PIPE, stderr=stderr, **options)
    reading = asyncio.ensure_future(asyncio.to_thread(child.communicate))
    try:
        await asyncio.shield(reading)  # Only the thread may close the pipes that it reads.
    finally:
        child.kill()
        output, errors = await reading
    return Finished(child.returncode, output, errors or b"")


def describe_exit(status: int, errors: bytes = b"") -> str:
    """Completes a sentence that starts with "the process", as in "was killed by signal 9"."""
    if status < 0:
        return f"was killed by signal {-status}"
    return ": ".join(filter(None, (f"ended with exit code {status}", last_line(errors))))


def last_line(output: bytes) -> str:
    """Returns the last line that a child has printed. In a traceback, that line has the error."""
    return output.strip().rpartition(b"\n")[2].decode(errors="replace")


def stop_with_parent(signal_number: int) -> None:
    """Makes this process receive a signal when its parent exits. Does nothing unless the process is a `Child`."""
    if (descriptor := os.environ.pop(_PIPE_VARIABLE, None)) is None:
        return

    def wait() -> None:
        os.read(int(descriptor), 1)
        os.kill(os.getpid(), signal_number)

    threading.Thread(target=wait, name="parent watcher", daemon=True).start()


def _run_main(module: str, niceness: int) -> None:
    """Runs in a child of `start`."""
    stop_with_parent(signal.SIGKILL)
    if niceness:
        with suppress(OSError):  # A sandbox may forbid this call.
            os.nice(niceness)
    gc.disable()  # Imports create many objects but no garbage, so no collection needs to scan those objects.
    main = import_module(module).main
    gc.freeze()
    gc.enable()
    main()


def _reap(child: Child) -> None:
    with child:  # This closes the pipes and waits for the process.
        pass


def _open_pipe() -> tuple[int, int]:
    """Avoids the descriptors 0 to 2. They are free if a daemon has closed them, but the child's streams need them."""
    ends = os.pipe()
    if min(ends) > 2:
        return ends
    try:
        return _open_pipe()
    finally:
        for end in ends:
            os.close(end)
