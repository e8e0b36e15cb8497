"""Whatever steps the clocks make, a restore to a time is right or is refused. Rule 54 (archives)."""

import asyncio
import subprocess
from contextlib import suppress

import msgspec
import pytest
from tests.property.archive.clock_history import (
    EVERY_CLOCK,
    HOUR,
    YEAR,
    History,
    Step,
    archive,
    random_history,
    run_inline,
)
from tests.support import releases
from tests.support.state_machine_driver import WALL_MS

from oarlock.archive.errors import ArchiveError
from oarlock.archive.reading.changes import list_changes
from oarlock.archive.reading.extract import extract
from oarlock.archive.reading.reader import Reporter, open_archive
from oarlock.archive.reading.targets import Target
from oarlock.archive.reading.time_search import find_time
from oarlock.archive.reading.uncertain_times import find_uncertain_times
from oarlock.object_store.folder import Folder

SEEDS = (178, 191, 98, *range(10))  # The first three have failed.
SHARED = EVERY_CLOCK[1:]


def busy(*steps, **fields):
    return History(list(steps), [*range(5, 1800, 25), 1799], 1800, **fields)


BRIEF_STEPS = {
    f"{'+'.join(clocks)} {seconds:+}": busy(Step(clocks, 390, 450, seconds))
    for clocks, seconds in [(SHARED, HOUR), (EVERY_CLOCK, YEAR), (EVERY_CLOCK, -HOUR), (("leader",), 600)]
}


@pytest.fixture(autouse=True)
def without_threads(monkeypatch):
    monkeypatch.setattr(asyncio, "to_thread", run_inline)


def reading(root):
    return open_archive(Folder(root / "archive", "archive"), [], Reporter())


def restored(reader, root, target):
    """Returns the revision, or None if the restore is refused."""
    (root / "extracted").unlink(missing_ok=True)
    try:
        return extract(reader, target, None, root / "extracted").revision
    except ArchiveError:
        return None


def check_times(history, root):
    """Compares restores with the true times, and returns the seconds that were refused."""
    edges = [
        edge + shift for step in history.steps for edge in (step.start + 10, step.end) for shift in (0, step.seconds)
    ]
    seconds = sorted({*range(30, history.seconds + 200, 70), *edges})
    with reading(root) as reader:
        found = dict.fromkeys(seconds)
        for second in seconds:
            with suppress(ArchiveError):
                found[second] = history.revision_of(find_time(reader, reader.catalog, WALL_MS + second * 1000)[1])
        # A whole restore takes much longer than its search, but also checks the base.
        for second in seconds:
            if second in seconds[3::12] or found[second] not in (None, history.revision_at(second)):
                found[second] = restored(reader, root, Target(WALL_MS + second * 1000))
    wrong = {s: (one, history.revision_at(s)) for s, one in found.items() if one not in (None, history.revision_at(s))}
    assert wrong == {}, history
    return [second for second, one in found.items() if one is None and 0 < second < history.seconds]


def listed(root, seconds, *, reads_all=True):
    """Returns those of the seconds that `archive list` shows with a wrong clock."""
    with reading(root) as reader:
        periods = find_uncertain_times(reader, reader.catalog.ranges[0], reads_all=reads_all).periods
    return [s for s in seconds if any(start.time_ms <= WALL_MS + s * 1000 <= end.time_ms for start, end in periods)]


def check_retention(history, root):
    with reading(root) as reader:
        oldest = history.revision_at(history.seconds + 60 - history.keep_seconds)
        assert restored(reader, root, Target(revision=oldest)) == oldest
        return reader.catalog.ranges[0].start.revision


