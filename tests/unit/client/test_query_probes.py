"""Tests that the client does not repeat an expensive request while the member may be working on it."""

import httpx
import pytest

from oarlock import MachineError
from oarlock.client import Client
from oarlock.client.retries import AttemptResult, AttemptStep, PauseStep

URLS = ("http://127.0.0.1:1", "http://127.0.0.1:2")


def reply(step: AttemptStep, status: int = 200, leader: str = "a", **body: object) -> AttemptResult:
    headers = {"oarlock-member": "a", "oarlock-leader": leader, "oarlock-revision": "1"}
    return AttemptResult(
        step, httpx.Response(status, headers=headers, json=body, request=httpx.Request("GET", step.url))
    )


def test_query_is_sent_once_to_a_responsive_member() -> None:
    with Client(*URLS, timeout=600) as client:
        client._calls.endpoints.cluster.adopt(dict.fromkeys(URLS, "cluster"))
        steps = client._calls.query("report", {})
        attempt = next(steps)
        assert attempt.may_be_slow
        for _ in range(3):
            probe = steps.send(None)
            assert probe.url == attempt.url.replace("queries/report", "permissions")
            assert isinstance(steps.send(reply(probe)), PauseStep)
        with pytest.raises(MachineError, match="too slow"):
            steps.send(reply(attempt, 500, code="query_timeout", detail="too slow", outcome="not_applied"))


@pytest.mark.parametrize("is_silent", [False, True])
def test_query_moves_on_from_a_silent_or_leaderless_member(is_silent: bool) -> None:
    with Client(*URLS, timeout=600) as client:
        client._calls.endpoints.cluster.adopt(dict.fromkeys(URLS, "cluster"))
        steps = client._calls.query("report", {})
        first, probe = next(steps), steps.send(None)
        second = steps.send(None if is_silent else reply(probe, leader=""))
        assert {first.url, second.url} == {f"{url}/v1/queries/report" for url in URLS}
        if is_silent:
            steps.send(reply(probe))  # A late response to the probe is not the query's result.
        with pytest.raises(StopIteration, match="7"):
            steps.send(reply(second, result=7))


def test_large_write_waits_longer_before_it_is_repeated() -> None:
    with Client(URLS[0], timeout=10) as client:
        small, large = (next(client._calls.put("k", bytes(size), None, None, None, None)) for size in (10, 1_000_000))
        assert small.seconds <= 1 < 2.5 <= large.seconds <= 5
