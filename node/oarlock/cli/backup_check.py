"""Runs the checks of a restore on a backup file. The checks need no class of a custom state machine.

The operator's backup Job runs this module as a child process. It prints a JSON array with `verified`, `damaged` or
`unchecked`, and the reason. The state machine modules are imported on demand, which takes a third of a second.

Details of safety rule 35 (revision jump):

* A restore command verifies the backup too, and compares its content hash with the member's. Above 64 MiB, it leaves
  the records to the member, which first checks the upload's SHA-256. A new backup counts as verified only if its
  receiver has run the same checks.
"""

import json
import sys
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from oarlock.machine.integrity.verify import Depth, StateReport, Verdict

_PRINTED_KINDS = {"intact": "verified", "damaged": "damaged", "foreign": "unchecked", "unchecked": "unchecked"}


def inspect_backup(path: Path, prefix: bytes = b"", depth: Depth | None = None) -> StateReport:
    """Verifies a backup of any state machine, by default completely. Raises the errors of `verify.inspect`."""
    from oarlock.machine.integrity.verify import Depth, inspect_any
    from oarlock.verification.inspectors import inspector_for

    return inspect_any(path, inspector_for, prefix, depth or Depth.CONTENT)


def check_backup(path: Path) -> Verdict:
    from oarlock.machine.integrity.verify import CHECK_ERRORS, Depth, Verdict, verdict_of

    try:
        inspect_backup(path, depth=Depth.RECORDS)
    except CHECK_ERRORS as e:
        return verdict_of(e, describe_damage=str)
    return Verdict("intact")


def main() -> None:
    verdict = check_backup(Path(sys.argv[1]))
    json.dump([_PRINTED_KINDS[verdict.kind], verdict.why], sys.stdout)


if __name__ == "__main__":
    main()
