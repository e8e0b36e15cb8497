"""Makes another thread call a function in the middle of its Python code, so that the function can pause or abort it.

A thread that only computes keeps the GIL for 5 ms whenever the event loop releases it, which the event loop does in
every call to LMDB or to a socket. Such a thread must therefore be paused, and Python has no function for that. This
module uses the hooks for debuggers instead. A hook is installed only on request, so code otherwise runs at full speed.

A request can be missed, so the caller must repeat it until it has had its effect.
"""

import functools
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from traceback import walk_stack
from types import CodeType, FrameType


class Preemption:
    """Create this object in the target thread.

    `callback` receives the interrupted frame. If it raises or returns True, it is called again at the next event.
    """

    def __init__(self, callback: Callable[[FrameType], bool]) -> None:
        self._callback, self._hook = callback, _Hook(self._on_event)

    def request(self) -> None:
        """Any thread may call this method, but the target thread must not end during the call."""
        self._hook.install()

    def step(self, frame: FrameType) -> None:
        """Makes every instruction of `frame` and its caller an event. Only the callback may call this method."""
        self._hook.step(frame)
        if frame.f_back is not None:
            self._hook.step(frame.f_back)

    def cancel(self) -> None:
        """Only the target thread may call this method."""
        self._hook.remove()

    def _on_event(self, frame: FrameType) -> None:
        if not self._callback(frame):
            self.cancel()


_events = sys.monitoring.events
_EVENTS = (_events.JUMP, _events.PY_START, _events.PY_RETURN, _events.PY_YIELD)
_STEP_EVENTS = (_events.INSTRUCTION, _events.PY_START)  # An exception in a jump event can miss its handler.
_TOOL_IDS = (4, 3, 5, 2)  # Python assigns no purpose to the first two.
_hooks: dict[int, _Hook] = {}  # the installed hooks, by thread ID
_lock = threading.RLock()


class _Hook:
    """Monitors the functions that are on the thread's stack."""

    def __init__(self, on_event: Callable[[FrameType], None]) -> None:
        self.on_event, self._thread_id = on_event, threading.get_ident()
        self.codes: dict[int, CodeType] = {}  # by identity
        self.is_stepping = False

    def install(self) -> None:
        with _lock:
            if (tool := _tool_id()) is not None and (top := sys._current_frames().get(self._thread_id)):
                _hooks[self._thread_id] = self
                for frame, _ in walk_stack(top):
                    self._monitor(tool, frame)

    def step(self, frame: FrameType) -> None:
        if self.is_stepping and id(frame.f_code) in self.codes:
            return
        with _lock:
            if (tool := _tool_id()) is not None:
                if not self.is_stepping:
                    self.is_stepping = True
                    for code in self.codes.values():
                        _select_events(tool, code)
                self._monitor(tool, frame)

    def remove(self) -> None:
        with _lock:
            if _hooks.pop(self._thread_id, None) and (tool := _tool_id()) is not None:
                for code in self.codes.values():
                    _select_events(tool, code)
                self.codes.clear()

    def _monitor(self, tool: int, frame: FrameType) -> None:
        if id(code := frame.f_code) not in self.codes and frame.f_globals is not globals():
            self.codes[id(code)] = code
            _select_events(tool, code)


def _select_events(tool: int, code: CodeType) -> None:
    """All threads that run a function share its events."""
    hooks = [hook for hook in _hooks.values() if id(code) in hook.codes]
    events = _STEP_EVENTS if any(hook.is_stepping for hook in hooks) else _EVENTS
    sys.monitoring.set_local_events(tool, code, sum(events) if hooks else 0)


def _dispatch(*_: object) -> None:
    if hook := _hooks.get(threading.get_ident()):
        frame = sys._getframe(1)
        if not hook.is_stepping or id(frame.f_code) in hook.codes:  # The event may be meant for another thread.
            hook.on_event(frame)


@functools.cache
def _tool_id() -> int | None:
    for tool in _TOOL_IDS:
        with suppress(ValueError):  # Another tool has this ID.
            sys.monitoring.use_tool_id(tool, "oarlock")
            for event in {*_EVENTS, *_STEP_EVENTS}:
                sys.monitoring.register_callback(tool, event, _dispatch)
            return tool
    return None
