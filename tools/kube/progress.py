#!/usr/bin/env python3
"""Shows how far long work has come: one line that changes on a terminal, a line each half minute in a log.

    progress.py NAME OUT [FLAG...]    runs `go build -o OUT FLAG... .`, and counts modules and packages meanwhile

Standard library only.
"""

import shutil
import subprocess
import sys
import tempfile
import threading
import time

TO_COMPILE = "{{if .Stale}}{{.ImportPath}}{{end}}"


class Progress:
    """While its block runs, `text` is shown with the time that has gone by. Whoever does the work changes `text`."""

    def __init__(self, text: str) -> None:
        self.text = text
        self._terminal = sys.stderr.isatty()
        self._started_at = time.monotonic()
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._show, daemon=True)

    def __enter__(self) -> Progress:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._ended.set()
        self._thread.join()
        self.print_line(self._line())

    def print_line(self, line: str) -> None:
        """A line that stays."""
        print(f"\r\033[K{line}" if self._terminal else line, file=sys.stderr, flush=True)

    def _show(self) -> None:
        while not self._ended.wait(1 if self._terminal else 30):
            if self._terminal:
                line = self._line()[: shutil.get_terminal_size().columns - 1]
                print(f"\r\033[K{line}", end="", file=sys.stderr, flush=True)
            else:
                self.print_line(self._line())

    def _line(self) -> str:
        minutes, seconds = divmod(int(time.monotonic() - self._started_at), 60)
        return f"{minutes:>2}:{seconds:02}  {self.text}"


def go_build(name: str, out: str, flags: list[str]) -> int:
    """Returns the exit status. Go's output is passed through, except for its progress."""
    with Progress(f"{name}: reading its modules") as progress:
        with open("go.sum") as sums:
            modules = sum("/go.mod " not in line for line in sums)  # some are needed by tests alone
        with tempfile.TemporaryFile("w+") as listed:
            listing = ["go", "list", "-deps", "-f", TO_COMPILE, *flags, "."]
            with subprocess.Popen(listing, stdout=listed, stderr=subprocess.PIPE, text=True) as go:
                downloaded = 0
                for line in go.stderr:
                    if line.startswith("go: downloading"):
                        downloaded += 1
                        progress.text = (
                            f"{name}: downloading module {downloaded} of at most {modules}: {line.split()[2]}"
                        )
                    else:
                        progress.print_line(line.rstrip())
            if go.returncode:
                return go.returncode
            listed.seek(0)
            packages = set(listed.read().split())
        progress.text = f"{name}: linking"
        compiled = 0
        with subprocess.Popen(["go", "build", "-v", "-o", out, *flags, "."], stderr=subprocess.PIPE, text=True) as go:
            for line in go.stderr:
                if line.rstrip() in packages:
                    compiled += 1
                    progress.text = f"{name}: compiling package {compiled} of {len(packages)}: {line.rstrip()}"
                    if compiled == len(packages):
                        progress.text = f"{name}: {compiled} packages compiled, linking"
                else:
                    progress.print_line(line.rstrip())
        progress.text = f"{name}: built, {compiled} packages compiled" if not go.returncode else f"{name}: failed"
        return go.returncode


if __name__ == "__main__":
    try:
        sys.exit(go_build(sys.argv[1], sys.argv[2], sys.argv[3:]))
    except KeyboardInterrupt:  # Go was interrupted, too; what it has compiled so far it finds again
        sys.exit(130)
