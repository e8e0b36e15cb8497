"""Detects a command that never finishes. This module applies only to log entries from before cluster version 3.

Before that version, every member executes every call. A call that never finishes therefore blocks every member, and the
cluster stops responding. A background thread logs the command, and records it in a file in the data directory. At the
next start, the member pauses before it replays that command. During the pause, the member's status tells an
administrator how to skip the command.
"""

import json
import threading
import time
from pathlib import Path

from oarlock.base.event_logging import log
from oarlock.typed.runtime_state import RuntimeState

STUCK_SECONDS = 10.0
POLL_SECONDS = 1.0
RECORD_FILE = "stuck-command"


def start_watchdog(machine: RuntimeState, data_dir: Path, stopped: threading.Event) -> str:
    """Starts a thread that watches for stuck commands until the event `stopped` is set.

    A command may have been recorded as stuck before the member restarted. In that case, this function returns a message
    about the command, and otherwise an empty string. The caller stores the result in `TypedMachine.hold`, so that the
    member pauses before it replays the command.
    """
    record_file = data_dir / RECORD_FILE
    hold = _read_hold_reason(record_file, machine)
    threading.Thread(target=_watch, args=(machine, record_file, stopped), name="commands", daemon=True).start()
    return hold


def _read_hold_reason(record_file: Path, machine: RuntimeState) -> str:
    try:
        record = json.loads(record_file.read_text())
        command, index = str(record["command"]), int(record["index"])
    except OSError, ValueError, KeyError, TypeError:
        return ""
    if index in machine.skip:
        return ""
    return (
        f"the command {command} (index {index}) did not finish before the last restart; to skip it, start all members"
        f" with --skip {index}"
    )


def _watch(machine: RuntimeState, record_file: Path, stopped: threading.Event) -> None:
    reported_index = 0
    while not stopped.wait(POLL_SECONDS):
        running = machine.running_legacy_call
        if reported_index and (running is None or running[1] != reported_index):
            record_file.unlink(missing_ok=True)  # The command has finished after all.
            reported_index = 0
        if running is None or reported_index or time.perf_counter() - running[2] < STUCK_SECONDS:
            continue
        command, reported_index, _ = running
        log.error(
            "command_stuck",
            command=command,
            index=reported_index,
            remedy=f"start all members with --skip {reported_index}",
        )
        try:
            record_file.write_text(json.dumps({"command": command, "index": reported_index}))
        except OSError as error:
            log.warning("command_stuck", command=command, index=reported_index, why=str(error))
