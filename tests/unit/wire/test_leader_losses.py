"""Tests how the members' reports of a lost leader are described and combined."""

import pathlib
from itertools import permutations

import pytest
from pydantic import ValidationError
from tests.support.overview_observations import node_id

from oarlock.api.overview.timeline import Timeline
from oarlock.raft.leadership_events import LossCause
from oarlock.wire.admin_models import EventModel, TransferRequest
from oarlock.wire.leader_losses import describe_loss

RUNBOOK = pathlib.Path(__file__).parents[3] / "docs/runbook.md"


def loss(cause: str, kind: str = "leader_lost", age_seconds: float = 1, reason: str = "") -> EventModel:
    return EventModel(
        id="1", kind=kind, age_seconds=age_seconds, term=2, leader=node_id("a"), cause=cause, reason=reason
    )


@pytest.mark.parametrize("cause", LossCause)
def test_every_cause_has_a_description_and_a_row_in_the_runbook(cause: LossCause) -> None:
    assert "(cause:" not in describe_loss(node_id("a"), loss(cause))
    assert f"\n* `{cause}`:" in RUNBOOK.read_text()


def test_losses_from_other_releases_are_described() -> None:
    assert describe_loss(node_id("b"), loss("")) == "b lost contact with a, the leader of term 2"
    assert describe_loss(node_id("a"), loss("new")) == "a stepped down as the leader of term 2 (cause: new)"


def test_timeline_shows_a_transfer_once_with_its_reason() -> None:
    reports = {
        "a": loss("transfer", "transferred", 2, "update"),
        "b": loss("transfer", "transferred", 3),
        "c": loss("superseded", "superseded"),
    }
    for order in permutations(reports):
        timeline = Timeline()
        for name in order:
            timeline.merge(node_id(name), [reports[name]], 10_000)
        shown = [(event.time_ms, event.text) for event in timeline.events]
        assert shown == [(7000, "a transferred its leadership of term 2 (reason: update)")]


def test_pause_of_a_follower_does_not_hide_a_later_failure_in_the_timeline() -> None:
    timeline = Timeline()
    for name in "bc":
        timeline.merge(node_id(name), [loss("paused", age_seconds=5), loss("connection_closed")], 10_000)
    causes = [event.text.partition("because ")[2] for event in timeline.events]
    assert causes == ["a closed its connections", "b was paused", "c was paused"]


@pytest.mark.parametrize("reason", ["", "two words", "line\n", "x" * 33])
def test_reason_must_be_a_short_identifier(reason: str) -> None:
    with pytest.raises(ValidationError):
        TransferRequest(target=node_id("a"), reason=reason)
