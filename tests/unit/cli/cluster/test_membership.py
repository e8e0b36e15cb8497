"""Membership changes from the caller's side: the edits are pure, the loop around them is a compare-and-set."""

import json
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.unit.cli.support import FOUR, ONE, THREE, TWO, _status, member, now, status_response

from oarlock.admin_client import client as admin_client
from oarlock.admin_client.client import AdminClient, after_change
from oarlock.admin_client.membership_edits import add_learners, promote_learner, remove_member, swap_member
from oarlock.cli.output import UNKNOWN, CommandError, exit_code
from oarlock.client import diagnostics
from oarlock.errors import CallError


def test_new_member_is_added_as_a_learner_once() -> None:
    edit = add_learners([FOUR])
    assert edit(now([ONE])) == ([ONE], [FOUR])
    assert edit(now([ONE], [FOUR])) is None
    assert edit(now([ONE, FOUR])) is None


def test_promotion_sets_the_promote_flag_on_the_learner() -> None:
    edit = promote_learner(FOUR.id)
    assert edit(now([ONE], [FOUR])) == ([ONE], [member(4, promote=True)])
    assert edit(now([ONE], [member(4, promote=True)])) is None
    assert edit(now([ONE, FOUR])) is None
    with pytest.raises(CallError, match="is not a learner"):
        edit(now([ONE]))


def test_voters_and_learners_can_be_removed_except_the_last_voter() -> None:
    assert remove_member(TWO.id)(now([ONE, TWO], [THREE])) == ([ONE], [THREE])
    assert remove_member(THREE.id)(now([ONE, TWO], [THREE])) == ([ONE, TWO], [])
    assert remove_member(TWO.id)(now([ONE], tombstones=[TWO.id])) is None
    with pytest.raises(CallError, match="is not a member"):
        remove_member(FOUR.id)(now([ONE]))
    with pytest.raises(CallError, match="last voter"):
        remove_member(ONE.id)(now([ONE], [TWO]))


@pytest.mark.parametrize("given", ["m2", "http://m2", "http://c2/"])
def test_error_for_a_name_or_url_instead_of_a_node_id_shows_the_id(given: str) -> None:
    for edit in (remove_member(given), promote_learner(given)):
        with pytest.raises(CallError, match=f"{given} is not a node ID: that member's node ID is {TWO.id}"):
            edit(now([ONE], [TWO]))


def test_replacement_is_one_change_and_keeps_the_number_of_voters() -> None:
    desired = swap_member(TWO.id, FOUR)(now([ONE, TWO, THREE], [FOUR]))
    assert desired == ([ONE, THREE, FOUR], [])
    assert swap_member(TWO.id, FOUR)(now([ONE, THREE, FOUR])) is None


def asking(responses: dict[str, httpx.Response | type[Exception]], **options: Any) -> AdminClient:
    """Members by their host's names. Without any that may still find a leader, nothing is waited for."""

    def respond(request: httpx.Request) -> httpx.Response:
        found = responses[request.url.host]
        if isinstance(found, httpx.Response):
            return found
        raise found("refused")

    client = httpx.Client(transport=httpx.MockTransport(respond))
    return AdminClient(
        [f"http://{name}" for name in responses], client, timeout_seconds=1e6, token_file=Path("/etc/token"), **options
    )


UNAUTHORIZED = httpx.Response(401, json={"code": "unauthorized", "detail": "a sentence", "outcome": "not_applied"})
NO_ROUTE = httpx.Response(404, json={"code": "no_such_route", "detail": "a sentence", "outcome": "not_applied"})


