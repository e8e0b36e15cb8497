"""Redraws a terminal with the lines of the overview, and detects when the user presses q to quit."""

import contextlib
import os
import select
import shutil
import signal
import sys
import termios
import textwrap
import time
import tty
from collections.abc import Iterator, Sequence
from typing import Any, Final

from oarlock.cli.output import print_result
from oarlock.cli.top.layout import Line

_STYLES: Final = {"healthy": "1;32", "warning": "1;33", "critical": "1;31", "heading": "1"}
_HOME, _CLEAR_LINE, _CLEAR_REST = "\x1b[H", "\x1b[K", "\x1b[J"
_ENTER, _LEAVE = b"\x1b[?1049h\x1b[?25l", b"\x1b[?25h\x1b[?1049l"  # The alternate screen, without a cursor.


def apply_style(line: Line) -> str:
    code = None if os.environ.get("NO_COLOR") else _STYLES.get(line.style)
    return f"\x1b[{code}m{line.text}\x1b[0m" if code else line.text


def fit_to_screen(lines: Sequence[Line], columns: int, rows: int) -> list[Line]:
    """Wraps long lines, and drops the lines that do not fit on the screen."""
    wrapped = [
        Line(part, line.style)
        for line in lines
        for part in textwrap.wrap(line.text, max(columns, 10), subsequent_indent="  ", break_on_hyphens=False) or [""]
    ]
    return wrapped[:rows]


def width() -> int:
    """Returns the terminal's width minus one.

    The last column stays empty. A character there would be erased by the escape sequence that clears the rest of the
    line.
    """
    return shutil.get_terminal_size().columns - 1


def height() -> int:
    return shutil.get_terminal_size().lines


def draw(lines: Sequence[Line]) -> None:
    text = f"{_CLEAR_LINE}\n".join(map(apply_style, fit_to_screen(lines, width(), height())))
    print_result(f"{_HOME}{text}{_CLEAR_REST}".encode(sys.stdout.encoding, "replace"))


@contextlib.contextmanager
def full_screen() -> Iterator[None]:
    """Switches the terminal to full-screen mode for the duration of the `with` block.

    The terminal returns to normal while Ctrl-Z suspends the process. Within the block, SIGTERM raises
    KeyboardInterrupt.
    """
    settings = termios.tcgetattr(0) if os.isatty(0) else None

    def enter_screen() -> None:
        if settings is not None:
            restore.callback(_restore_settings, settings)
            tty.setcbreak(0)
        restore.callback(print_result, _LEAVE)
        print_result(_ENTER)

    def suspend(*_: object) -> None:
        restore.close()
        signal.signal(signal.SIGTSTP, signal.SIG_DFL)
        signal.raise_signal(signal.SIGTSTP)  # This call returns when the process continues.
        signal.signal(signal.SIGTSTP, suspend)
        enter_screen()

    with contextlib.ExitStack() as handlers, contextlib.ExitStack() as restore:
        handlers.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, signal.default_int_handler))
        handlers.callback(signal.signal, signal.SIGTSTP, signal.signal(signal.SIGTSTP, suspend))
        enter_screen()
        yield


def _restore_settings(settings: list[Any]) -> None:
    with contextlib.suppress(termios.error):  # The terminal may have been closed.
        termios.tcsetattr(0, termios.TCSAFLUSH, settings)


def wants_to_quit(wait_seconds: float) -> bool:
    """Returns whether the user has pressed q, or presses it within `wait_seconds`."""
    if not os.isatty(0):
        time.sleep(wait_seconds)
        return False
    if not select.select([0], [], [], wait_seconds)[0]:
        return False
    keys = os.read(0, 1024)
    return not keys or b"q" in keys.lower()
