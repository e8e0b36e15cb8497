"""Runs a real member that stops itself with SIGSTOP just before a chosen file operation.

    python -P stopping_member.py TRIGGER TUNING ... serve OPTIONS

TUNING is a JSON object that overrides fields of `Tuning`. The test creates the file TRIGGER, with one regular
expression per line. The member matches them in order against `OPERATION PATH`, and stops at the last match.
"""

import json
import os
import re
import signal
import sys
import threading
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

from oarlock.cli import main
from oarlock.runtime.node import Node
from oarlock.runtime.settings import Tuning
from oarlock.storage.filesystem import RealFiles

OPERATIONS = ("write", "write_durably", "sync", "sync_directory", "rename", "unlink_gradually", "rmdir")


class Trigger:
    def __init__(self, path: Path) -> None:
        self._path, self._lock = path, threading.Lock()
        self._patterns: list[str] = []

    def wrap(self, name: str, operation: Callable[..., None]) -> Callable[..., None]:
        def observed(_: RealFiles, target: int | Path, *arguments: Any) -> None:
            with self._lock:
                self._observe(name, target)
            operation(target, *arguments)

        return observed

    def _observe(self, name: str, target: int | Path) -> None:
        if self._path.exists():
            self._patterns = self._path.read_text().splitlines()
            self._path.unlink()
        if not self._patterns:
            return
        path = os.readlink(f"/proc/self/fd/{target}") if isinstance(target, int) else target
        if re.fullmatch(self._patterns[0], f"{name} {path}"):
            del self._patterns[0]
            if not self._patterns:
                signal.raise_signal(signal.SIGSTOP)


if __name__ == "__main__":
    trigger, tuning, start = Trigger(Path(sys.argv[1])), Tuning(**json.loads(sys.argv[2])), Node.start
    for method in OPERATIONS:
        setattr(RealFiles, method, trigger.wrap(method, getattr(RealFiles(), method)))
    Node.start = lambda settings, *rest, **named: start(replace(settings, tuning=tuning), *rest, **named)
    sys.argv = ["oarlock", *sys.argv[sys.argv.index("serve") :]]
    main()