def check_brief_step(history, root):
    """Only the times near the step may be refused, and the log has all changes of a later period."""
    (step,) = history.steps
    refused = check_times(history, root)
    assert [second for second in refused if not any(abs(second - 420 - s) < 400 for s in (0, step.seconds))] == []
    assert listed(root, refused) == refused
    found = []
    with reading(root) as reader:
        period = WALL_MS + 500_000, WALL_MS + 1_500_000
        list_changes(reader, reader.catalog, *period, lambda _, change: found.append(change.revision))
    wanted = range(history.revision_at(499) + 1, history.revision_at(1500) + 1)
    assert [revision for revision in found if revision in wanted] == list(wanted)
    assert all(history.error_of("leader", history.writes[one - 1]) for one in found if one not in wanted)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_restore_to_a_time_is_right_or_refused_and_retention_keeps_its_period(tmp_path, seed):
    asyncio.run(archive(history := random_history(seed), tmp_path))
    check_times(history, tmp_path)
    check_retention(history, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("release", releases.since(releases.V0_4_0))
def test_a_restore_from_an_archive_of_a_release_is_right_or_refused(tmp_path, release):
    histories = {str(seed): random_history(seed) for seed in SEEDS[:5]} | BRIEF_STEPS
    command = [*releases.python(release, tmp_path / "release"), "-m", "tests.property.archive.clock_history"]
    subprocess.run([*command, tmp_path], input=msgspec.json.encode(histories), cwd=releases.ROOT, check=True)
    for name, history in histories.items():
        (check_brief_step if name in BRIEF_STEPS else check_times)(history, tmp_path / name)
    if release == releases.V0_4_0:  # Only this release wrote wrong times, which the reader must detect.
        with reading(tmp_path / "member+archiver +3600") as reader:
            assert reader.catalog.timelines[0].has_wrong_times(WALL_MS + YEAR * 1000)


@pytest.mark.parametrize("name", BRIEF_STEPS)
def test_a_brief_step_is_reported_and_affects_only_the_times_near_it(tmp_path, name):
    statuses = asyncio.run(archive(BRIEF_STEPS[name], tmp_path))
    check_brief_step(BRIEF_STEPS[name], tmp_path)
    assert [statuses[second].problem for second in (380, 420, 520)] == ["", "ClockSkew", ""]


@pytest.mark.parametrize("elections", [[], [390, 450]], ids=["step", "restart"])
@pytest.mark.parametrize("seconds", [YEAR, -YEAR])
def test_times_after_a_corrected_leader_clock_are_restored_and_the_others_are_listed(
    tmp_path, monkeypatch, seconds, elections
):
    history = History([Step(("leader",), 390, 450, seconds)], [*range(5, 1100, 25)], 1100, elections)
    asyncio.run(archive(history, tmp_path))
    refused = check_times(history, tmp_path)
    assert 400 <= max(refused) <= 450
    monkeypatch.setattr("oarlock.archive.reading.uncertain_times.SAMPLES", 6)
    assert listed(tmp_path, [*refused, 1090], reads_all=not elections) == refused


def test_a_slow_archiver_is_not_taken_for_a_corrected_leader(tmp_path):
    """The writes seem to have arrived before the time, and the leader's clock later shows that time again."""
    steps = [Step(("archiver",), 100, 700, -HOUR), Step(("leader",), 700, 9999, -500)]
    asyncio.run(archive(history := History(steps, [*range(5, 1100, 25)], 1100, [700]), tmp_path))
    assert 380 in check_times(history, tmp_path)


def test_a_small_step_of_all_clocks_is_noticed(tmp_path):
    """The clocks show some times only once, and wrongly. Only the cluster time reveals that."""
    history = History([Step(EVERY_CLOCK, 200, 480, 60)], list(range(5, 900, 25)), 900, restarts=[200, 480])
    asyncio.run(archive(history, tmp_path))
    assert 310 in check_times(history, tmp_path)


@pytest.mark.parametrize("seconds", [-100, 100])
def test_a_leader_whose_clock_is_always_wrong_is_noticed(tmp_path, seconds):
    history = History([Step(("leader",), 0, 9999, seconds)], [*range(5, 300, 25), 900], 900)
    statuses = asyncio.run(archive(history, tmp_path))
    refused = check_times(history, tmp_path)
    assert (170 in refused, 590 in refused, statuses[200].problem) == (True, False, "ClockSkew")


def test_right_clocks_cause_no_refusal_and_no_problem(tmp_path):
    history = History([], [5, 6, 300, 1200, 1201, 1500], 1800, elections=[200, 1100], restarts=[700])
    statuses = asyncio.run(archive(history, tmp_path))
    assert check_times(history, tmp_path) == listed(tmp_path, range(1800)) == []
    assert {status.problem for status in statuses.values()} == {""}
    with reading(tmp_path) as reader:
        assert not reader.catalog.timelines[0].has_wrong_times(WALL_MS + 1_900_000)


@pytest.mark.parametrize("writes", [range(5, 2400, 25), [5, 500, 2000]], ids=["busy", "idle"])
@pytest.mark.parametrize(
    "step", [Step(EVERY_CLOCK, 2000, 9999, YEAR), Step(EVERY_CLOCK, 1500, 2100, -YEAR), Step(SHARED, 300, 900, YEAR)]
)
def test_a_long_step_neither_shortens_nor_stops_the_retention(tmp_path, step, writes):
    history = History([step], list(writes), 2400, restarts=[step.start + 100], keep_seconds=900)
    asyncio.run(archive(history, tmp_path))
    assert check_retention(history, tmp_path) > 0


def test_a_corrected_clock_does_not_leave_the_future_restorable(tmp_path):
    """The cluster is idle, so only the archiver can record that its times were wrong."""
    history = History([Step(SHARED, 100, 700, HOUR)], [5, 1500], 900)
    statuses = asyncio.run(archive(history, tmp_path))
    with reading(tmp_path) as reader:
        assert restored(reader, tmp_path, Target(WALL_MS + 2_000_000)) is None
        assert reader.catalog.timelines[0].has_wrong_times(WALL_MS + 2_000_000)
    assert (statuses[720].problem, statuses[960].latest_time < statuses[680].latest_time) == ("ClockSkew", True)
