"""The same number of frames for a command on every member, so that a RecursionError strikes all of them or none.

How deep the stack is differs from member to member: a leader applies in another place than a follower, and a program
that embeds a member has frames of its own below.
"""

from __future__ import annotations

import re
import sys
from collections.abc import Callable
from typing import ParamSpec, TypeVar

FRAMES = 1000

P = ParamSpec("P")
R = TypeVar("R")


def with_equal_frames(function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R:
    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(_depth() + FRAMES)
    try:
        return function(*args, **kwargs)
    finally:
        sys.setrecursionlimit(limit)


def _depth() -> int:
    """As the interpreter counts it: it says so when it refuses a limit that is too low."""
    try:
        sys.setrecursionlimit(1)
    except RecursionError as refused:
        return int(re.findall(r"\d+", str(refused))[1])
    raise AssertionError("there is no stack without a frame")
