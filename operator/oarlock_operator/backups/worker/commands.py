"""Runs the `oarlock` command in a Job's Pod."""

from __future__ import annotations

import asyncio
import json
import os
import signal
from collections.abc import Iterable, Mapping

from ..job_protocol import PROGRAM
from .stored_backups import AttemptFailed


async def run_oarlock(arguments: Iterable[object], environment: Mapping[str, str]) -> bytes:
    """Returns the command's JSON output. Raises AttemptFailed with the command's error message."""
    process = await asyncio.create_subprocess_exec(
        *(*PROGRAM, *map(str, arguments), "--output", "json"),
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        env={**os.environ, **environment},
    )
    try:
        stdout, stderr = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
    if process.returncode == -signal.SIGKILL:
        raise AttemptFailed("Refused", "the command was killed: raise the memory limit in spec.job.resources")
    if process.returncode:
        raise AttemptFailed("Refused", _parse_error(stderr))
    return stdout


def _parse_error(stderr: bytes) -> str:
    """Returns the error in the last line of stderr. That line is JSON unless the program crashed."""
    last = (stderr.decode(errors="replace").strip().splitlines() or ["no reason given"])[-1]
    try:
        return str(json.loads(last)["detail"])
    except (ValueError, LookupError, TypeError):
        return last
