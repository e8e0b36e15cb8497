"""Chooses the instruction at which an aborted query gets its exception, so that the query still cleans up.

Code that never ends repeats a loop, a recursive call, or a call that a built-in such as `map` makes. The exception is
raised there, once the repetition has lasted for GRACE_SECONDS. Cleanup code repeats too, but only briefly each time.

Invariants:
* A loop or call is timed from its first pass in the current iteration of the enclosing loop, and in the current call of
  the function. A short `finally` clause or `__exit__` method is therefore not interrupted, however often it runs.
* A loop is interrupted at the first instruction of an iteration that does any work. CPython leaves some jumps and some
  no-op instructions outside the enclosing `with` and `try` statements, whose cleanup an exception would then skip.
"""

import dis
import functools
from itertools import pairwise
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Final, NamedTuple

GRACE_SECONDS: Final = 0.5
MIN_PASSES: Final = 5  # One pass counts for at most this share of the grace period, because the process may stall.
_RECURSION: Final = -1  # This offset precedes every loop, so no iteration restarts the timing of a recursion.


class _Offsets(NamedTuple):
    start: int
    loops: set[int]  # the first working instruction of each loop
    jumps: dict[int, int]  # maps a jump from the end of a loop to that loop, if the loop may begin with `try`


class _Call:
    """The repetitions in one call of a function."""

    def __init__(self) -> None:
        # The time of the last pass and the duration so far, by offset and called function.
        self.passes: dict[tuple[int, CodeType | None], tuple[float, float]] = {}
        self.interrupted_loop: int | None = None

    def has_repeated(self, offset: int, callee: CodeType | None, now: float) -> bool:
        """Records a pass. After it has returned True, the timing starts again."""
        last, seconds = self.passes.pop((offset, callee), (now, 0.0))
        seconds += min(now - last, GRACE_SECONDS / MIN_PASSES)
        if seconds < GRACE_SECONDS:
            self.passes[offset, callee] = (now, seconds)
        return seconds >= GRACE_SECONDS


class AbortPoints:
    """Follows one aborted query. It must see each instruction and each start of the functions that it has seen once."""

    def __init__(self) -> None:
        self._calls: dict[tuple[int, CodeType], _Call] = {}  # A reference to a frame would keep its variables alive.

    def is_due(self, frame: FrameType, now: float) -> bool:
        """Returns True if the exception must be raised before the frame's current instruction.

        `now` is the time in seconds on a clock that stops while the query is paused.
        """
        code, offset = frame.f_code, frame.f_lasti
        offsets = _offsets(code)
        if offset == offsets.start:
            return self._is_call_due(frame, now)
        if offset not in offsets.loops and offset not in offsets.jumps:
            return False
        call = self._call_of(frame)
        if offset in offsets.jumps and offsets.jumps[offset] == call.interrupted_loop:
            call.interrupted_loop = None
            return True  # The loop's own `try` statement has caught the exception. This jump is outside of it.
        if offset not in offsets.loops:
            return False
        call.passes = {key: value for key, value in call.passes.items() if key[0] <= offset}
        if is_due := call.has_repeated(offset, None, now):
            call.interrupted_loop = offset
        return is_due

    def _is_call_due(self, frame: FrameType, now: float) -> bool:
        code = frame.f_code
        self._calls.pop((id(frame), code), None)  # An earlier call may have had the same address.
        if (caller := frame.f_back) is None:
            return False
        # A decorator can put one function on the stack twice, so only a call from the same place is a recursion.
        outer_calls = [
            outer
            for (outer, _), (site, _) in pairwise(walk_stack(caller))
            if outer.f_code is code and site.f_code is caller.f_code and site.f_lasti == caller.f_lasti
        ]
        if outer_calls and self._call_of(outer_calls[-1]).has_repeated(_RECURSION, code, now):
            return True
        return self._call_of(caller).has_repeated(caller.f_lasti, code, now)

    def _call_of(self, frame: FrameType) -> _Call:
        key = (id(frame), frame.f_code)
        return self._calls.get(key) or self._calls.setdefault(key, _Call())


@functools.lru_cache(256)
def _offsets(code: CodeType) -> _Offsets:
    instructions = list(dis.get_instructions(code))
    loops, jumps = set(), {}
    previous, offset = "", 0  # the name of the previous instruction, and the offset that follows it
    for one, following in zip(instructions, [*instructions[1:], instructions[-1]], strict=True):
        if one.opname == "EXTENDED_ARG":  # This prefix is part of the next instruction.
            continue
        if "JUMP_BACKWARD" in one.opname:
            loop = next(other.offset for other in instructions if other.offset >= one.argval and other.opname != "NOP")
            loops.add(loop)
            # The compiler adds the jump that follows a conditional jump after it has assigned the exception handlers.
            if loop != one.argval and not previous.startswith(("POP_JUMP", "NOT_TAKEN")):
                jumps[offset] = loop
        previous, offset = one.opname, following.offset
    return _Offsets(next((one.offset for one in instructions if one.opname == "RESUME"), 0), loops, jumps)
