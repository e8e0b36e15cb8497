"""Supervises the command that `oarlock lock` or `oarlock elect` runs, until the command's process group is empty.

The wrapper is the `oarlock` process, and the caller is the shell or script that started the wrapper.

* If a signal is sent to the wrapper, the command receives it once. If the terminal sends a signal, the command and the
  caller each receive it once.
* When the command is suspended, the wrapper suspends itself too. The shell watches only the wrapper, and would not
  notice the suspension otherwise.
* When the lock is lost, the command's process group is terminated.
"""

import contextlib
import math
import os
import signal
import stat
import time
from collections.abc import Callable, Mapping
from signal import SIGCHLD, SIGCONT, SIGKILL, SIGSTOP, SIGTERM, SIGTSTP, SIGTTIN, SIGTTOU, SIGWINCH

from oarlock.base import system
from oarlock.cli.lock.helper_processes import Canary, Guardian, Listener
from oarlock.cli.lock.helper_program import signal_groups
from oarlock.cli.lock.launch import CANNOT_EXECUTE, close_inherited_descriptors, launch
from oarlock.cli.lock.signals import TERMINATING, Signals, blocking, signal_callers, suspend
from oarlock.cli.output import CommandError, print_note

GRACE_SECONDS = 10.0  # between SIGTERM and SIGKILL
POLL_SECONDS = 0.1
NOTICE_SECONDS = 1.0  # after this delay, the wrapper tells a user at a terminal why it has not exited

_NEEDS_TERMINAL = frozenset({SIGTTIN, SIGTTOU})
_FROM_TERMINAL = frozenset({signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, SIGWINCH})
# The signals that are forwarded to the command's whole process group. Other signals, such as SIGUSR1, go only to the
# command, because they would kill its children.
_FOR_GROUP = TERMINATING | _NEEDS_TERMINAL | {SIGTSTP, SIGCONT, SIGWINCH}


def report(text: str) -> None:
    """Prints a message to stderr with SIGTTOU blocked.

    With `stty tostop`, that signal would otherwise suspend the wrapper when it writes from the background.
    """
    with blocking([SIGTTOU]):
        print_note(text)


