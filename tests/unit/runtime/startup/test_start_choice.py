"""Tests the choice of the state from which a member starts (rule 21, state file reuse)."""

import itertools

import pytest

from oarlock.runtime.startup.start_choice import Evidence, Start, choose_start

ANY_REBUILD = (None, True, False)
# A row has the objections to the checkpoint, the values of `can_rebuild`, and the choice.
WITH_CHECKPOINT = [
    ("", ANY_REBUILD, Start.CHECKPOINT),
    ("doubt", [None], Start.EXAMINE_SNAPSHOTS),
    ("doubt", [True], Start.REBUILD),
    ("doubt", [False], Start.CHECKPOINT),
    ("damage", [None], Start.EXAMINE_SNAPSHOTS),
    ("damage", [True], Start.REBUILD),
    ("damage", [False], Start.PLACEHOLDER),
    ("doubt damage", [False], Start.PLACEHOLDER),
    ("unsupported", [None], Start.EXAMINE_SNAPSHOTS),
    ("unsupported", [True], Start.REBUILD),
    ("unsupported", [False], Start.REFUSE),
    ("doubt unsupported", [False], Start.REFUSE),
]


@pytest.mark.parametrize(("objections", "can_rebuild", "expected"), WITH_CHECKPOINT)
def test_choice_with_a_checkpoint(objections, can_rebuild, expected):
    for value in can_rebuild:
        evidence = Evidence(has_checkpoint=True, can_rebuild=value, **dict.fromkeys(objections.split(), "a reason"))
        assert choose_start(evidence) is expected


@pytest.mark.parametrize(("has_clean_file", "expected"), [(True, Start.CLEAN_FILE), (False, Start.REBUILD)])
def test_choice_without_a_checkpoint(has_clean_file, expected):
    assert choose_start(Evidence(has_checkpoint=False, has_clean_file=has_clean_file)) is expected


def test_recorded_file_is_deleted_only_if_it_can_be_rebuilt_and_opened_only_if_it_is_usable():
    for unsupported, damage, doubt, can_rebuild in itertools.product(*[("", "a reason")] * 3, ANY_REBUILD):
        start = choose_start(Evidence(True, unsupported, damage, doubt, can_rebuild))
        assert start is not Start.REBUILD or can_rebuild
        assert start is not Start.CHECKPOINT or not (unsupported or damage)
