"""Passes the playground's actions from the web server's thread to the main thread, which owns the member processes.

An action is either performed or reported as rejected. If the HTTP request for an action times out, the action is
dropped and does not run later.
"""

import asyncio
import queue
from concurrent.futures import Future
from enum import StrEnum

from oarlock.api.http.errors import ApiError
from oarlock.cli.dev.members import MemberProcess, Members
from oarlock.cli.dev.terminal import show

MAX_WAITING = 16
WAIT_SECONDS = 15.0


class Action(StrEnum):
    KILL = "kill"
    PAUSE = "pause"
    RESUME = "resume"
    RESTART = "restart"


class Actions:
    def __init__(self, members: Members) -> None:
        self._members = members
        # Unlike `Queue`, a `SimpleQueue` stays usable if Ctrl-C interrupts one of its methods.
        self._waiting: queue.SimpleQueue[tuple[Action, MemberProcess, Future[None]]] = queue.SimpleQueue()

    async def request(self, action: Action, process: MemberProcess) -> None:
        """Waits until the main thread has performed the action. Raises ApiError if the action was not performed."""
        done: Future[None] = Future()
        if self._waiting.qsize() < MAX_WAITING:
            self._waiting.put((action, process, done))
            await asyncio.wait([result := asyncio.wrap_future(done)], timeout=WAIT_SECONDS)
            if not done.cancel():
                return await result
        raise ApiError("overloaded", "`oarlock dev` is busy, for example with a reload; try again", retryable=True)

    def perform_next(self, timeout_seconds: float) -> None:
        """Waits for the console to request an action, such as killing a member, and performs it.

        Waits for at most `timeout_seconds`. Only the main thread may call this method.
        """
        try:
            action, process, done = self._waiting.get(timeout=timeout_seconds)
        except queue.Empty:
            return
        if not done.set_running_or_notify_cancel():
            return
        if reason := self._obstacle(action, process):
            done.set_exception(ApiError("rejected", reason))
            return
        self._perform(action, process)
        done.set_result(None)

    def _obstacle(self, action: Action, process: MemberProcess) -> str:
        """Returns the reason why the action is impossible, or an empty string."""
        if action is Action.RESTART:
            return "the class cannot be loaded; fix it and save the file" if self._members.restarts_paused else ""
        if not process.running:
            return f"{process.name} is not running; restart it first"
        if action is Action.RESUME and not process.paused:
            return f"{process.name} is not paused"
        return f"{process.name} is already paused" if action is Action.PAUSE and process.paused else ""

    def _perform(self, action: Action, process: MemberProcess) -> None:
        match action:
            case Action.KILL:
                self._members.kill(process)
                show(f"{process.name} was killed in the console, and stays down until you restart it there")
            case Action.PAUSE:
                self._members.pause(process)
                show(f"{process.name} was paused in the console")
            case Action.RESUME:
                self._members.resume(process)
                show(f"{process.name} was resumed in the console")
            case Action.RESTART:
                self._members.restart(process)
