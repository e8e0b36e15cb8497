"""Lets a command recurse to the same depth on every member, so that it raises RecursionError on all members or none.

Python's limit counts the whole stack, and the number of frames below the command differs between members. A leader and
a follower apply commands from different call sites. If a member is embedded, the host application also adds its own
frames.
"""

import re
import sys
from collections.abc import Callable

FRAMES = 1000


def with_equal_frames[**P, R](function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(_depth() + FRAMES)
    try:
        return function(*args, **kwargs)
    finally:
        sys.setrecursionlimit(limit)


def _depth() -> int:
    """Returns the stack depth as the interpreter counts it.

    The interpreter reports the depth in its error message when it rejects a recursion limit as too low.
    """
    try:
        sys.setrecursionlimit(1)
    except RecursionError as error:
        return int(re.findall(r"\d+", str(error))[1])
    raise AssertionError("the interpreter accepted a recursion limit of 1")
