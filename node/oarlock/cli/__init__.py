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

import gc
import os
import signal
import sys
from collections.abc import Mapping

from oarlock.cli.interrupts import exit_at_once_on_interrupt, handles_interrupt

LONG_RUNNING = ("serve", "dev")
WRAPPERS = ("lock", "elect")


def main() -> None:
    """Runs the CLI. Heavy imports are deferred until a command runs, so that `--help` is fast."""
    name, is_completion = _command_name(sys.argv[1:]), "_OARLOCK_COMPLETE" in os.environ
    if name in WRAPPERS and handles_interrupt():
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # A wrapper is terminated by the signal, as its command would be.
    exit_at_once_on_interrupt()
    thresholds = gc.get_threshold()
    gc.set_threshold(100_000)  # Imports create many objects but no garbage.
    # httpx would import its own command line tool, with click, rich and pygments, but works without that tool.
    sys.modules.setdefault("httpx._main", None)  # type: ignore[arg-type]
    if name in LONG_RUNNING:
        # PID 1 of a container ignores SIGTERM unless it has a handler. The command soon replaces this handler. An
        # exception can be lost during an import, so only `dev` raises one, in order to delete its temporary directory.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit(143) if name == "dev" else os._exit(143))
        from oarlock.base import stdio

        # The background writers start before the arguments are parsed, so that they also write a usage error.
        stdio.write_in_background()
    from oarlock.cli.app import COMMANDS, build_app, build_outline

    if is_completion:
        sys.set_lazy_imports("all")  # A completion needs only the declarations of a command, and runs none of its code.
        typed = _command_name(_finished_words(os.environ))
        app = build_app(typed) if typed in COMMANDS else build_outline()
    else:
        app = build_outline() if sys.argv[1:] in ([], ["-h"], ["--help"]) else build_app(name)
    gc.freeze()  # The collections at exit then skip the objects of the imported modules.
    if name != "serve":  # A member tunes the collector itself, in `tune_gc`.
        gc.set_threshold(*thresholds)  # Otherwise, a few objects in a reference cycle could keep large buffers.
    app(prog_name="oarlock")


def _command_name(arguments: list[str]) -> str:
    """Skips the connection options that precede the command's name. Each of them takes a value."""
    while arguments[1:] and arguments[0].startswith("-") and arguments[0] not in ("-h", "--help", "--"):
        arguments = arguments[1 if _has_value(arguments[0]) else 2 :]
    return arguments[0] if arguments else ""


def _finished_words(environment: Mapping[str, str]) -> list[str]:
    """Returns the arguments before the one that the shell wants to complete. Bash passes them in its own variables."""
    if "COMP_CWORD" in environment:
        return environment.get("COMP_WORDS", "").split()[1 : int(environment["COMP_CWORD"])]
    line = environment.get("_TYPER_COMPLETE_ARGS", "")
    return line.split()[1 : None if line.endswith(" ") else -1]


def _has_value(option: str) -> bool:
    return "=" in option if option.startswith("--") else len(option) > 2
