"""Implements the `oarlock` command, which runs members, calls their HTTP APIs, and works with backups.

`main` calls `build_app`, which imports only the requested command, because importing all commands would take longer
than a typical command's work. Each subpackage implements a group of commands, except for the shared helpers in
`process`. Commands reach the client port through `connect`, and the peer port through `connect_admin`. They raise
`CommandError` or `CallError`, which `OutputCommand` reports as text or JSON.

Invariants:
* Results go to stdout, and all other messages go to stderr.
* The exit code is 2 for a usage error, 1 if a request was certainly not applied, and 3 if its outcome is unknown. See
  safety rule 8 (write outcomes). `oarlock lock` and `oarlock elect` also pass on their command's exit status.
* Tokens and passwords are removed from messages, and terminal control characters are escaped.
"""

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
