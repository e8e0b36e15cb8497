"""Passes control of the terminal between the wrapped command and the shell or script that ran `oarlock`.

The two are in different process groups, and a terminal has only one foreground process group.
"""

from __future__ import annotations

import contextlib
import os
import signal
import stat

from oarlock.cli.wrapper.signals import Signals, blocking


class Terminal:
    """The controlling terminal. All methods do nothing if the wrapper has no terminal, or after a hangup."""

    def __init__(self) -> None:
        try:
            self._descriptor = os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK)
        except OSError:
            self._descriptor = -1
        self._callers = os.getpgrp()

    @property
    def exists(self) -> bool:
        return self._descriptor >= 0

    @property
    def foreground(self) -> int | None:
        return _foreground_of(self._descriptor)

    @property
    def is_with_callers(self) -> bool:
        return self.foreground == self._callers

    def give_to(self, group: int) -> None:
        with blocking([signal.SIGTTOU]), contextlib.suppress(OSError):
            os.tcsetpgrp(self._descriptor, group)

    def take_from(self, groups: list[int]) -> None:
        """Makes the wrapper's process group the foreground group again if one of `groups` is in the foreground."""
        if self.foreground in groups:
            self.give_to(self._callers)


def command_starts_in_foreground(signals: Signals) -> bool:
    """Decides whether the command gets the terminal from the start, or only when it first tries to use it.

    The process group of the calling shell or script keeps the terminal if that group is likely to need the terminal
    while the command runs. That is the case if the wrapper is part of a pipeline, as in
    `oarlock lock x -- make | less`. It is also the case if a script has started the wrapper in the background with
    stdin redirected.
    """
    if {signal.SIGTTIN, signal.SIGTTOU} & {*signals.ignored, *signals.blocked}:
        # SIGTTIN or SIGTTOU may be disabled, as in bash's $(...). A read from the background would then fail without
        # stopping the command, so the wrapper would never learn that the command needs the terminal.
        return True
    if any(_is_pipe(descriptor) for descriptor in (0, 1, 2)):
        return False
    return os.getpgrp() == os.getpid() or _foreground_of(0) is not None


def _foreground_of(descriptor: int) -> int | None:
    try:
        return os.tcgetpgrp(descriptor)
    except OSError:
        return None


def _is_pipe(descriptor: int) -> bool:
    mode = os.fstat(descriptor).st_mode
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)  # ksh builds its pipelines from sockets
