"""Tests the parts of an undo that need no cluster."""

import tempfile
import tracemalloc
from pathlib import Path

import pytest

from oarlock.cli.output import CommandError
from oarlock.cli.progress import counted
from oarlock.cli.undo.differences import Version, compare
from oarlock.cli.undo.plan import open_plan
from oarlock.cli.undo.sources import revision_at

TIMES = [(5, 100), (6, 200), (7, 200), (8, 400), (9, 300), (10, 500)]


@pytest.fixture(autouse=True)
def temporary_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))


def test_a_time_selects_the_last_revision_that_is_not_later() -> None:
    assert [revision_at(TIMES, time)[0] for time in (100, 199, 200, 299, 400, 900)] == [5, 5, 7, 7, 9, 10]


def test_a_time_that_the_clock_passed_twice_is_ambiguous() -> None:
    with pytest.raises(CommandError, match=r"backward from revision 8 .* to revision 9"):
        revision_at(TIMES, 350)


@pytest.mark.parametrize("times", [TIMES, []])
def test_a_time_before_the_history_points_to_the_archive(times: list[tuple[int, int]]) -> None:
    with pytest.raises(CommandError, match="--archive"):
        revision_at(times, 99)


@pytest.mark.slow
def test_a_plan_is_not_kept_in_memory() -> None:
    earlier = (Version(b"%09d" % number, bytes(500), 1, 0) for number in range(20_000))
    with open_plan("large") as plan:
        tracemalloc.start()
        try:
            plan.fill("", 1, compare(earlier, iter(())))
            assert sum(1 for _ in plan.steps("pending")) == plan.counts()["create"] == 20_000
            assert tracemalloc.get_traced_memory()[1] < 1 << 20
        finally:
            tracemalloc.stop()


def test_a_plan_is_exclusive_and_private_and_survives_an_unconfirmed_replacement() -> None:
    with open_plan("one") as plan:
        plan.fill("first", 1, compare(iter([Version(b"k", b"v", 1, 0)]), iter(())))
        plan.save()
        with pytest.raises(CommandError, match="already running"), open_plan("one"):
            pass
        plan.fill("second", 2, ())
    with open_plan("one") as plan:
        assert (plan.header.earlier, plan.count("pending")) == ("first", 1)
    plan.path.parent.chmod(0o750)
    with pytest.raises(CommandError, match="not a private directory"), open_plan("one"):
        pass


@pytest.mark.parametrize(("one_by_one", "expected"), [(False, [2, 1, 1, 2]), (True, [1] * 6)])
def test_each_kubernetes_object_gets_its_own_revision(one_by_one: bool, expected: list[int]) -> None:
    keys, sizes = (b"/a", b"/b", b"/registry/a", b"/registry/b", b"a", b"b"), []
    with open_plan("objects") as plan:
        plan.fill("", 1, compare((Version(key, b"", 1, 0) for key in keys), iter(())))
        plan.header.one_by_one = one_by_one
        while batch := plan.next_batch():
            sizes.append(len(batch))
            plan.mark_undone(step.key for step in batch)
    assert sizes == expected


def test_a_long_listing_reports_its_progress(capsys: pytest.CaptureFixture[str]) -> None:
    assert list(counted("keys", "abc", iter(range(9)).__next__)) == list("abc")
    assert capsys.readouterr().err == "keys: 2\n"


def test_a_batch_and_the_preview_do_not_keep_the_current_values() -> None:
    current = (Version(b"%02d" % number, bytes(100_000), 1, 0) for number in range(40))
    with open_plan("deletions") as plan:
        plan.fill("", 1, compare(iter(()), current))
        tracemalloc.start()
        try:
            assert [step.action for step in plan.next_batch()] == ["delete"] * 40
            assert [len(step.current or b"") for _, step in plan.preview(21)] == [100_000] * 21
            assert tracemalloc.get_traced_memory()[1] < 1 << 20
        finally:
            tracemalloc.stop()