@pytest.mark.parametrize(
    ("responses", "sentence"),
    [
        ({"a": UNAUTHORIZED}, "http://a rejected the token in /etc/token"),
        ({"a": httpx.ConnectError, "b": UNAUTHORIZED}, "http://b rejected the token in /etc/token"),
        ({"a": NO_ROUTE}, "http://a is the wrong port of a member: this command takes the peer URL"),
        ({"a": httpx.Response(200, html="<html>")}, "http://a did not respond like an Oarlock member"),
        ({"a": httpx.Response(200, json={"ok": True})}, "http://a did not respond like an Oarlock member"),
        (
            {"a": status_response("Idle"), "b": status_response("Idle")},
            "http://a is Idle and does not belong to a cluster yet: create one with `oarlock cluster bootstrap`",
        ),
        ({"a": status_response("Removed"), "b": status_response("Idle")}, "no leader is known at http://a"),
    ],
)
def test_permanent_error_is_reported_without_waiting_for_a_leader(
    responses: dict[str, httpx.Response | type[Exception]], sentence: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(AdminClient, "pause", lambda self: pytest.fail("it waits"))
    with pytest.raises(CallError, match=sentence):
        asking(responses).leader()


@pytest.mark.parametrize(
    "responses",
    [
        {"a": status_response("Isolated"), "b": UNAUTHORIZED},  # an election is in progress
        {"a": httpx.ConnectError, "b": status_response("Idle")},  # the one that is in a cluster starts again
    ],
)
def test_client_waits_while_a_leader_may_still_be_elected(
    responses: dict[str, httpx.Response | type[Exception]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(admin_client, "SILENT_SECONDS", -1.0)
    notes: list[str] = []
    admin = asking(responses, on_waiting=notes.append)

    def pause(self: AdminClient) -> bool:
        responses["a"] = status_response("Participating", "leader")
        return True

    monkeypatch.setattr(AdminClient, "pause", pause)
    assert admin.leader()[0] == "http://a"
    assert [note.startswith("waiting for a leader: ") for note in notes] == [True]


def test_failure_after_a_change_reports_the_change_and_an_unknown_outcome() -> None:
    with (
        pytest.raises(CallError, match=r"no leader\. Before this error, m4 became a learner") as error,
        after_change("m4 became a learner"),
    ):
        raise CommandError("no leader. Nothing was changed.")
    assert exit_code(error.value) == UNKNOWN


class MockLeader:
    """One leader behind a mock transport, whose answers to a change are given in turn."""

    def __init__(self, *responses: tuple[int, dict[str, Any]]) -> None:
        self.responses = list(responses)
        self.requests: list[dict[str, Any]] = []
        self.configuration = now([ONE])
        client = httpx.Client(transport=httpx.MockTransport(self._handle))
        self.admin = AdminClient(["http://m1"], client, timeout_seconds=5.0)

    def _handle(self, request: httpx.Request) -> httpx.Response:
        if request.method == "GET":
            return httpx.Response(200, text=_status(self.configuration))
        self.requests.append(json.loads(request.content))
        status, body = self.responses.pop(0)
        if status == 0:
            raise httpx.ReadTimeout("slow", request=request)
        return httpx.Response(status, json=body)


def refusal(code: str, outcome: str = "not_applied") -> dict[str, Any]:
    return {"code": code, "outcome": outcome, "detail": "a sentence", "title": "T"}


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(admin_client, "POLL_SECONDS", 0.0)
    monkeypatch.setattr(diagnostics, "speaks_tls", lambda url: False)  # the hosts here have no address to ask


def test_change_is_conditional_on_the_configuration_it_was_based_on() -> None:
    """Rule 12, from outside."""
    cluster = MockLeader((200, {"id": "2.8"}))
    assert cluster.admin.change(add_learners([FOUR]))
    assert cluster.requests[0]["if_config"] == "2.7"
    assert [m["id"] for m in cluster.requests[0]["learners"]] == [FOUR.id]


def test_change_is_retried_after_a_failed_precondition_or_leader_change() -> None:
    cluster = MockLeader((412, refusal("precondition_failed")), (421, refusal("not_leader")), (200, {"id": "2.9"}))
    assert cluster.admin.change(add_learners([FOUR]))
    assert len(cluster.requests) == 3


def test_other_rejections_are_not_retried() -> None:
    cluster = MockLeader((409, refusal("would_lose_quorum")))
    with pytest.raises(CallError, match="would_lose_quorum"):
        cluster.admin.change(add_learners([FOUR]))
    assert len(cluster.requests) == 1


def test_not_caught_up_is_retried_only_if_requested() -> None:
    responses = [(425, refusal("not_caught_up")), (200, {"id": "2.9"})]
    assert MockLeader(*responses).admin.change(add_learners([FOUR]), wait_on=("not_caught_up",))
    with pytest.raises(CallError, match="not_caught_up"):
        MockLeader(*responses).admin.change(add_learners([FOUR]))


def test_change_with_an_unknown_outcome_is_never_retried() -> None:
    """Rule 8."""
    for response in ((504, refusal("timeout", "unknown")), (0, {})):
        cluster = MockLeader(response)
        with pytest.raises(CallError) as error:
            cluster.admin.change(add_learners([FOUR]))
        assert exit_code(error.value) == UNKNOWN
        assert len(cluster.requests) == 1
