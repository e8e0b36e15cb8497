"""Reports the progress of a long step on stderr. A step that finishes quickly prints nothing."""

import time
from collections.abc import Callable, Iterable, Iterator

from oarlock.cli.output import print_note

INTERVAL_SECONDS = 2.0


def progress_notes(step: str, clock: Callable[[], float] = time.monotonic) -> Callable[[int, int], None]:
    """Returns a function `report(done, total)` that prints the progress as a percentage."""
    next_at = clock() + INTERVAL_SECONDS

    def report(done: int, total: int) -> None:
        nonlocal next_at
        if total and clock() >= next_at:
            print_note(f"{step}: {100 * done // total}%")
            next_at = clock() + INTERVAL_SECONDS

    return report


def counted[T](label: str, items: Iterable[T], clock: Callable[[], float] = time.monotonic) -> Iterator[T]:
    """Yields the items, and prints how many there have been. Use this function if the total is unknown."""
    next_at = clock() + INTERVAL_SECONDS
    for count, item in enumerate(items, 1):
        if clock() >= next_at:
            print_note(f"{label}: {count:,}")
            next_at = clock() + INTERVAL_SECONDS
        yield item
