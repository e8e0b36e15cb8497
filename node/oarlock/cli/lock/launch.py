"""Starts the command, and passes on the environment, descriptors and signal state that the wrapper inherited."""

import contextlib
import errno
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping

from oarlock.base import system
from oarlock.cli.lock.signals import CAUGHT, IGNORED_BY_PYTHON, Signals, blocking
from oarlock.cli.output import CommandError

CANNOT_EXECUTE = 126
NOT_FOUND = 127


def launch(
    command: list[str], variables: Mapping[str, str], group: int, signals: Signals, prepare: Callable[[], None]
) -> subprocess.Popen[bytes]:
    """Starts `command` in the process group `group`. Raises CommandError.

    The new process calls `prepare` just before it executes the command.
    """

    def restore_signals() -> None:
        prepare()
        # Python ignores SIGPIPE and SIGXFSZ at startup, and does not record their inherited state. The command
        # therefore always gets the default action for these two signals.
        for number in CAUGHT | IGNORED_BY_PYTHON:
            signal.signal(number, signal.SIG_IGN if number in signals.ignored else signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_SETMASK, signals.blocked)

    def start(program: str, arguments: list[str]) -> subprocess.Popen[bytes]:
        with blocking(CAUGHT):
            return subprocess.Popen(
                arguments,
                executable=program,
                env={**_original_environment(), **variables},
                close_fds=False,  # the wrapper's own descriptors are all close-on-exec
                process_group=group,
                preexec_fn=restore_signals,
            )

    name = command[0]
    program = shutil.which(name) or name
    try:
        if not name:
            raise FileNotFoundError
        try:
            return start(program, command)
        except OSError as e:
            if e.errno != errno.ENOEXEC or _is_binary(program):
                raise
            return start("/bin/sh", ["/bin/sh", program, *command[1:]])  # like execvp(), for a script without #!
    except FileNotFoundError:
        cause = "its interpreter was not found" if shutil.which(name) else "command not found"
        raise CommandError(f"cannot run '{name}': {cause}", NOT_FOUND, reason="file_error") from None
    except OSError as e:
        raise CommandError(f"cannot run '{name}': {e.strerror}", CANNOT_EXECUTE, reason="file_error") from None


def reserve_standard_descriptors() -> None:
    """Opens /dev/null in place of a closed stdin, stdout or stderr, so that no socket gets that descriptor number.

    The command does not inherit this /dev/null descriptor, so the stream is still closed for the command.
    """
    while (descriptor := os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)) <= 2:
        pass
    os.close(descriptor)


def close_inherited_descriptors() -> None:
    """Closes the wrapper's copies of inherited descriptors, so that a pipe closes as soon as the command closes it.

    The wrapper keeps stderr, which it needs to report a lost lock.
    """
    try:
        descriptors = [int(name) for name in os.listdir("/dev/fd")]
    except OSError:
        descriptors = list(range(1024))
    for descriptor in descriptors:
        with contextlib.suppress(OSError):
            if descriptor > 2 and os.get_inheritable(descriptor):
                os.close(descriptor)
    with open(os.devnull, "r+b") as null:
        os.dup2(null.fileno(), 0)
        os.dup2(null.fileno(), 1)


def _is_binary(program: str) -> bool:
    with open(program, "rb") as file:
        return b"\0" in file.readline(256)


def _original_environment() -> dict[str, str]:
    """Undoes the change that Python makes to LC_CTYPE when it starts in the C locale (PEP 538)."""
    environment = dict(os.environ)
    initial = system.initial_environment()
    if initial is not None:
        environment.pop("LC_CTYPE", None)
        if "LC_CTYPE" in initial:
            environment["LC_CTYPE"] = initial["LC_CTYPE"]
    elif sys.flags.utf8_mode and not environment.get("LC_ALL") and not environment.get("PYTHONUTF8"):
        environment.pop("LC_CTYPE", None)  # UTF-8 mode shows that Python started in the C locale (PEP 540)
    return environment
