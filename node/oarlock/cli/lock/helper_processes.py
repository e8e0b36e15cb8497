"""Starts the helper processes of `oarlock lock` and `oarlock elect`.

`helper_program` has the code of the guardian and the listener.
"""

import contextlib
import math
import os
import signal
import socket
import subprocess
import sys
import time

from oarlock.cli.lock import helper_program
from oarlock.cli.lock.helper_program import EXPIRED, QUERY, READY
from oarlock.cli.lock.signals import CAUGHT, IGNORED_BY_PYTHON, blocking

# How long the wrapper waits for the listener. The wrapper sends no heartbeat while it waits. This time is less than the
# shortest TTL, so that a slow listener cannot make the guardian conclude that the lock has expired.
RESPONSE_SECONDS = 0.5
# A service manager is assumed to signal all processes of a service within this time.
BROADCAST_SECONDS = 0.5


class _Helper:
    """A helper process.

    The helper is started as a separate program instead of being forked. A forked helper would have the wrapper's
    process name, so a user who killed the wrapper by name would kill the helper too.
    """

    def __init__(self, *arguments: object, new_session: bool) -> None:
        self._socket, theirs = socket.socketpair()
        with theirs, blocking(CAUGHT | IGNORED_BY_PYTHON):
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", helper_program.__file__, *map(str, arguments)],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                start_new_session=new_session,
                process_group=None if new_session else 0,
            )
        self.pid = self._process.pid

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        self._socket.close()

    def _send(self, data: bytes) -> None:
        with contextlib.suppress(OSError):  # the command is still supervised if someone has killed a helper
            self._socket.send(data, socket.MSG_DONTWAIT)

    def _receive(self, seconds: float | None) -> bytes:
        try:
            self._socket.settimeout(seconds)
            return self._socket.recv(4096)
        except OSError:
            return b""


class Guardian(_Helper):
    """The helper process that terminates the command if the wrapper dies or is suspended for too long.

    It runs in its own session, so signals to the process group of the wrapper or the command do not reach it.
    """

    def __init__(self, ttl_seconds: float, grace_seconds: float) -> None:
        super().__init__("guardian", ttl_seconds, grace_seconds, new_session=True)
        if not self._receive(None).startswith(READY):
            self.close()
            raise OSError(f"{sys.executable} exited before it was ready")

    def heartbeat(self, groups: list[int]) -> None:
        self._send(" ".join(map(str, groups)).encode() + b"\n")

    def has_terminated_command(self) -> bool:
        """Returns True if the guardian has sent SIGTERM to the command since the last call.

        The guardian does so if the wrapper stays suspended for too long.
        """
        return EXPIRED in self._receive(0)


class Listener(_Helper):
    """The helper process that reports which signals the command's process group receives.

    The listener also creates that process group, so that the command is not the group's leader. A group leader cannot
    call setsid(), which the command may want to do.
    """

    def __init__(self) -> None:
        super().__init__("listener", os.getpgrp(), new_session=False)

    def discard(self, number: int) -> None:
        self._send(bytes([number]))

    def take_signals(self) -> set[int]:
        """Returns the signals that other processes have sent to the command's process group since the last call."""
        self._send(bytes([QUERY]))
        return set(self._receive(RESPONSE_SECONDS) + self._receive(0)) - {QUERY}


class Canary:
    """Detects a signal that was sent to every process of a service, as systemd does when it stops a unit.

    In that case, the command has already received the signal, and the wrapper must not forward it again. To detect such
    a signal, this class starts an idle `cat` process (the canary) in its own session, and watches whether the signal
    kills it. If the canary were a Python program, `pkill -f oarlock` would kill it too, and the wrapper would wrongly
    conclude that the command had received the signal.
    """

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._valid_until = math.inf
        fatal = {signal.SIGHUP, signal.SIGINT, signal.SIGTERM}
        with blocking(CAUGHT - fatal), contextlib.suppress(OSError):  # without cat, every signal is forwarded
            null = subprocess.DEVNULL
            self._process = subprocess.Popen(
                ["cat"], stdin=subprocess.PIPE, stdout=null, stderr=null, start_new_session=True
            )

    def record_exit(self, pid: int, exit_code: int) -> None:
        """Records the exit code if `pid` is this helper process. The supervisor calls this for each child it reaps."""
        if self._process is not None and pid == self._process.pid:
            self._process.returncode = exit_code
            self._valid_until = time.monotonic() + BROADCAST_SECONDS

    def was_just_killed_by(self, number: int) -> bool:
        """Returns True if the signal `number` has just killed this helper process. Later calls return False."""
        if self._process is None or self._process.poll() != -number or time.monotonic() > self._valid_until:
            return False
        self._valid_until = -math.inf
        return True

    def close(self) -> None:
        if self._process is not None:
            with self._process:
                self._process.kill()
