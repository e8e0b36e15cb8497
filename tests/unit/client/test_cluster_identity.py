"""A client stays in its cluster, and follows a restore. Time and the members' responses are injected."""

import itertools
from contextlib import nullcontext

import httpx
import pytest
from tests.unit.client.support import REFUSED, SILENT, URLS
from tests.unit.client.support import world as world

from oarlock.cli.endpoint_survey import survey
from oarlock.client import Compacted, Error, Lost
from oarlock.client.calls import Calls
from oarlock.client.lease_lifecycle import LockLifecycle
from oarlock.client.txn_buffer import TxnBuffer
from oarlock.client.watches import WatchState

BODY = {"revision": 1, "token": 7, "lease": "abc", "items": [], "succeeded": True}
LEADERLESS = "old without a leader"


class Members:
    """Each URL has a cluster ID, an iterator of IDs for a load balancer, or an injected failure."""

    def __init__(self, world, *clusters, timeout=10):
        self.world, self.clusters, self.served = world, list(clusters), []
        self.urls = URLS[: len(clusters)]
        self.calls = Calls(lambda: self.urls, timeout, surveys=True)
        self.body, self.status, self.checks = dict(BODY), 200, True
        self.rejecting = set()  # the clusters that do not accept the client's token

    def run(self, steps):
        return self.world.run(steps, self.respond)

    def put(self, fence=None):
        """Returns the cluster that has applied the write."""
        self.run(self.calls.put("key", "value", "", None, None, fence))
        return self.served[-1]

    def respond(self, request):
        state = self.clusters[int(request.url[len("http://m")]) - 1]
        if isinstance(state, tuple):
            return state
        state = state if isinstance(state, str) else next(state)
        cluster = state.split()[0]
        headers = {"oarlock-member": request.url[7:9], "oarlock-cluster": cluster, "oarlock-revision": "1"}
        headers |= {"etag": '"1"', "oarlock-version": "1"}
        if cluster in self.rejecting and request.headers.get("oarlock-cluster", cluster) == cluster:
            headers["oarlock-leader"] = "" if state == LEADERLESS else "m"
            status, body = 401, {"code": "unauthenticated", "outcome": "not_applied", "detail": "no"}
        elif request.url.endswith("/v1/status"):
            recovered_from = "old" if cluster == "recovered" else None
            leader = None if state == LEADERLESS else "m"
            status, body = 200, {"cluster_id": cluster, "leader": leader, "recovered_from": recovered_from}
        elif self.checks and request.headers.get("oarlock-cluster", cluster) != cluster:
            status, body = 421, {"code": "other_cluster", "outcome": "not_applied", "detail": "no"}
        elif state == LEADERLESS:
            status, body = 503, {"code": "no_leader", "outcome": "not_applied", "detail": "no"}
        else:
            status, body = self.status, self.body
            self.served.append(cluster)
        return 0.001, httpx.Response(status, json=body, headers=headers)


def failure_of(call, kind=Error):
    with pytest.raises(kind) as failure:
        call()
    return failure.value.code, failure.value.outcome


@pytest.mark.parametrize("first", ["old", LEADERLESS])
def test_no_call_succeeds_while_the_endpoints_belong_to_two_clusters(world, first):
    members = Members(world, first, "other")
    assert [failure_of(members.put) for _ in range(2)] == [("several_clusters", "not_applied")] * 2
    assert members.served == []
    members.clusters = ["old", "old"]
    assert members.put() == "old"


def test_a_member_that_a_quorum_recovery_left_behind_does_not_stop_a_new_client(world):
    assert Members(world, LEADERLESS, "recovered").put() == "recovered"


def test_a_silent_endpoint_delays_only_the_first_call(world):
    members = Members(world, "old", SILENT)
    assert [members.put() for _ in range(5)] == ["old"] * 5
    assert world.now - 1000 < 0.6


def test_a_client_that_starts_before_its_cluster_learns_the_urls_later(world):
    members = Members(world, REFUSED, REFUSED)
    failure_of(members.put)
    members.clusters = ["old", "old"]
    members.put()
    members.clusters = [REFUSED, "new"]
    assert members.put() == "new"


def test_a_client_never_moves_to_a_url_that_has_not_served_its_cluster(world):
    members = Members(world, "old", REFUSED)
    members.put()
    members.clusters = [REFUSED, "other"]
    assert [failure_of(members.put) for _ in range(5)] == [("other_cluster", "not_applied")] * 5
    assert members.served == ["old"]


def test_a_response_of_a_different_cluster_is_discarded_if_the_member_ignores_the_header(world):
    members = Members(world, "old", REFUSED)
    members.put()
    members.clusters, members.checks = [REFUSED, "other"], False
    assert failure_of(lambda: members.run(members.calls.listing(""))) == ("other_cluster", "not_applied")


def test_a_watch_does_not_read_from_a_different_cluster(world):
    members = Members(world, "old", REFUSED)
    members.put()
    members.calls.endpoints.avoid(URLS[0])
    watch = WatchState(members.calls, "key", None, None, False, False)
    assert watch.request().url.startswith(URLS[1])
    with pytest.raises(Error, match="belongs to the cluster other") as failure:
        watch.opened(httpx.Response(200, headers={"oarlock-member": "m2", "oarlock-cluster": "other"}))
    watch.ended(failure.value)
    assert watch.request().url.startswith(URLS[0])


