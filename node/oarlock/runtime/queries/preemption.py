"""Makes another thread call a function in the middle of its Python code, so that the function can pause or abort it.

A thread that only computes keeps the GIL for 5 ms whenever the event loop releases it, which the event loop does in
every call to LMDB or to a socket. Such a thread must therefore be paused, and Python has no function for that. This
module uses the hooks for debuggers instead. A hook is installed only on request, so code otherwise runs at full speed.

A request can be missed, so the caller must repeat it until it has had its effect.
"""

from __future__ import annotations

import dis
import functools
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from traceback import walk_stack
from types import CodeType, FrameType


def is_repeating(frame: FrameType) -> bool:
    """Returns True at the jump of a loop, or at the start of a recursive call. Any endless code reaches such a point.

    An exception at an arbitrary point could skip the end of a `with` block, and leave a lock held.
    """
    code = frame.f_code
    loops, start = _offsets(code)
    if frame.f_lasti == start and frame.f_back is not None:
        return any(caller.f_code is code for caller, _ in walk_stack(frame.f_back))
    return frame.f_lasti in loops


@functools.lru_cache(256)
def _offsets(code: CodeType) -> tuple[set[int], int]:
    """Returns the bytecode offsets of both ends of each backward jump, and the offset at which the code starts."""
    instructions = list(dis.get_instructions(code))
    loops = {end for one in instructions if "JUMP_BACKWARD" in one.opname for end in (one.offset, one.argval)}
    return loops, next((one.offset for one in instructions if one.opname == "RESUME"), 0)


class Preemption:
    """Create this object in the target thread.

    `callback` receives the interrupted frame, and may raise. If it returns True, it is called again at the next event.
    """

    def __init__(self, callback: Callable[[FrameType], bool]) -> None:
        self._callback, self._hook = callback, _Hook(self._on_event)

    def request(self) -> None:
        """Any thread may call this method, but the target thread must not end during the call."""
        self._hook.install()

    def cancel(self) -> None:
        """Only the target thread may call this method."""
        self._hook.remove()

    def _on_event(self, frame: FrameType) -> None:
        repeats = False
        try:
            repeats = self._callback(frame)
        finally:
            if not repeats:
                self.cancel()


if sys.version_info >= (3, 12):
    _EVENTS = [getattr(sys.monitoring.events, name) for name in ("JUMP", "PY_START", "PY_RETURN", "PY_YIELD")]
    _TOOL_IDS = (4, 3, 5, 2)  # Python assigns no purpose to the first two.
    _hooks: dict[int, _Hook] = {}  # the installed hooks, by thread ID
    _lock = threading.RLock()

    class _Hook:
        """Monitors the functions that are on the thread's stack."""

        def __init__(self, on_event: Callable[[FrameType], None]) -> None:
            self.on_event, self._thread_id = on_event, threading.get_ident()
            self.codes: dict[int, CodeType] = {}  # by identity

        def install(self) -> None:
            with _lock:
                if (tool := _tool_id()) is not None and (top := sys._current_frames().get(self._thread_id)):
                    _hooks[self._thread_id] = self
                    for frame, _ in walk_stack(top):
                        if id(code := frame.f_code) not in self.codes and frame.f_globals is not globals():
                            self.codes[id(code)] = code
                            sys.monitoring.set_local_events(tool, code, sum(_EVENTS))

        def remove(self) -> None:
            with _lock:
                if _hooks.pop(self._thread_id, None) and (tool := _tool_id()) is not None:
                    for key, code in self.codes.items():
                        if not any(key in other.codes for other in _hooks.values()):
                            sys.monitoring.set_local_events(tool, code, 0)
                    self.codes.clear()

    def _dispatch(*_: object) -> None:
        if hook := _hooks.get(threading.get_ident()):
            hook.on_event(sys._getframe(1))

    @functools.cache
    def _tool_id() -> int | None:
        for tool in _TOOL_IDS:
            with suppress(ValueError):  # Another tool has this ID.
                sys.monitoring.use_tool_id(tool, "oarlock")
                for event in _EVENTS:
                    sys.monitoring.register_callback(tool, event, _dispatch)
                return tool
        return None

else:
    from oarlock.base import system

    class _Hook:
        """Traces the thread."""

        def __init__(self, on_event: Callable[[FrameType], None]) -> None:
            self._on_event, self._debugger, self._trace = on_event, sys.gettrace(), system.remote_tracer()

        def install(self) -> None:
            with suppress(RuntimeError):  # Another thread may be setting a trace function.
                self._trace(self)

        def remove(self) -> None:
            with suppress(RuntimeError):
                sys.settrace(self._debugger)

        def __bool__(self) -> bool:
            self._on_event(sys._getframe(1))
            return False
