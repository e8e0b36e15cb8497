"""The commands point out missing scopes and duplicates, and never advise stopping a healthy member."""

import json

import httpx
import pytest
from tests.unit.cli.support import ONE, TWO, status_response
from typer.testing import CliRunner

from oarlock.cli.app import build_app


@pytest.fixture
def run(monkeypatch, tmp_path):
    """Runs a command against members that respond to every request with the given status or problem."""
    (tmp_path / "token").write_text("secret")

    def command(*arguments: str, **responses: httpx.Response):
        def respond(request: httpx.Request) -> httpx.Response:
            if request.url.host not in responses:
                raise httpx.ConnectError("refused")
            return responses[request.url.host]

        client = httpx.Client(transport=httpx.MockTransport(respond))
        monkeypatch.setattr("oarlock.admin_client.client.http_client", lambda _: client)
        peers = ",".join(f"http://{name}" for name in responses)
        return CliRunner().invoke(build_app(), [*arguments, "-p", peers, "--token-file", str(tmp_path / "token")])

    return command


def status(state: str = "Participating", role: str = "leader", **fields: object) -> httpx.Response:
    return httpx.Response(200, json=json.loads(status_response(state, role).content) | {"cluster_id": "c"} | fields)


@pytest.mark.slow
@pytest.mark.parametrize("arguments", [("member", "status"), ("member", "add", "http://b", "--learner")])
@pytest.mark.parametrize("scope", [None, "production"])
def test_a_member_without_the_clusters_scope_is_reported(run, arguments, scope):
    result = run(*arguments, a=status(scope="production"), b=status(role="follower", node_id=TWO.id, scope=scope))
    assert (f"{TWO.id} has no scope" in result.stderr) == (scope is None), result.output


def test_both_processes_with_one_id_are_shown(run):
    result = run("member", "status", a=status(), b=status("Isolated", "follower"))
    assert result.stdout.count(ONE.id) == 2
    assert f"two processes run as {ONE.id}" in result.stderr
    assert run("member", "status", a=status(), b=status()).stdout.count(ONE.id) == 1


def test_recover_recognizes_a_client_url(run):
    wrong_port = httpx.Response(404, json={"code": "no_such_route", "detail": "?", "outcome": "not_applied"})
    result = run("cluster", "recover", "--yes", a=wrong_port)
    assert "http://a is the wrong port of a member" in result.stderr
    assert "--gone" not in result.stderr


def test_recover_names_copies_with_different_scopes(run):
    copies = {name: status("Copied", "follower", copied_from="production", scope=name) for name in "ab"}
    assert "have different scopes" in run("cluster", "recover", "--yes", **copies).stderr
