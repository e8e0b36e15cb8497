"""From one version of a class to a later one: `migrate` for each version in turn, as one change."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterator
from typing import Any

from oarlock.typed.definition import Machine
from oarlock.typed.recursion_limit import with_equal_frames
from oarlock.typed.row_buffer import Changes, Rows


def migrated(new_state: Callable[[], Machine], rows: Rows, old: int, new: int) -> Iterator[Changes | None]:
    """Yields None where the loop may turn, and at the end what has changed. Raises what a migration does; a person's
    Ctrl-C in the middle of it is not one of those."""
    try:
        yield from _once(new_state, rows, old, new)
    except KeyboardInterrupt:
        yield from _once(new_state, rows, old, new)


def _once(new_state: Callable[[], Machine], rows: Rows, old: int, new: int) -> Iterator[Changes | None]:
    rows.forget()
    state = new_state()
    for version in range(old, new):
        steps: Any = with_equal_frames(state.migrate, version)
        if inspect.isgenerator(steps):
            while with_equal_frames(_step, steps):
                yield None
    yield with_equal_frames(rows.changes)


def _step(steps: Any) -> bool:
    """False at its end. A GeneratorExit of its own must not be taken for the end of whoever runs it."""
    try:
        next(steps)
    except StopIteration:
        return False
    except GeneratorExit as error:
        raise RuntimeError("the migration raised GeneratorExit") from error
    return True
