"""Tests how the overview and `oarlock top` show a custom state machine."""

from typing import Any

import pytest
from tests.support.overview_observations import observe, overview

from oarlock.cli.top.layout import overview_lines

OLD = {"class_version": 1, "member_class_version": 1}
NEW = {"class_version": 1, "member_class_version": 2}
FAILED = {"pending_class_version": 2, "class_version_failure": "two rows would have the key 'private'"}


@pytest.mark.parametrize(
    ("leader", "codes", "level", "text"),
    [
        (FAILED, ["migration_failed"], "warning", "The migration to version 2 has failed."),
        ({"pending_class_version": 2}, [], "healthy", "The leader is activating version 2."),
        ({"held_class_version": 2}, ["activation_held"], "healthy", "The activation of version 2 is held."),
        ({"restricted_tables": ["users"]}, ["tables_restricted"], "warning", "may reject writes to users"),
        ({"failing_periodic_commands": ["tidy"]}, ["periodic_command_fails"], "warning", ""),
        ({"failed_timers": 1200}, ["timers_failed"], "warning", "1,200 timers have failed."),
    ],
)
def test_each_phase_of_a_release_is_reported(leader: dict[str, Any], codes: list[str], level: str, text: str) -> None:
    response = overview(observe(a=NEW | leader, b=NEW, c=NEW))
    assert ([problem.code for problem in response.problems], response.verdict.level) == (codes, level)
    assert text in response.machine.text
    assert "private" not in response.model_dump_json()


def test_a_follower_with_a_failure_or_restricted_tables_is_not_a_problem() -> None:
    response = overview(observe(a=OLD, b=NEW | FAILED | {"restricted_tables": ["users"]}, c=OLD))
    assert (response.problems, response.machine.restricted_tables) == ([], ["users"])


def test_the_summary_ignores_a_lagging_member_and_the_data_of_another_cluster() -> None:
    stale = {"state": "Stale", "class_version": 7, "applied_index": 9000}
    lagging = NEW | {"applied_index": 4999, "held_class_version": 2, "failed_timers": 3, "restricted_tables": ["users"]}
    response = overview(observe(leader="b", a=lagging, b=NEW | {"class_version": 2}, c=stale))
    assert response.machine.text == "Class version 2 is active."


def test_top_shows_class_versions_only_for_a_custom_state_machine() -> None:
    response = overview(observe(a=OLD, b=NEW, c={"class_version": 1}))  # Member c runs release 0.3.0.
    lines = [line.text for line in overview_lines(response, charts=False)]
    assert "Class version 1 is active." in lines
    assert [line.split()[-1] for line in lines[-4:]] == ["CLASS", "1", "2", "-"]
    assert "class" not in str(overview_lines(overview(observe()), charts=False)).lower()
