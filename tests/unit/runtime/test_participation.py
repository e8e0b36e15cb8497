"""Tests the stages of a member, and what the member reports in each of them."""

import itertools
import re

import pytest
from tests.support import manual

from oarlock.runtime.errors import FROZEN, Disabled
from oarlock.runtime.lifecycle.client_lifecycle import ACTIONS, SERVE, Kind, Phase
from oarlock.runtime.lifecycle.participation import (
    FINAL_STAGES,
    TRANSITIONS,
    Participation,
    Stage,
    appearance_of,
    next_stage,
)

CORRUPT, OUTDATED = Disabled("Corrupt", "why"), Disabled("Outdated", "why")


@pytest.mark.parametrize(
    ("stage", "facts", "expected"),
    [
        (Stage.OPENING, {}, ("Replaying", Phase.LOADING, "not_ready")),
        (Stage.OPENING, {"stop_requested": True}, ("Draining", Phase.LOADING, "not_ready")),
        (Stage.RUNNING, {}, (None, None, None)),
        (Stage.RUNNING, {"stop_requested": True}, ("Draining", None, None)),
        (Stage.RUNNING, {"stale": "why"}, ("Stale", None, None)),
        (Stage.RUNNING, {"removed": True, "stale": "why"}, ("Removed", Phase.REMOVED, "removed")),
        (Stage.DISABLED, {"disabled": FROZEN}, ("Frozen", Phase.INACTIVE, "frozen")),
        (Stage.DISABLED, {"disabled": CORRUPT, "removed": True}, ("Corrupt", Phase.REMOVED, "corrupt")),
        (Stage.DISABLED, {"disabled": OUTDATED, "removed": True}, ("Removed", Phase.REMOVED, "removed")),
        (Stage.RESTARTING, {}, ("Replaying", Phase.LOADING, "not_ready")),
        (Stage.RESTARTING, {"disabled": FROZEN}, ("Frozen", Phase.INACTIVE, "frozen")),
        (Stage.FAILED, {"failure": "why"}, ("Lagging", Phase.STOPPED, "not_ready")),
        (Stage.STOPPING, {}, ("Draining", Phase.STOPPED, None)),
        (Stage.STOPPING, {"disabled": CORRUPT}, ("Corrupt", Phase.STOPPED, "corrupt")),
        (Stage.STOPPED, {"removed": True}, ("Removed", Phase.STOPPED, "removed")),
    ],
)
def test_state_phase_and_error_of_a_stage(stage, facts, expected) -> None:
    appearance = appearance_of(Participation(stage, **facts))
    assert (appearance.state, appearance.phase, appearance.error and appearance.error().code) == expected


def test_only_a_running_member_can_be_ready_or_admit_calls() -> None:
    choices = {
        "stage": set(Stage) - {Stage.RUNNING},
        "disabled": (None, FROZEN, CORRUPT, OUTDATED),
        "failure": (None, "why"),
        "stale": (None, "why"),
        "removed": (False, True),
        "stop_requested": (False, True),
    }
    for values in itertools.product(*choices.values()):
        facts = Participation(**dict(zip(choices, values, strict=True)))
        if (facts.stage is Stage.DISABLED and not facts.disabled) or (
            facts.stage is Stage.FAILED and not facts.failure
        ):
            continue
        appearance = appearance_of(facts)
        assert appearance.state not in (None, "Participating", "Isolated"), facts
        assert appearance.reason, facts
        assert ACTIONS[appearance.phase][Kind.CALL] is not SERVE, facts


def test_no_transition_returns_a_failed_or_stopping_member_to_service() -> None:
    assert {next_stage(*pair) for pair in itertools.product(FINAL_STAGES, Stage)} == set(FINAL_STAGES)


def test_disabled_member_cannot_run_without_a_restart() -> None:
    with pytest.raises(AssertionError, match="running cannot follow disabled"):
        next_stage(Stage.DISABLED, Stage.RUNNING)


def test_architecture_page_lists_the_transitions() -> None:
    rows = re.findall(r"^\| `([A-Z]+)` \|.*\| (`[A-Z`, ]+) \|$", manual.page("development/architecture.md"), re.M)
    listed = {Stage[stage]: tuple(Stage[name] for name in re.findall(r"\w+", after)) for stage, after in rows}
    assert listed | {Stage.STOPPED: ()} == TRANSITIONS
