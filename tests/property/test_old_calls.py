"""Replays seeded logs of calls with the current code and with release c3a9aec, and compares the results."""

import json
import subprocess
import sys
from pathlib import Path
from typing import Any

from tests.support import releases

from oarlock.machine import Status


def test_seeded_log_gives_the_results_and_state_hashes_of_the_release(tmp_path: Path) -> None:
    def output(python: list[str], name: str) -> list[Any]:
        (tmp_path / name).mkdir()
        # With -P, the modules next to the program cannot hide those of the standard library.
        program = [*python, "-P", releases.ROOT / "tests/support/seeded_legacy_log.py", tmp_path / name, *"12345"]
        done = subprocess.run(program, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return [json.loads(line) for line in done.stdout.splitlines()]

    released = output(releases.python("c3a9aec", tmp_path / "sources"), "released")
    for current, wanted in zip(output([sys.executable], "current"), released, strict=True):
        assert current == wanted
    statuses = {result[0] for line in released if len(line) == 4 for result in line[2]}
    assert statuses >= {Status.OK, Status.INVALID, Status.REJECTED, Status.FAILED, Status.UNKNOWN_COMMAND}
