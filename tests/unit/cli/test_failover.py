"""Which member a command asks, how long it waits for it, and which responses it believes."""

import httpx
import pytest
from tests.unit.cli.support import URLS, Members, done, mocked, problem, status_response

from oarlock.admin_client.client import AdminClient
from oarlock.cli import command_client
from oarlock.cli.output import UNKNOWN, exit_code
from oarlock.errors import CallError, WrongEndpoint

KEYED = {"idempotency-key": "k"}


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(command_client, "PAUSE_SECONDS", 0.0)


class SilentFirst:
    """Member a never responds, and `waited` lists the timeouts that were spent on it."""

    def __init__(self, response: httpx.Response) -> None:
        self.waited: list[float] = []
        self._response = response
        self.client = httpx.Client(transport=httpx.MockTransport(self.handle))

    def handle(self, request: httpx.Request) -> httpx.Response:
        if request.url.host != "a":
            return self._response
        self.waited.append(request.extensions["timeout"]["read"])
        raise httpx.ReadTimeout("timed out")


def test_silent_endpoint_costs_one_short_probe() -> None:
    members = SilentFirst(done())
    assert mocked(URLS, members.handle).ordered_urls() == ["http://b", "http://a"]
    assert members.waited == [1.0]


def test_single_endpoint_is_not_probed() -> None:
    members = SilentFirst(done())
    assert (mocked(["http://a"], members.handle).ordered_urls(), members.waited) == (["http://a"], [])


@pytest.mark.parametrize("seconds", [1.0, 3.0, 30.0])
def test_silent_peer_is_waited_for_once_and_briefly(seconds: float) -> None:
    members = SilentFirst(status_response("Participating", "leader"))
    admin = AdminClient(URLS, members.client, seconds)
    assert [admin.leader()[0] for _ in range(3)] == ["http://b"] * 3
    assert members.waited == [min(1.0, seconds / 3)]


@pytest.mark.parametrize("status", [502, 503, 504])
def test_error_page_of_a_proxy_leads_to_the_next_member(status: int) -> None:
    members = Members(lambda request: httpx.Response(status, html="<html>") if request.url.host == "a" else done())
    assert members.endpoints.read("/v1/kv/a").status_code == 200
    assert members.endpoints.write("PUT", "/v1/kv/a", headers=KEYED).status_code == 200


def test_json_error_of_a_gateway_is_not_taken_for_a_member() -> None:
    members = Members(lambda request: httpx.Response(404, json={"code": "not_found", "message": "no route"}))
    with pytest.raises(WrongEndpoint, match="did not respond like an Oarlock member"):
        members.endpoints.read("/v1/kv/a")


@pytest.mark.parametrize(("status", "code"), [(401, "unauthenticated"), (507, "out_of_space")])
def test_rejected_retry_does_not_prove_that_nothing_was_changed(status: int, code: str) -> None:
    """Rule 8 (unknown outcomes): the member rejects the retry before it looks for the result of the first attempt."""
    responses = {"a": problem(504, "timeout", "unknown"), "b": problem(status, code, "not_applied", retryable=False)}
    with pytest.raises(CallError) as error:
        Members(lambda request: responses[request.url.host]).endpoints.write("PUT", "/v1/kv/a", headers=KEYED)
    assert exit_code(error.value) == UNKNOWN


def test_a_repeated_endpoint_counts_as_several() -> None:
    """Writes then get an idempotency key, and are retried through the same load balancer."""
    assert mocked(["http://a", "http://a"], lambda _: done()).has_several_endpoints
