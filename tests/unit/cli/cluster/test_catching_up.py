"""The command's own checks before it promotes a learner or removes a voter (rule 13, promotion)."""

import json
from typing import Any

import httpx
import pytest
from tests.unit.cli.support import ONE, THREE, TWO, _status, now

from oarlock.admin_client.catching_up import check_still_caught_up, wait_for_catch_up, wait_for_remaining_voters
from oarlock.admin_client.client import AdminClient
from oarlock.cli.output import error_json
from oarlock.errors import CallError

DAMAGED = {
    "storage": {
        "healthy": True,
        "free_bytes": 1,
        "wal_bytes": 1,
        "cut_bytes": 0,
        "low_on_space": False,
        "integrity": "damaged",
    }
}
EMPTY = {"applied_index": 0}


class BusyCluster(AdminClient):
    """Three members that commit 100 entries in each pause, and have always applied 250 entries fewer.

    Member m1 leads. `changes` alters a member's status, and None makes the member time out. The tenth pause fails.
    """

    def __init__(self, **changes: dict[str, Any] | None) -> None:
        super().__init__([ONE.peer_url], httpx.Client(transport=httpx.MockTransport(self._respond)), 1e6)
        self.changes, self.pauses, self.contact_age_seconds = changes, 0, 0.0

    def pause(self) -> bool:
        self.pauses += 1
        return self.pauses < 10

    def _respond(self, request: httpx.Request) -> httpx.Response:
        member = next(m for m in (ONE, TWO, THREE) if m.id.startswith(request.url.host))
        if (changes := self.changes.get(request.url.host, {})) is None:
            raise httpx.ReadTimeout("slow", request=request)
        commit = 1000 + 100 * self.pauses
        peer = {"match_index": commit - 50, "contact_age_seconds": self.contact_age_seconds, "progress": "replicate"}
        fields = {"node_id": member.id, "commit_index": commit, "applied_index": commit - 250, "peers": {TWO.id: peer}}
        return httpx.Response(200, text=_status(now([ONE, TWO, THREE]), **fields | changes))


def test_catching_up_ends_under_load() -> None:
    cluster = BusyCluster()
    assert (wait_for_catch_up(cluster, TWO.id, TWO.peer_url), cluster.pauses) == (1100, 4)


@pytest.mark.parametrize(
    ("changes", "cause", "pauses"),
    [
        (EMPTY, "only up to index 0 of 1100.*--timeout", 10),
        (DAMAGED, "is damaged", 10),
        (None, "http://m2", 10),
        ({"state": "Outdated", "reason": "upgrade it"}, r"is Outdated \(upgrade it\)", 0),
        ({"node_id": THREE.id}, f"oarlock member remove {TWO.id}", 0),
    ],
)
def test_learner_that_cannot_serve_is_reported(changes: dict[str, Any] | None, cause: str, pauses: int) -> None:
    cluster = BusyCluster(m2=changes)
    with pytest.raises(CallError, match=cause):
        wait_for_catch_up(cluster, TWO.id, TWO.peer_url)
    assert cluster.pauses == pauses
    with pytest.raises(CallError):
        check_still_caught_up(cluster, TWO.id, TWO.peer_url, 1100)


@pytest.mark.parametrize("changes", [EMPTY, DAMAGED])
def test_working_voter_is_not_removed_while_too_few_others_can_serve(changes: dict[str, Any]) -> None:
    with pytest.raises(CallError, match=f"{THREE.id} was not removed.*{TWO.id}"):
        wait_for_remaining_voters(BusyCluster(m2=changes), THREE.id)


def test_working_voter_is_not_removed_just_after_another_voter_has_failed() -> None:
    """The leader still counts that voter, until an election timeout has passed."""
    cluster = BusyCluster(m2=None)
    cluster.contact_age_seconds = 600.0
    with pytest.raises(CallError, match=f"{THREE.id} was not removed.*{TWO.id} responds neither"):
        wait_for_remaining_voters(cluster, THREE.id)


@pytest.mark.parametrize("changes", [None, DAMAGED])
def test_refused_removal_has_the_code_of_the_leaders_own_check(changes: dict[str, Any] | None) -> None:
    cluster = BusyCluster(m2=changes)
    cluster.contact_age_seconds = 600.0
    with pytest.raises(CallError, match=r"\(would_lose_quorum\)") as refused:
        wait_for_remaining_voters(cluster, THREE.id)
    expected = {"code": "would_lose_quorum", "status": 409, "retryable": False, "outcome": "not_applied"}
    assert json.loads(error_json(refused.value)).items() >= expected.items()


@pytest.mark.parametrize(
    ("changes", "unchecked"),
    [
        ({}, []),
        ({"m2": EMPTY, "m3": None}, []),
        ({"m2": EMPTY, "m3": {"state": "Corrupt"}}, []),
        ({"m2": DAMAGED, "m3": DAMAGED}, []),
        ({"m2": None}, [TWO.id]),
    ],
)
def test_removal_is_not_delayed_by_load_or_if_it_loses_nothing(changes: dict[str, Any], unchecked: list[str]) -> None:
    assert wait_for_remaining_voters(BusyCluster(**changes), THREE.id) == unchecked
