"""Runs the verification of a state file outside the event loop.

Verification is Python code, so it runs in a child process, where it cannot take the GIL from the event loop (safety
rule 11, heartbeats before data). A thread verifies a file that takes less time than starting a process.

* Only a verdict is evidence of damage. A child that is killed or runs out of memory causes an OSError.
* The child does not outlive a canceled call, or this process.
"""

from __future__ import annotations

import asyncio
import errno
import os
import socket
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from oarlock.event_logging import log
from oarlock.machine.interface import Inspector
from oarlock.machine.verify import Check, Verdict, run_check
from oarlock.runtime.errors import thread_failure_as_os_error

IN_THREAD_BYTES = 1 << 20
# With the lowest priority, 19, a verification would hardly progress on a host whose cores are always busy.
BACKGROUND_NICENESS = 10
CHILD_MODULE = "oarlock.verify_child"


class ChildUnusable(Exception):
    """This host cannot run the child, for example because the member is embedded in a frozen application."""


async def verify_file(check: Check, machine: Inspector, urgent: bool) -> Verdict:
    """Runs a check, at a low priority unless it is `urgent`. Raises OSError if the check could not be completed."""
    with thread_failure_as_os_error():
        size = asyncio.get_running_loop().run_in_executor(None, os.path.getsize, check.path)
    if await size > IN_THREAD_BYTES:
        try:
            return await verify_in_child(check, machine, urgent)
        except ChildUnusable as e:
            log.warning("verifier_not_started", why=str(e), effect="a thread verifies the file, which slows requests")
    return await verify_in_thread(check, machine, urgent)


async def verify_in_thread(check: Check, machine: Inspector, urgent: bool) -> Verdict:
    with thread_failure_as_os_error():
        verdict = asyncio.get_running_loop().run_in_executor(None, run_check, check, machine)
    return await verdict


async def verify_in_child(check: Check, machine: Inspector, urgent: bool) -> Verdict:
    """Raises ChildUnusable or OSError."""
    arguments = [str(0 if urgent else BACKGROUND_NICENESS), machine.name, *machine.trees]
    own_end, child_end = socket.socketpair()
    with own_end, child_end:
        child = _start_child(arguments, child_end)
        try:
            child_end.close()
            output = b""
            reader, writer = await asyncio.open_unix_connection(sock=own_end)
            with closing(writer), suppress(ConnectionError):
                writer.write(msgspec.json.encode(check) + b"\n")
                output = await reader.read()
        except BaseException:
            child.kill()
            raise
        finally:
            code = await asyncio.to_thread(child.wait)
    if code < 0:
        raise OSError(errno.EAGAIN, f"the verification process was killed by signal {-code}")
    last_line = output.strip().rpartition(b"\n")[2]
    try:
        return msgspec.json.decode(last_line, type=Verdict)
    except msgspec.DecodeError:
        raise ChildUnusable(f"the process exited with code {code}: {last_line.decode(errors='replace')}") from None


def _start_child(arguments: list[str], channel: socket.socket) -> subprocess.Popen[bytes]:
    """Starts the child. This is quick enough for the event loop, because `vfork` does not copy the memory map."""
    if getattr(sys, "frozen", False) or not Path(sys.executable or "").name.lower().startswith("python"):
        raise ChildUnusable(f"{sys.executable!r} is not a Python interpreter")
    command = [sys.executable, "-P", "-W", "ignore", "-m", CHILD_MODULE, *arguments]
    variables = {**os.environ, "PYTHONPATH": os.pathsep.join(map(str, sys.path))}  # An application may have changed it.
    handle = channel.fileno()
    try:
        return subprocess.Popen(command, stdin=handle, stdout=handle, stderr=handle, env=variables)
    except (FileNotFoundError, PermissionError) as e:
        raise ChildUnusable(str(e)) from e
