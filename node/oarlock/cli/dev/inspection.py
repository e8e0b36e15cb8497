"""Loads the user's state machine class in a new process.

A new process has no cached modules, so it sees the current source files. It also keeps a faulty class from crashing
`oarlock dev`.
"""

import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import msgspec

from oarlock.cli.dev.members import POLL_SECONDS, START_SECONDS, start_process
from oarlock.cli.dev.probe_messages import LoadedClass, LoadError, Message, SourceFile
from oarlock.cli.process.source_files import Fingerprints, changed_paths

OUTPUT_LINES = 20


@dataclass(frozen=True, slots=True)
class Inspection:
    """The result of loading a class. If `loaded` is None, `error` gives the reason.

    `output` has the last lines that the import printed, including warnings.
    """

    loaded: LoadedClass | None
    error: str
    files: Fingerprints
    output: list[str]


class Inspector:
    """Inspects the class that `--machine` names."""

    def __init__(self, machine_spec: str) -> None:
        self._machine_spec = machine_spec

    def inspect(self, while_waiting: Callable[[], None] = lambda: None, *, until_changed: bool = False) -> Inspection:
        """Loads the user's class in a separate process, and returns the result.

        If `until_changed` is True, the process is killed as soon as the user edits any source file that the process has
        imported.
        """
        with tempfile.TemporaryDirectory(prefix="oarlock-dev-") as directory:
            report, output = Path(directory, "report"), Path(directory, "output")
            report.touch()
            with output.open("wb") as log:
                command = [sys.executable, "-m", f"{__package__}.probe", self._machine_spec, str(report)]
                child = start_process(command, log)
            deadline = time.monotonic() + START_SECONDS
            try:
                while (code := _exit_code(child)) is None and time.monotonic() < deadline:
                    if until_changed and changed_paths(_files(_messages(report))):
                        break
                    while_waiting()
            finally:
                child.kill()
                child.wait()
            messages = _messages(report)
            printed = output.read_text("utf-8", "replace").splitlines()[-OUTPUT_LINES:]
        loaded = next((m for m in messages if isinstance(m, LoadedClass)), None)
        error = next((m.message for m in messages if isinstance(m, LoadError)), "")
        if not error and code is None:
            error = f"importing {self._machine_spec} did not finish within {START_SECONDS:g} s"
        elif not error and (code or loaded is None):
            error = f"importing {self._machine_spec} ended the process with code {code}"
        return Inspection(loaded, error, _files(messages), printed)


def _exit_code(child: subprocess.Popen[bytes]) -> int | None:
    try:
        return child.wait(POLL_SECONDS)
    except subprocess.TimeoutExpired:
        return None


def _messages(report: Path) -> list[Message]:
    complete_lines = report.read_bytes().split(b"\n")[:-1]
    return list(map(msgspec.json.Decoder(Message).decode, complete_lines))


def _files(messages: list[Message]) -> dict[str, str]:
    return {m.path: m.fingerprint for m in messages if isinstance(m, SourceFile)}
