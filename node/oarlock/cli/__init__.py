"""The command `oarlock`: runs members, and speaks HTTP to them. It composes; every decision is made elsewhere."""

from __future__ import annotations

import gc
import signal
import sys

from oarlock import stdio

LONG_RUNNING = ("serve", "dev")
WRAPPERS = ("lock", "elect")


def main() -> None:
    """The entry point. The commands' own imports wait until one of them runs, so that `--help` is quick."""
    gc.set_threshold(100_000)  # imports make many objects and no garbage
    if sys.argv[1:] and sys.argv[1] in LONG_RUNNING:  # first of all, as a complaint about an option is output too
        stdio.write_in_background()
        # Without a handler, the first process of a container ignores it; the command has its own a second later.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if sys.argv[1:] and sys.argv[1] in WRAPPERS and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C during the imports must not print a traceback
    from oarlock.cli.app import make

    make(next(iter(sys.argv[1:]), ""))(prog_name="oarlock")
