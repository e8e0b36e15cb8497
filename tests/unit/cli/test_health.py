"""Tests the exit code of `oarlock health` against mock members."""

import json
import threading
from collections.abc import Callable

import httpx
import pytest
from tests.support.overview_observations import DOWN, observe, overview
from tests.unit.cli.support import Handler, mocked, problem, run

from oarlock.cli import health
from oarlock.wire.overview_models import OverviewResponse

HEALTHY, DEGRADED = overview(observe()), overview(observe(c=DOWN))
Health = Callable[..., tuple[int, str]]


def member(view: OverviewResponse | httpx.Response = HEALTHY, failure: str = "") -> Handler:
    def respond(request: httpx.Request) -> httpx.Response:
        if request.url.path == "/readyz":
            text = f"[-]linearizable_read failed: {failure}\n" if failure else "[+]linearizable_read ok\nok\n"
            return httpx.Response(503 if failure else 200, text=text)
        if isinstance(view, httpx.Response):
            return view
        return httpx.Response(200, text=view.model_dump_json(), headers={"oarlock-member": "a"})

    return respond


def stopped(request: httpx.Request) -> httpx.Response:
    raise httpx.ConnectError("Connection refused")


@pytest.fixture
def check(monkeypatch: pytest.MonkeyPatch) -> Health:
    def invoke(members: list[Handler], *options: str) -> tuple[int, str]:
        handlers = {f"http://m{number}": handler for number, handler in enumerate(members, 1)}
        monkeypatch.setattr(health, "connect", lambda urls, _: mocked(urls, handlers[urls[0]]))
        result = run("health", "-e", ",".join(handlers), *options)
        assert json.loads(result.output).get("ok", False) is (result.exit_code == 0)
        return result.exit_code, result.output

    monkeypatch.setattr(health, "PAUSE_SECONDS", 0.001)
    return invoke


NO_TOKEN = problem(401, "unauthenticated", "not_applied")
# Each case has the members, the exit codes without and with --ready, and a part of the output.
CASES: dict[str, tuple[list[Handler], int, int, str]] = {
    "healthy": ([member(), member()], 0, 0, "Healthy"),
    "all degraded": ([member(DEGRADED), member(DEGRADED)], 1, 0, "Degraded"),
    "one degraded": ([member(), member(DEGRADED)], 1, 0, "Degraded"),
    "one stopped": ([member(), stopped], 1, 1, "m2 cannot be reached"),
    "all stopped": ([stopped, stopped], 1, 1, "2 of 2"),
    "outdated verdict": ([member(failure="no_leader")], 1, 1, "no leader with a quorum"),
    "two clusters": ([member(), member(HEALTHY.model_copy(update={"cluster_id": "x"}))], 1, 0, "different clusters"),
    "no verdict": ([member(problem(503, "stopping", "not_applied"))], 1, 0, "stopping"),
    "wrong token": ([member(NO_TOKEN)], 3, 0, "unauthenticated"),
    "unverifiable token": ([member(NO_TOKEN, "timeout")], 1, 1, "timed out"),
    "no certificate": ([lambda _: problem(403, "certificate_required", "not_applied")], 3, 3, "certificate_required"),
    "no TLS": ([lambda _: problem(400, "tls_required", "not_applied")], 3, 3, "tls_required"),
    "other server": ([lambda _: httpx.Response(200, text="ok\n")], 3, 3, "like an Oarlock member"),
    "proxy alone": ([lambda _: httpx.Response(502)], 1, 1, "A proxy got no response"),
}


@pytest.mark.parametrize("case", CASES)
def test_exit_code_is_zero_only_if_every_endpoint_passes(check: Health, case: str) -> None:
    members, expected, expected_if_ready, text = CASES[case]
    code, output = check(members)
    assert (code, text in output) == (expected, True), output
    assert "Healthy" not in output or code == 0
    assert check(members, "--ready")[0] == expected_if_ready


def test_wait_ends_when_all_endpoints_pass_in_the_same_round(check: Health) -> None:
    first, second = [member(), stopped, member()], [stopped, member(), member()]
    members = [lambda request: first.pop(0)(request), lambda request: second.pop(0)(request)]
    assert (check(members, "--ready", "--wait", "1h")[0], first, second) == (0, [], [])


def test_wait_ends_at_its_deadline_or_at_a_wrong_token(check: Health) -> None:
    assert check([stopped], "--wait", "0.01")[0] == 1
    assert check([member(NO_TOKEN)], "--wait", "1h")[0] == 3


def test_request_that_ignores_its_timeout_fails_the_check() -> None:
    released = threading.Event()

    def hang(request: httpx.Request) -> httpx.Response:
        released.wait()
        return member()(request)

    with mocked(["http://a"], hang) as client:
        report = health._check_all({"http://a": client}, 0.01, with_overview=False)
        released.set()
    assert report.checks["http://a"].failure == "http://a did not respond within 0.01 s"


CLIENT_CA = {"access_rights": False, "client_authorities": ["0" * 16]}
OPEN = {"access_rights": False}


@pytest.mark.parametrize(
    ("members", "is_reported"),
    [
        pytest.param((OPEN, OPEN, OPEN), True, id="open"),
        pytest.param((CLIENT_CA, CLIENT_CA, OPEN), True, id="one member without the client CA"),
        pytest.param(({}, {}, {}), False, id="authentication"),
        pytest.param((CLIENT_CA, CLIENT_CA, CLIENT_CA), False, id="client CA"),
        pytest.param((OPEN | {"auth_opted_out": True}, OPEN, OPEN), False, id="opt-out beside earlier releases"),
        pytest.param((OPEN | {"client_url": "http://a:2380"}, OPEN, OPEN), False, id="embedded"),
    ],
)
def test_open_cluster_gets_a_warning_and_still_passes(
    monkeypatch: pytest.MonkeyPatch, members: tuple[dict[str, object], ...], is_reported: bool
) -> None:
    view = overview(observe(**dict(zip("abc", members, strict=True))))
    monkeypatch.setattr(health, "connect", lambda urls, *_: mocked(urls, member(view)))
    result = run("health", "-e", "http://m1")
    assert (result.exit_code, json.loads(result.stdout)["summary"]) == (0, "Healthy: tolerates 1 failure")
    assert [problem.code for problem in view.problems] == ["open_cluster"] * is_reported
    assert ("`oarlock auth enable`" in result.stderr) is is_reported
