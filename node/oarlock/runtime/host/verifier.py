"""Runs the verification of a state file outside the event loop.

Verification is Python code, so it runs in a child process, where it cannot take the GIL from the event loop (safety
rule 11, heartbeats before data). A thread verifies a file that takes less time than starting a process.

* Only a verdict is evidence of damage. A child that is killed or runs out of memory causes an OSError.
* The child does not outlive a canceled call, or this process.

Details of safety rule 51 (damage never spreads):

* A child process verifies files above 1 MiB. If the child fails, the copy is not used, but nothing counts as damaged.
"""

import asyncio
import errno
import os
import socket
from contextlib import closing, suppress

import msgspec

from oarlock.base import child_process
from oarlock.base.event_logging import log
from oarlock.machine.integrity.verify import Check, Verdict, run_check
from oarlock.machine.interface import Inspector
from oarlock.runtime.errors import thread_failure_as_os_error

IN_THREAD_BYTES = 1 << 20
# With the lowest priority, 19, a verification would hardly progress on a host whose cores are always busy.
BACKGROUND_NICENESS = 10
CHILD_MODULE = "oarlock.verification.child"  # The runtime may not import it.


class ChildUnusable(Exception):
    """The child has exited without a verdict, for example because it cannot import its modules."""


async def verify_file(check: Check, machine: Inspector, urgent: bool) -> Verdict:
    """Runs a check, at a low priority unless it is `urgent`. Raises OSError if the check could not be completed."""
    with thread_failure_as_os_error():
        size = asyncio.get_running_loop().run_in_executor(None, os.path.getsize, check.path)
    if await size > IN_THREAD_BYTES:
        try:
            return await verify_in_child(check, machine, urgent)
        except (child_process.NoInterpreter, ChildUnusable) as e:
            log.warning("verifier_not_started", why=str(e), effect="a thread verifies the file, which slows requests")
    return await verify_in_thread(check, machine, urgent)


async def verify_in_thread(check: Check, machine: Inspector, urgent: bool) -> Verdict:
    with thread_failure_as_os_error():
        verdict = asyncio.get_running_loop().run_in_executor(None, run_check, check, machine)
    return await verdict


async def verify_in_child(check: Check, machine: Inspector, urgent: bool) -> Verdict:
    """Raises NoInterpreter, ChildUnusable or OSError."""
    own_end, child_end = socket.socketpair()
    with own_end, child_end:
        async with child_process.running(
            CHILD_MODULE,
            machine.name,
            *machine.trees,
            niceness=0 if urgent else BACKGROUND_NICENESS,
            variables={"PYTHONWARNINGS": "ignore"},  # The verdict must be the last line.
            stdin=child_end,
            stdout=child_end,
            stderr=child_end,
        ) as child:
            child_end.close()
            output = b""
            reader, writer = await asyncio.open_unix_connection(sock=own_end)
            with closing(writer), suppress(ConnectionError):
                writer.write(msgspec.json.encode(check) + b"\n")
                output = await reader.read()
            status = await asyncio.to_thread(child.wait)
    if status < 0:
        raise OSError(errno.EAGAIN, f"the verification process {child_process.describe_exit(status)}")
    try:
        return msgspec.json.decode(child_process.last_line(output), type=Verdict)
    except msgspec.DecodeError:
        raise ChildUnusable(f"the process {child_process.describe_exit(status, output)}") from None