def test_a_restore_of_one_member_after_another_is_followed_once_it_has_most_urls(world):
    members = Members(world, "old", "old", "old")
    members.put()
    members.clusters = ["new", "old", "old"]
    assert members.put() == "old"
    members.clusters = ["new", LEADERLESS, LEADERLESS]
    failure_of(members.put)
    members.clusters = ["new", "new", LEADERLESS]
    assert members.put() == "new"


def test_a_recovery_is_followed_at_a_url_that_the_client_has_only_surveyed(world):
    members = Members(world, "old", "old", "old")
    members.put()
    members.clusters = [REFUSED, REFUSED, "new"]
    assert members.put() == "new"


def test_a_load_balancer_is_followed_only_after_it_has_dropped_the_old_cluster(world):
    members = Members(world, itertools.cycle(["old", "new", "new"]))
    assert {members.put() for _ in range(50)} == {"old"}
    members.clusters = ["new"]
    assert members.put() == "new"
    members.clusters = ["old"]
    assert failure_of(members.put) == ("other_cluster", "not_applied")
    world.now += 30
    assert members.put() == "old"


def test_new_endpoints_select_a_new_cluster_unless_an_old_endpoint_remains(world):
    members = Members(world, "old", "new")
    members.urls = URLS[:1]
    members.put()
    members.urls = [URLS[1], URLS[0]]
    assert members.put() == "old"
    members.urls = URLS[1:2]
    assert members.put() == "new"


def test_an_unconfirmed_write_is_not_repeated_in_the_restored_cluster(world):
    members = Members(world, "old")
    members.put()
    members.clusters = ["new"]
    reset = iter([(0.01, httpx.ReadError("reset"))])
    steps = members.calls.put("key", "value", "", None, None, None)
    failure = failure_of(lambda: world.run(steps, lambda request: next(reset, None) or members.respond(request)))
    assert (failure, members.served) == (("cluster_changed", "unknown"), ["old"])
    assert members.put() == "new"


def test_a_lock_is_lost_with_its_cluster_and_its_token_is_not_used_in_the_new_one(world):
    members = Members(world, "old")
    claim = LockLifecycle(members.calls, 600, "locks", "job", {}, None)
    members.run(claim.acquire())
    assert (members.put(claim.lock_entry), claim.lost) == ("old", False)
    members.clusters = ["new"]
    assert failure_of(lambda: members.put(claim.lock_entry), Lost) == ("cluster_changed", "not_applied")
    assert claim.lost
    assert not members.run(claim.renew())
    members.run(claim.release())
    assert "new" not in members.served


def test_a_waiter_joins_the_queue_of_the_restored_cluster(world):
    members = Members(world, "old")
    claim, members.status = LockLifecycle(members.calls, 600, "locks", "job", {}, None), 202

    def respond(request):
        response = members.respond(request)
        members.clusters, members.status = ["new"], 201
        return response

    world.run(claim.acquire(), respond)
    joined = next(request for _, request in world.requests if request.headers.get("oarlock-cluster") == "new")
    assert ("oarlock-queue-entry" in joined.headers, claim.cluster, claim.lost) == (False, "new", False)


def test_a_transaction_does_not_combine_two_clusters(world):
    members, draft = Members(world, "old"), TxnBuffer()
    members.run(members.calls.read_into(draft, "a"))
    draft.assign("a", "1")
    members.clusters = ["new"]
    assert members.run(members.calls.commit(draft, {})) is False
    assert failure_of(lambda: members.run(members.calls.read_into(draft, "b")), Compacted)[0] == "cluster_changed"
    assert members.served == ["old"]


@pytest.mark.parametrize("rejecting", ["old", "other"])
def test_a_cluster_that_rejects_the_token_counts_in_the_survey(world, rejecting):
    members = Members(world, "old", "other")
    members.rejecting = {rejecting}
    assert (failure_of(members.put), members.served) == (("several_clusters", "not_applied"), [])


def test_a_member_that_was_left_behind_may_reject_the_token(world):
    members = Members(world, "recovered", LEADERLESS)
    members.rejecting = {"old"}
    assert members.put() == "recovered"


def test_the_survey_of_a_command_counts_a_cluster_that_rejects_the_token():
    def respond(request):
        return httpx.Response(401, json={}, headers={"oarlock-cluster": request.url.host, "oarlock-leader": "m"})

    with httpx.Client(transport=httpx.MockTransport(respond)) as http:
        assert survey(lambda: nullcontext(http), URLS[:2], "/v1/status") == {URLS[0]: "m1", URLS[1]: "m2"}


def test_calls_that_time_out_during_a_restore_do_not_blame_the_endpoints(world):
    members = Members(world, "old", timeout=0.01)
    members.put()
    members.clusters, members.rejecting = ["new"], {"new"}
    errors = []
    for _ in range(3):
        with pytest.raises(Error) as failure:
            members.put()
        errors.append(failure.value)
        world.now += 2
    assert [error.code for error in errors] == ["other_cluster", "cluster_changed", "unauthenticated"]
    assert "if the cluster was restored" in str(errors[0])
    assert "new has replaced old" in str(errors[1])
    members.rejecting = set()
    assert members.put() == "new"
