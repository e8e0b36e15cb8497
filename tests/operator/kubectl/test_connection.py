"""How `kubectl raft` runs kubectl: global flags, logins and time limits. A script in PATH records the calls."""

import subprocess
from pathlib import Path
from typing import Any

import pytest
from tests.operator.kubectl.support import kubectl  # noqa: F401
from typer.testing import CliRunner

from oarlock.cli.output import CommandError
from oarlock_kubectl import create_backup
from oarlock_kubectl.app import app
from oarlock_kubectl.complete import propose_completions
from oarlock_kubectl.global_flags import GIVEN_FLAGS, parse_request_timeout, split_global_flags
from oarlock_kubectl.kubectl import FoundObjects, Kubectl


@pytest.fixture
def calls(request: pytest.FixtureRequest) -> Path:
    file: Path = request.getfixturevalue("kubectl") / "calls"
    return file


def test_no_flag_turns_off_the_in_cluster_configuration(calls: Path) -> None:
    CliRunner().invoke(app, ["status"])
    assert "get " in calls.read_text()
    assert "--request-timeout" not in calls.read_text()


def test_global_flags_reach_every_call(calls: Path) -> None:
    CliRunner().invoke(app, ["--as", "ann", "status", "--as-group=a", "--as-group", "b", "--insecure-skip-tls-verify"])
    lines = calls.read_text().splitlines()
    assert len(lines) > 3
    assert all("--as=ann --as-group=a --as-group=b --insecure-skip-tls-verify" in line for line in lines)
    assert GIVEN_FLAGS.get() == ()
    propose_completions(["status", "--as", "bob", ""])
    assert "--as=bob" in calls.read_text()


def test_the_value_of_an_option_is_not_a_global_flag() -> None:
    words = ["restore", "--prefix", "-s", "a", "--", "--as=b"]
    assert split_global_flags([*words[:4], "-s", "url", *words[4:]], {"--prefix"}) == (("-s=url",), words)


@pytest.mark.parametrize(("value", "seconds"), [("90", 90), ("1m30s", 90), ("500ms", 0.5), ("soon", 0)])
def test_a_request_timeout_extends_the_time_limit(value: str, seconds: float) -> None:
    assert parse_request_timeout(["--as=a", f"--request-timeout={value}"]) == seconds


def test_an_expired_login_is_renewed_on_the_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    logins = []

    def run(command: list[str], **options: Any) -> subprocess.CompletedProcess[str]:
        if "timeout" not in options:
            logins.append(options)
        elif not logins:
            raise subprocess.TimeoutExpired(command, options["timeout"])
        return subprocess.CompletedProcess(command, 0, '{"items": [{}]}', "")

    monkeypatch.setattr(subprocess, "run", run)
    with pytest.raises(CommandError, match="timed out after"):
        Kubectl().get("pods")
    assert Kubectl(has_login=True).get("pods").items == ({},)
    assert logins == [{"stdout": subprocess.DEVNULL}]


def test_a_manual_backup_has_the_identity_of_its_schedule(monkeypatch: pytest.MonkeyPatch) -> None:
    spec = {"cluster": {"name": "three"}, "destination": {"s3": {}}, "serviceAccountName": "a", "job": {"labels": {}}}
    schedule = {"metadata": {"name": "nightly"}, "spec": {**spec, "schedule": "@daily"}}
    monkeypatch.setattr(Kubectl, "get", lambda *_: FoundObjects((schedule,)))
    cluster = {"metadata": {"name": "three"}, "spec": {}}
    assert create_backup._build_backup_like_schedule(Kubectl(), cluster, "")["spec"] == spec
