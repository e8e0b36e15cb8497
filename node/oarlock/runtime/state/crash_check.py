"""Keeps a damaged page from killing a member again and again. See safety rule 51 (damage never spreads).

LMDB trusts its pages, so a damaged page can cause a segmentation fault. A process counts as crashed if it ended during
its replay, or from a signal such as SIGSEGV, SIGBUS or SIGABRT. Killing a member that was serving does not count.

An unreadable block causes SIGBUS, so that signal starts a check at once. The file is then still opened, so that the
member can fence the block, and keeps the file until a repair has succeeded.

Details of safety rule 51 (damage never spreads):

* The check can take minutes, which is why ordinary kills do not start it.
"""

import os
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from oarlock.base.event_logging import log
from oarlock.machine.errors import StateDamaged
from oarlock.machine.integrity.verify import Check, run_check
from oarlock.machine.interface import Inspector
from oarlock.storage.checkpoint_record import Checkpoint
from oarlock.storage.integrity_record import read_record, write_record

MAX_CRASHES = 2


def check_before_opening(path: Path, checkpoint: Checkpoint, machine: Inspector) -> None:
    """Counts this start, and raises StateDamaged if the rolled-back file must not be opened. Blocks.

    A damaged record cannot kill the process, so the records are left to a scrub that starts immediately.
    """
    record, traceback = read_record(path)
    if record.is_diverged:
        raise StateDamaged(record.damage)
    if traceback:
        log.error("previous_process_crashed", traceback=traceback)
    has_crashed = bool(traceback) or (record.replays_from == checkpoint.index and not checkpoint.is_final)
    record = replace(record, replays_from=checkpoint.index, crashes=record.crashes + 1 if has_crashed else 0)
    is_repeated = record.crashes >= MAX_CRASHES
    if is_repeated or "Bus error" in traceback:
        why = f"the member has crashed {record.crashes} times" if is_repeated else "the member has crashed with SIGBUS"
        log.warning("state_check_started", why=why, file=path.name)
        verdict = run_check(Check(os.fsencode(path), meta_pages=b"", records=False), machine)
        if verdict.kind == "damaged":
            if is_repeated:
                raise StateDamaged(verdict.why)
            record = replace(record, damage=verdict.why)
        elif verdict.kind == "unchecked":
            log.warning("scrub_failed", why=verdict.why)
        elif is_repeated:
            Path(f"{path}-lock").unlink(missing_ok=True)  # LMDB maps this file too, and creates it again.
            record = replace(record, crashes=0, scrub_due_ms=0)
    with suppress(OSError):  # A full disk must not prevent the start.
        write_record(path.parent, record)
