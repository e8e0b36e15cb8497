"""Migrates the state to a later version of a class. All calls to `migrate` together form one atomic change."""

import inspect
from collections.abc import Callable, Iterator
from typing import Any

from oarlock.typed.definition import Machine
from oarlock.typed.legacy.recursion_limit import with_equal_frames
from oarlock.typed.rows.source import Changes


def run_migration(new_state: Callable[[], Machine], old: int, new: int) -> Iterator[Changes | None]:
    """Runs the migration from class version `old` to `new` as a generator.

    The generator yields None at each `yield` in the user's `migrate`, so that the event loop can run. The last item is
    the list of changed rows.

    Raises any exception that the migration raises. After a KeyboardInterrupt, the migration is restarted once, so that
    Ctrl-C does not count as a failed migration.
    """
    try:
        yield from _attempt_migration(new_state, old, new)
    except KeyboardInterrupt:
        yield from _attempt_migration(new_state, old, new)


def _attempt_migration(new_state: Callable[[], Machine], old: int, new: int) -> Iterator[Changes | None]:
    state = new_state()
    for version in range(old, new):
        steps: Any = with_equal_frames(state.migrate, version)
        if inspect.isgenerator(steps):
            while with_equal_frames(_advance_migration, steps):
                yield None
    state._rows.raise_failure()
    yield with_equal_frames(state._rows.changes)


def _advance_migration(steps: Any) -> bool:
    """Advances the migration to its next `yield`. Returns False if the migration has finished.

    If the migration raises GeneratorExit, this function raises RuntimeError instead. Python uses GeneratorExit to close
    generators, so the caller would not recognize it as a failure.
    """
    try:
        next(steps)
    except StopIteration:
        return False
    except GeneratorExit as error:
        raise RuntimeError("the migration raised GeneratorExit") from error
    return True
