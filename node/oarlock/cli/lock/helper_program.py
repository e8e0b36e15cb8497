"""Implements two helper processes of `oarlock lock` and `oarlock elect`: the guardian and the listener.

The guardian runs `guard`, and the listener runs `listen`. This program imports only the standard library, so it starts
quickly.

Each helper starts with all signals blocked. Its stdin is a socket that is connected to the wrapper. If the wrapper dies
for any reason, the helper gets EOF on that socket. After a normal run, the wrapper kills both helpers.
"""

import contextlib
import os
import select
import signal
import sys
import time

READY = b"r"
EXPIRED = b"x"
QUERY = 0


def signal_groups(groups: list[int], number: int) -> list[int]:
    """Signals process groups, and returns the groups that still exist."""
    existing = []
    for group in groups:
        try:
            os.killpg(group, number)
        except ProcessLookupError:
            continue
        except PermissionError:
            pass  # the remaining processes belong to another user
        existing.append(group)
    return existing


def guard(ttl_seconds: float, grace_seconds: float) -> None:
    """Terminates the command if the wrapper dies, or if the wrapper stays suspended until the lock has expired.

    The wrapper sends a heartbeat several times a second. Each heartbeat is a line with the IDs of the command's process
    groups.
    """
    groups: list[int] = []
    unread = b""
    silences = 0
    with contextlib.suppress(ConnectionError):
        os.write(0, READY)
        while True:
            if select.select([0], [], [], grace_seconds if silences else ttl_seconds)[0]:
                data = os.read(0, 4096)
                if not data:
                    break
                *lines, unread = (unread + data).split(b"\n")
                if lines:
                    groups, silences = [int(word) for word in lines[-1].split()], 0
            elif silences == 0:
                silences = 1
                os.write(0, EXPIRED)
                groups = signal_groups(groups, signal.SIGTERM)
            else:
                # Use SIGSTOP instead of SIGKILL. If Ctrl-Z suspended the command, it can then clean up when it resumes.
                groups = signal_groups(groups, signal.SIGSTOP)
    # The wrapper has died. It renewed the lock at most a third of the TTL ago, so the lock outlasts this deadline.
    deadline = time.monotonic() + min(grace_seconds, ttl_seconds / 2)
    groups = signal_groups(signal_groups(groups, signal.SIGTERM), signal.SIGCONT)
    while groups and time.monotonic() < deadline:
        time.sleep(0.05)
        groups = signal_groups(groups, 0)
    signal_groups(groups, signal.SIGKILL)


def listen(wrapper_group: int) -> None:
    """Reports the signals that the command's process group has received. This process is a member of that group.

    The wrapper sends QUERY to get the pending signals. Signals that the wrapper itself sends to the group must not be
    reported. Whenever the wrapper signals the group, it therefore also sends the signal's number to this process, which
    then discards that pending signal.
    """
    with contextlib.suppress(ConnectionError):
        while request := os.read(0, 1):
            numbers = signal.sigpending() if request[0] == QUERY else set(request)
            for number in numbers:
                signal.signal(number, signal.SIG_IGN)  # this discards a pending signal
                signal.signal(number, signal.SIG_DFL)
            if request[0] == QUERY:
                os.write(0, bytes([*numbers, QUERY]))
    with contextlib.suppress(OSError):  # the wrapper has died, and its caller may need the terminal
        terminal = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
        if os.tcgetpgrp(terminal) == os.getpgrp():
            os.tcsetpgrp(terminal, wrapper_group)


if __name__ == "__main__":
    if sys.argv[1] == "guardian":
        guard(float(sys.argv[2]), float(sys.argv[3]))
    else:
        listen(int(sys.argv[2]))
