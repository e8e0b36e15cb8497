"""Implements the `oarlock` command, which runs members and calls their HTTP APIs. The logic is in other packages."""

from __future__ import annotations

import gc
import signal
import sys

from oarlock.base import stdio

LONG_RUNNING = ("serve", "dev")
WRAPPERS = ("lock", "elect")


def main() -> None:
    """Runs the CLI. Heavy imports are deferred until a command runs, so that `--help` is fast."""
    gc.set_threshold(100_000)  # Imports create many objects but no garbage.
    if sys.argv[1:] and sys.argv[1] in LONG_RUNNING:
        # The background writers start before the arguments are parsed, so that they also write a usage error.
        stdio.write_in_background()
        # PID 1 of a container ignores SIGTERM unless it has a handler. The command soon replaces this handler.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    if sys.argv[1:] and sys.argv[1] in WRAPPERS and signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C during the imports must not print a traceback
    from oarlock.cli.app import build_app

    build_app(next(iter(sys.argv[1:]), ""))(prog_name="oarlock")
