"""Identifies the command that forced the member's previous process to exit.

A member exits if a command holds the GIL for too long. The command is found in the stack traces that `faulthandler`
wrote before the exit.
"""

import inspect
import re
import time

from oarlock.base.event_logging import log
from oarlock.typed.blocked_calls import BLOCK_MS, FROZE
from oarlock.typed.definition import Machine
from oarlock.typed.runtime_state import RuntimeState

_FRAME = re.compile(r'^  File "(.*)", line \S+ in (.+)$', re.M)
_INVOCATION = "typed/execution/invocation.py"


def frozen_command(cls: type[Machine], stacks: str) -> tuple[str, str] | None:
    """Finds the running command in the stack traces. Returns its name and its thread's stack, or None."""
    names = {}
    for name, call in cls._commands.items():
        if (code := getattr(inspect.unwrap(call.function), "__code__", None)) is not None:
            names[_as_printed(code.co_filename), _as_printed(code.co_name)] = name
    for stack in stacks.split("\n\n"):
        frames = _FRAME.findall(stack)
        if any(file.endswith(_INVOCATION) for file, _ in frames):
            for frame in reversed(frames):  # The outermost command may have called other commands.
                if frame in names:
                    return names[frame], stack.strip()
    return None


def suspend_frozen_command(machine: RuntimeState, stacks: str) -> None:
    """Temporarily blocks the command that was running when the member's previous process was forced to exit.

    The command is identified from `stacks`, the stack traces that the process wrote before it exited. All calls of the
    command are blocked, because the stack traces do not show which arguments caused the problem.
    """
    if (frozen := frozen_command(machine.cls, stacks)) is not None:
        name, stack = frozen
        machine.blocked.suspend(name, time.monotonic() + BLOCK_MS / 1000)
        machine.times[name].timeouts += 1
        log.error("command_timeout", command=name, why=FROZE, stack=stack)


def _as_printed(text: str) -> str:
    return text.encode("ascii", "backslashreplace").decode()
