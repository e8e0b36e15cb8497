"""Writes a confirmed plan to the cluster, one transaction at a time (safety rule 55, undo).

The cluster detects a key that was created and deleted again only while it has the history. A long undo therefore reads
the recent deletions regularly, and then needs only the history after them.

Details of safety rule 55 (undo):

* If that history is lost anyway, the user must confirm the rest of the plan again.
"""

import time
from collections.abc import Callable
from typing import Final

from oarlock.cli.output import CommandError
from oarlock.cli.progress import progress_notes
from oarlock.cli.safe_text import text_field
from oarlock.cli.undo.live_store import LiveStore
from oarlock.cli.undo.plan import Plan

CHECK_SECONDS: Final = 20.0  # Automatic compaction keeps at least five minutes of history.


def execute(store: LiveStore, plan: Plan, *, skips_changed: bool, clock: Callable[[], float] = time.monotonic) -> None:
    """Raises CallError if a request fails, or if a key has changed and `skips_changed` is False."""
    report, total = progress_notes("writing", clock), plan.header.undone + plan.count("pending")
    creates_keys, check_at = plan.counts()["create"] > 0, clock()
    while True:
        if creates_keys and clock() >= check_at:
            check_deletions(store, plan, plan.header.checked_revision)
            plan.save()
            check_at = clock() + CHECK_SECONDS
        if not skips_changed and (changed := next(plan.steps("changed"), None)):
            message = f"the key {text_field(changed.key)} has changed since the plan was made"
            raise CommandError(message, reason="conflict")
        if not (batch := plan.next_batch()):
            return
        if conflicts := store.revert(batch, plan.header.checked_revision):
            # An interrupted run may have written these keys without recording that.
            undone = {step.key for step in conflicts if store.is_undone(step)}
            plan.mark_undone(undone)
            plan.mark_changed(step.key for step in conflicts if step.key not in undone)
        else:
            plan.mark_undone(step.key for step in batch)
        plan.save()
        report(plan.header.undone, total)


def check_deletions(store: LiveStore, plan: Plan, since: int | None) -> None:
    """Marks the keys that were created and deleted again after `since`, or else within the retained history."""
    revision = store.revision()
    plan.mark_changed(filter(plan.will_create, store.deleted_keys(since, revision)))
    plan.header.checked_revision = revision
