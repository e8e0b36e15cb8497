"""Deletes stored backups in a store that protects some of them."""

from datetime import timedelta

import pytest
from tests.operator.backups.support import DELETE, finish, kubernetes, live, stored

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.plan import CONCURRENT_JOBS

LOCKED = 4 * CONCURRENT_JOBS


@pytest.mark.parametrize("released", [0, LOCKED], ids=["oldest", "newest"])
async def test_locked_backups_do_not_keep_older_ones_from_being_deleted(released: int, monkeypatch) -> None:
    """A Job that is rejected keeps its slot for several attempts, so the retries alone could fill every slot."""
    sim, started = kubernetes(), {}
    for number in range(LOCKED + 1):
        sim.put(names.BACKUP_KIND, f"backup-{number}", DELETE)
        await finish(sim, f"backup-{number}")
    run = sim._run

    def run_slowly(job: Manifest) -> None:
        is_locked = job["metadata"]["name"] != f"backup-{released}-delete"
        if not is_locked or sim.now - started.setdefault(job["metadata"]["uid"], sim.now) >= timedelta(minutes=5):
            sim.storage_error = "The blob is immutable" if is_locked else ""
            run(job)

    monkeypatch.setattr(sim, "_run", run_slowly)
    for number in range(LOCKED + 1):
        sim.remove((names.BACKUP_KIND, f"backup-{number}"))
    await live(sim, 90, until=lambda: (names.BACKUP_KIND, f"backup-{released}") not in sim.objects)
    assert len(stored(sim)) == len(sim.of(names.BACKUP_KIND)) == LOCKED
