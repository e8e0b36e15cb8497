"""Runs the `oarlock` command in a Job's Pod."""

import json
import signal
from collections.abc import Iterable, Mapping

from oarlock.base import child_process

from .stored_backups import AttemptFailed


async def run_oarlock(arguments: Iterable[object], environment: Mapping[str, str]) -> bytes:
    """Returns the command's JSON output. Raises AttemptFailed with the command's error message."""
    status, stdout, stderr = await child_process.run(
        "oarlock.cli", *arguments, "--output", "json", variables=environment
    )
    if status == -signal.SIGKILL:
        raise AttemptFailed("Refused", "the command was killed: raise the memory limit in spec.job.resources")
    if status:
        raise AttemptFailed("Refused", _parse_error(stderr))
    return stdout


def _parse_error(stderr: bytes) -> str:
    """Returns the error in the last line of stderr. That line is JSON unless the program crashed."""
    last = child_process.last_line(stderr) or "no reason given"
    try:
        return str(json.loads(last)["detail"])
    except ValueError, LookupError, TypeError:
        return last
