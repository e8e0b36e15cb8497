"""The pure decisions of safety rules 19 (snapshot retention), 20 (snapshot scheduling) and 47 (snapshot policy)."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from oarlock.runtime.settings import NodeSettings, RetainSnapshots
from oarlock.runtime.snapshots.retention import should_retain
from oarlock.runtime.snapshots.schedule import Situation, Step, Stored, plan

MIB, GIB = 1 << 20, 1 << 30
SETTINGS = NodeSettings("a", Path(), "", "", "")
OLD, NEW = Stored(10, 100 * MIB), Stored(20, 100 * MIB)
LARGE = Stored(20, 5 * GIB)
IDLE = LARGE._replace(idle_seconds=120)
COMPRESSED = NEW._replace(is_compressed=True)
STUCK = {"is_sweeping": True, "accepts_puts": False, "blocked_rounds": 3}


def having(*stored: Stored, **changes: Any) -> Situation:
    newest = stored[-1] if stored else None
    usual = {"applied_index": 30, "copy": newest.size if newest else MIB, "free": 100 * GIB, "cluster_version": 5}
    return Situation(stored=stored, newest=newest, **usual | {"has_checkpoint": True} | changes)


RETAINED = {
    "short log": (having(log_since=64 * MIB), Step.NOTHING),
    "long log": (having(log_since=64 * MIB + 1), Step.TAKE),
    "no new entry": (having(NEW, applied_index=20, log_since=GIB), Step.NOTHING),
    "snapshot ahead of the replay": (having(NEW, applied_index=15, log_since=GIB), Step.NOTHING),
    "quarter of the snapshot": (having(LARGE, log_since=1280 * MIB), Step.NOTHING),
    "more than a quarter": (having(LARGE, log_since=1280 * MIB + 1), Step.TAKE),
    "too few entries": (having(NEW, applied_index=100_019), Step.NOTHING),
    "enough entries": (having(NEW, applied_index=100_020), Step.TAKE),
    "too few entries for the size": (having(LARGE, applied_index=2_100_019), Step.NOTHING),
    "enough entries for the size": (having(LARGE, applied_index=2_100_020), Step.TAKE),
    "entries at version 4": (having(LARGE, applied_index=100_020, cluster_version=4), Step.TAKE),
    "entries without checkpoints": (having(LARGE, applied_index=100_020, has_checkpoint=False), Step.TAKE),
    "no fallback": (having(lacks_fallback=True), Step.TAKE),
    "peer": (having(is_needed_by_peer=True), Step.TAKE),
    "peer and current snapshot": (having(NEW, applied_index=20, is_needed_by_peer=True), Step.OFFER),
    "compression": (having(OLD, NEW), Step.COMPRESS),
    "compression at version 1": (having(OLD, NEW, cluster_version=1), Step.NOTHING),
    "compression without space": (having(OLD, NEW, free=300 * MIB), Step.NOTHING),
    "only a compressed snapshot": (having(COMPRESSED), Step.TAKE),
    "damaged snapshot in the way": (having(COMPRESSED, has_damaged_snapshot=True, free=0), Step.PRUNE_AND_TAKE),
    "due without space": (having(OLD, NEW, log_since=GIB, free=90 * MIB), Step.PRUNE_AND_TAKE),
    "low on space": (having(OLD, NEW, log_before=GIB, free=MIB), Step.PRUNE),
    "low on space and pinned": (having(OLD._replace(is_pinned=True), NEW, log_before=GIB, free=MIB), Step.NOTHING),
    "sweep first": (having(OLD, NEW, log_since=GIB, is_sweeping=True, accepts_puts=False), Step.NOTHING),
    "sweep is stuck": (having(OLD, NEW, **STUCK), Step.PRUNE),
    "last snapshot stays": (having(NEW, **STUCK), Step.NOTHING),
    "damaged state": (having(OLD, NEW, is_state_damaged=True, **STUCK), Step.NOTHING),
    "legacy calls after the newest": (having(NEW, legacy_calls_end=25), Step.TAKE),
    "legacy calls after the oldest": (having(OLD, NEW, legacy_calls_end=15), Step.RETIRE_LEGACY_CALLS),
    "state has shrunk": (having(LARGE, copy=GIB), Step.TAKE),
    "state is still shrinking": (having(LARGE, copy=GIB, is_sweeping=True), Step.NOTHING),
    "state has shrunk at version 4": (having(LARGE, copy=GIB, cluster_version=4), Step.NOTHING),
    "oversized fallback": (having(OLD._replace(size=GIB), NEW), Step.PRUNE_OVERSIZED),
}


def after_work(*stored: Stored, **changes: Any) -> Situation:
    """The last snapshot took 3 s, so the delay ends 60 s after its start. The log makes the next snapshot due."""
    usual = {"supports_checkpoints": True, "work_seconds": 3, "seconds_since_work": 59, "log_since": 65 * MIB}
    return having(*stored, **usual | changes)


RESTING = {
    "long log": (after_work(NEW), Step.DELAY),
    "short log": (after_work(NEW, log_since=64 * MIB), Step.NOTHING),
    "no new entry": (after_work(NEW, applied_index=20), Step.NOTHING),
    "end of the delay": (after_work(NEW, seconds_since_work=60), Step.TAKE),
    "first snapshot of the process": (after_work(work_seconds=0, seconds_since_work=0), Step.TAKE),
    "longest log": (after_work(NEW, log_since=256 * MIB), Step.DELAY),
    "too much log": (after_work(NEW, log_since=256 * MIB + 1), Step.TAKE),
    "longest log of a large state": (after_work(LARGE, log_since=5 * GIB), Step.DELAY),
    "too much log for a large state": (after_work(LARGE, log_since=5 * GIB + 1), Step.TAKE),
    "least free space": (after_work(NEW, free=592 * MIB), Step.DELAY),
    "too little free space": (after_work(NEW, free=592 * MIB - 1), Step.TAKE),
    "puts are rejected": (after_work(NEW, accepts_puts=False), Step.TAKE),
    "suspended checkpoints": (after_work(NEW, has_checkpoint=False), Step.DELAY),
    "unsupported checkpoints": (after_work(NEW, has_checkpoint=False, supports_checkpoints=False), Step.TAKE),
    "version 4": (after_work(NEW, cluster_version=4), Step.TAKE),
    "peer": (after_work(NEW, is_needed_by_peer=True), Step.TAKE),
    "no fallback": (after_work(NEW, lacks_fallback=True), Step.TAKE),
    "only a compressed snapshot": (after_work(COMPRESSED), Step.TAKE),
    "enough entries": (after_work(NEW, applied_index=100_020), Step.TAKE),
    "legacy calls": (after_work(NEW, legacy_calls_end=25), Step.TAKE),
    "state has shrunk": (after_work(LARGE, copy=GIB), Step.TAKE),
    "oversized fallback": (after_work(OLD._replace(size=GIB), NEW), Step.PRUNE_OVERSIZED),
    "compression": (after_work(OLD, NEW, log_since=0), Step.NOTHING),
    "compression after the delay": (after_work(OLD, NEW, log_since=0, seconds_since_work=60), Step.COMPRESS),
    "snapshot before compression": (after_work(OLD, NEW, seconds_since_work=60), Step.TAKE),
}
TEMPORARY = {
    "never due": (having(log_since=9 * GIB, applied_index=10**9, lacks_fallback=True), Step.NOTHING),
    "peer": (having(is_needed_by_peer=True), Step.TAKE),
    "recently used": (having(LARGE._replace(idle_seconds=119)), Step.NOTHING),
    "unused": (having(IDLE), Step.EXPIRE),
    "superseded": (having(OLD, LARGE), Step.EXPIRE),
    "pinned": (having(IDLE._replace(is_pinned=True, log_since=5 * GIB), free=MIB), Step.NOTHING),
    "offered or open": (having(IDLE._replace(is_in_use=True)), Step.NOTHING),
    "too much log": (having(LARGE._replace(is_in_use=True, log_since=5 * GIB + 1)), Step.EXPIRE),
    "low on space": (having(LARGE._replace(idle_seconds=5), free=MIB), Step.EXPIRE),
    "low on space but new": (having(LARGE, free=MIB), Step.NOTHING),
    "full disk": (having(LARGE._replace(is_pinned=True), is_disk_full=True), Step.EXPIRE),
    "being installed": (having(IDLE, applied_index=19, is_disk_full=True), Step.NOTHING),
    "damaged snapshot": (having(has_damaged_snapshot=True), Step.EXPIRE),
    "damaged state": (having(IDLE, is_state_damaged=True, is_needed_by_peer=True), Step.NOTHING),
}


@pytest.mark.parametrize(("situation", "step"), RETAINED.values(), ids=RETAINED)
def test_schedule_of_retained_snapshots(situation: Situation, step: Step) -> None:
    assert plan(situation, SETTINGS) is step


@pytest.mark.parametrize(("situation", "step"), RESTING.values(), ids=RESTING)
def test_schedule_during_the_rest_after_a_snapshot(situation: Situation, step: Step) -> None:
    assert plan(situation, SETTINGS) is step


@pytest.mark.parametrize(("mib", "step"), [(32, Step.TAKE), (64, Step.TAKE), (65, Step.NOTHING)])
def test_threshold_that_the_user_sets_is_never_delayed(mib: int, step: Step) -> None:
    assert plan(after_work(NEW), replace(SETTINGS, snapshot_wal_bytes=mib * MIB)) is step


@pytest.mark.parametrize(("situation", "step"), TEMPORARY.values(), ids=TEMPORARY)
def test_schedule_of_temporary_snapshots(situation: Situation, step: Step) -> None:
    assert plan(replace(situation, retains=False), SETTINGS) is step


@pytest.mark.parametrize(
    ("setting", "version", "voters", "mib", "before", "after"),
    [
        ("auto", 5, 3, 383, True, True),
        ("auto", 5, 3, 384, True, False),
        ("auto", 5, 3, 256, False, False),
        ("auto", 5, 3, 255, False, True),
        ("auto", 5, 1, 9000, False, True),
        ("auto", 4, 3, 9000, True, True),
        ("always", 5, 3, 9000, False, True),
        ("never", 5, 1, 1, True, False),
        ("never", 4, 3, 9000, True, True),
        ("never", 0, 3, 9000, False, True),
    ],
)
def test_policy(setting: str, version: int, voters: int, mib: int, before: bool, after: bool) -> None:
    settings = replace(SETTINGS, retain_snapshots=RetainSnapshots(setting))
    retains = should_retain(
        settings, checkpoint_version=version, voters=voters, state_bytes=mib * MIB, was_retaining=before
    )
    assert retains is after
