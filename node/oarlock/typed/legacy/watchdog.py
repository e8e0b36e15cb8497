"""Detects a command that never finishes. This module applies only to log entries from before cluster version 3.

Before that version, every member executes every call. A call that never finishes therefore blocks every member, and the
cluster stops responding. A background thread logs the command, and records it in a file in the data directory. At the
next start, the member pauses before it replays that command. During the pause, the member's status tells an
administrator how to skip the command.
"""

from __future__ import annotations

import json
import threading
import time
from pathlib import Path

from oarlock.event_logging import log
from oarlock.typed.runtime_state import RuntimeState

STUCK_SECONDS = 10.0
LOOK_SECONDS = 1.0
NOTE = "stuck-command"


def start_watchdog(machine: RuntimeState, data_dir: Path, over: threading.Event) -> None:
    """Starts a thread that watches for stuck commands until the event `over` is set.

    A command may have been recorded as stuck before the member restarted. In that case, this function first sets
    `machine.hold` to a message about the command. The member then pauses before it replays the command.
    """
    note = data_dir / NOTE
    machine.hold = _noted(note, machine)
    threading.Thread(target=_watch, args=(machine, note, over), name="commands", daemon=True).start()


def _noted(note: Path, machine: RuntimeState) -> str:
    try:
        said = json.loads(note.read_text())
        command, index = str(said["command"]), int(said["index"])
    except (OSError, ValueError, KeyError, TypeError):
        return ""
    if index in machine.skip:
        return ""
    return (
        f"the command {command} (index {index}) did not finish before the last restart; to skip it, start all members"
        f" with --skip {index}"
    )


def _watch(machine: RuntimeState, note: Path, over: threading.Event) -> None:
    told = 0
    while not over.wait(LOOK_SECONDS):
        running = machine.running_legacy_call
        if told and (running is None or running[1] != told):
            note.unlink(missing_ok=True)  # The command has finished after all.
            told = 0
        if running is None or told or time.perf_counter() - running[2] < STUCK_SECONDS:
            continue
        command, told, _ = running
        log.error("command_stuck", command=command, index=told, remedy=f"start all members with --skip {told}")
        try:
            note.write_text(json.dumps({"command": command, "index": told}))
        except OSError as error:
            log.warning("command_stuck", command=command, index=told, why=str(error))