class Supervisor:
    """Runs one command. `lost` becomes True if the command was terminated because the lock was lost."""

    def __init__(self, signals: Signals, is_lost: Callable[[], bool], ttl_seconds: float, subject: str) -> None:
        """`subject` names the lock in messages."""
        self.lost = False
        self._signals, self._is_lost, self._ttl_seconds, self._subject = signals, is_lost, ttl_seconds, subject
        self._terminal = Terminal()
        self._listener: Listener | None = None
        self._pid = 0
        self._exit_code: int | None = None
        # The command's initial process group. If the command calls setsid() or setpgid(), its new group is added.
        self._groups: list[int] = []
        self._foreground_group: int | None = None  # This group gets the terminal while the job is in the foreground.
        self._forwarded: set[int] = set()
        self._stop_requested = False
        self._stop_callers = False
        self._kill_at = self._notice_at = math.inf

    def run(self, command: list[str], variables: Mapping[str, str]) -> int:
        """Returns the command's exit code, or the negated number of the signal that killed it. Raises CommandError."""
        system.adopt_orphans()  # in a container without an init process, zombies would stay in the group forever
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(self._close_listener)
            try:
                self._guardian = cleanup.enter_context(contextlib.closing(Guardian(self._ttl_seconds, GRACE_SECONDS)))
                self._listener = Listener()
            except OSError as e:
                raise CommandError(f"cannot start a process to supervise the command: {e}", CANNOT_EXECUTE) from None
            self._canary = cleanup.enter_context(contextlib.closing(Canary()))
            group = self._listener.pid
            self._groups = [group]
            cleanup.callback(self._terminal.take_from, [group])
            cleanup.callback(lambda: signal_groups(self._groups, SIGKILL))  # Groups remain only after an exception.
            if command_starts_in_foreground(self._signals):
                self._foreground_group = group
            self._guardian.heartbeat(self._groups)
            process = launch(command, variables, group, self._signals, prepare=self._hand_over_terminal)
            self._pid = process.pid
            self._groups.append(process.pid)
            close_inherited_descriptors()
            if not self._terminal.exists:
                self._close_listener()
            while self._exit_code is None or self._groups:
                self._guardian.heartbeat(self._groups)
                self._handle_signals(self._signals.receive(POLL_SECONDS))
                self._handle_children()
            process.returncode = self._exit_code
            return self._exit_code

    def _close_listener(self) -> None:
        if self._listener is not None:
            self._listener.close()
            self._listener = None

    # -- the lock ---------------------------------------------------------------------------------------------------

    def _check_lock(self) -> None:
        terminated = self._guardian.has_terminated_command()
        if not self.lost and (terminated or self._is_lost()):
            self.lost = True
            self._kill_at = time.monotonic() + GRACE_SECONDS
            if not terminated:
                self._signal_command(SIGTERM)
            self._hand_over_terminal()
            self._signal_command(SIGCONT)
            report(f"{self._subject} was lost or could not be renewed in time: terminating the command")
        if time.monotonic() >= self._kill_at:
            signal_groups(self._groups, SIGKILL)

    # -- signals for the wrapper ------------------------------------------------------------------------------------

    def _handle_signals(self, received: list[int]) -> None:
        self._check_lock()  # This comes first, so that a suspended command does not resume its work without the lock.
        self._hand_over_terminal()  # on every poll, because `fg` sends no signal to a job that is running
        for number in received:
            if number in _NEEDS_TERMINAL and self._job_is_in_foreground():
                # The kernel has stopped the wrapper's group because one of its processes, such as a pager, needs the
                # terminal.
                self._foreground_group = None
                self._terminal.take_from(self._groups)
                signal_callers(SIGCONT)
            elif number != SIGCHLD:
                self._forward(number)

    def _forward(self, number: int) -> None:
        if number in TERMINATING and self._canary.was_just_killed_by(number):
            return
        self._forwarded.add(number)
        if number in _FOR_GROUP or self._exit_code is not None:
            self._signal_command(number)
        else:
            with contextlib.suppress(PermissionError, ProcessLookupError):
                os.kill(self._pid, number)
        if number == SIGTSTP:
            self._stop_requested = True

    def _signal_command(self, number: int) -> None:
        signal_groups(self._groups, number)
        if self._listener is not None:
            self._listener.discard(number)

    # -- events in the command's process group ----------------------------------------------------------------------

    def _handle_children(self) -> None:
        was_running = self._exit_code is None
        stop = self._reap()
        # Forward terminal signals after reaping, so that the calling script receives Ctrl-C before the wrapper exits.
        group_signals = self._listener.take_signals() if self._listener is not None else set()
        for number in group_signals & _FROM_TERMINAL:
            signal_callers(number)
        if self._groups[1:] == [self._pid]:
            for number in group_signals & {*_FROM_TERMINAL, SIGTSTP}:
                signal_groups([self._pid], number)
        if SIGTSTP in group_signals:
            self._stop_requested = self._stop_callers = True
        if self._exit_code is not None:
            self._handle_exit(self._exit_code, first=was_running)
        if stop is not None:
            self._handle_stop(*stop)
        elif group_signals & _NEEDS_TERMINAL and self._groups:
            # the command catches the signal, but its children may not
            self._grant_terminal(self._groups[0])
        elif self._stop_requested and self._exit_code is not None and self._groups:
            self._suspend(SIGTSTP)

    def _reap(self) -> tuple[int, int] | None:
        """Reaps all children that have exited.

        If a signal has suspended one of the command's processes, returns that signal and the process's group ID.
        """
        stop = None
        with contextlib.suppress(ChildProcessError):
            while (event := os.waitpid(-1, os.WNOHANG | os.WUNTRACED))[0]:
                pid, status = event
                if not os.WIFSTOPPED(status):
                    self._canary.record_exit(pid, os.waitstatus_to_exitcode(status))
                    if pid == self._pid and self._exit_code is None:
                        self._exit_code = os.waitstatus_to_exitcode(status)
                elif self._listener is not None and pid == self._listener.pid:
                    os.kill(pid, SIGCONT)
                elif pid == self._pid or self._exit_code is not None:
                    with contextlib.suppress(ProcessLookupError):
                        if (group := os.getpgid(pid)) in self._groups:
                            stop = os.WSTOPSIG(status), group
        return stop

    def _handle_exit(self, exit_code: int, *, first: bool) -> None:
        """Handles the exit of the command. Other processes may remain in its group."""
        if first:
            self._foreground_group = None
            self._terminal.take_from(self._groups)
            self._close_listener()
            self._notice_at = time.monotonic() + NOTICE_SECONDS
            if -exit_code in self._forwarded - _FOR_GROUP:
                self._signal_command(-exit_code)
        self._groups = signal_groups(self._groups, 0)
        if self._groups and not self.lost and time.monotonic() >= self._notice_at and os.isatty(2):
            self._notice_at = math.inf
            report(f"the command has exited: holding {self._subject} until process group {self._groups[0]} is empty")

    # -- job control ------------------------------------------------------------------------------------------------

    def _handle_stop(self, number: int, group: int) -> None:
        if self.lost:
            # The wrapper must not suspend itself, because it still has to send SIGKILL.
            if number in _NEEDS_TERMINAL:
                self._grant_terminal(group)
        elif number in _NEEDS_TERMINAL and self._terminal.exists:
            if not self._grant_terminal(group):
                self._stop_callers = True
                self._suspend(number)
        elif self._stop_requested or (self._terminal.foreground in self._groups and os.getsid(0) != os.getpgrp()):
            self._suspend(SIGTSTP if number == SIGSTOP else number)
        # Otherwise, someone has stopped the command by its process ID and will resume it the same way. The wrapper
        # would not receive that SIGCONT, so it keeps running and renewing the lock.

    def _suspend(self, number: int) -> None:
        """Suspends the wrapper, and resumes the command when the wrapper is resumed."""
        if self._terminal.foreground in self._groups:
            self._foreground_group = self._terminal.foreground  # the command may have given the terminal to a new group
        self._terminal.take_from(self._groups)
        self._guardian.heartbeat(self._groups)
        suspend(number, with_callers=self._stop_callers)
        self._stop_requested = self._stop_callers = False
        received = self._signals.receive(0)
        if SIGCONT not in received:
            time.sleep(POLL_SECONDS)  # another thread may be about to queue the SIGCONT
            received += self._signals.receive(0)
        if SIGCONT not in received:
            if number in _NEEDS_TERMINAL and not self._job_is_in_foreground():
                self._orphan_command()
            received.append(SIGCONT)
        self._handle_signals(received)

    def _orphan_command(self) -> None:
        """Prevents the command from waiting forever for a terminal that it can never get.

        The command cannot get the terminal if the wrapper's process group is orphaned. No shell controls an orphaned
        group, so nothing can move the group to the foreground.
        """
        try:
            # This also orphans the command's group, so terminal access fails with EIO instead of stopping the command.
            os.setsid()
        except PermissionError:
            self._signal_command(signal.SIGHUP)  # as the kernel does for an orphaned group with a stopped process

    def _grant_terminal(self, group: int) -> bool:
        """Makes `group` the terminal's foreground process group, and resumes the command.

        If the shell is running `oarlock` as a background job, leaves the terminal alone and returns False.
        """
        self._foreground_group = group
        if not self._job_is_in_foreground():
            return False
        self._terminal.give_to(group)
        self._signal_command(SIGCONT)
        return True

    def _hand_over_terminal(self) -> None:
        if self._foreground_group is not None and self._terminal.is_with_callers:
            self._terminal.give_to(self._foreground_group)

    def _job_is_in_foreground(self) -> bool:
        return self._terminal.is_with_callers or self._terminal.foreground in self._groups


class Terminal:
    """Passes the terminal between the wrapped command and the shell or script that ran `oarlock`.

    The two are in different process groups, and a terminal has only one foreground process group. All methods do
    nothing if the wrapper has no controlling terminal, or after a hangup.
    """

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
