"""Runs the checks of a restore on a backup file. The checks need no class of a custom state machine.

The operator's backup Job runs `python -m oarlock.cli.backup_check FILE`, which prints a `CheckResult` as a JSON array.
The state machine modules are imported on demand, because that takes a third of a second.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Literal, NamedTuple

if TYPE_CHECKING:
    from oarlock.machine.verify import StateReport


class CheckResult(NamedTuple):
    verdict: Literal["verified", "damaged", "unchecked"]
    why: str = ""


def inspect_backup(path: Path, prefix: bytes = b"") -> StateReport:
    """Reads and verifies a backup of any state machine. Raises the errors of `oarlock.machine.verify.inspect`."""
    from oarlock.kv import KvMachine
    from oarlock.machine.verify import inspect_any
    from oarlock.typed.restore import AnyMachine

    return inspect_any(path, lambda name: KvMachine() if name == KvMachine.name else AnyMachine(name), prefix)


def check_backup(path: Path) -> CheckResult:
    """Checks a backup. The verdict is `unchecked` if the obstacle is this program or host, rather than the file."""
    from oarlock.machine.errors import CannotApply, NewerState, StateOutOfSpace, WrongState

    try:
        inspect_backup(path)
    except (NewerState, CannotApply, StateOutOfSpace, OSError, MemoryError) as e:
        return CheckResult("unchecked", str(e) or type(e).__name__)
    except WrongState as e:
        return CheckResult("damaged", str(e))
    return CheckResult("verified")


if __name__ == "__main__":
    json.dump(check_backup(Path(sys.argv[1])), sys.stdout)
