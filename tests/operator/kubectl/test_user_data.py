"""`kubectl raft` treats names and messages as data. A script in PATH stands in for kubectl."""

import json
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from tests.operator.builders import NAME
from tests.operator.kubectl.support import HEALTHY, claim, condition, thing
from tests.operator.kubectl.support import kubectl as kubectl
from typer.testing import CliRunner

from oarlock.cli.output import FAILED, USAGE
from oarlock_kubectl import app as commands
from oarlock_kubectl.render import describe_volume
from oarlock_operator.remedies import double_size

POSITIONS = [
    *(f"{command} -- {{}}" for command in ("status", "members", "pause", "resume", "doctor", "recover", "backup")),
    "console -- {}",
    *("transfer -- {}-1", "backup three --schedule={}", "restore --from one -- {}", "restore three --from={}"),
]


@pytest.mark.long
@pytest.mark.parametrize("name", ["--all-namespaces", "secret/x", "a,b=c", "three\r", "[/b]", "caf\udce9"])
def test_name_is_never_passed_as_an_option_a_kind_or_a_selector(name: str, kubectl: Path) -> None:
    for position in POSITIONS:
        result = CliRunner().invoke(commands.app, [word.replace("{}", name) for word in position.split()])
        assert result.exit_code == USAGE, (position, result.output, result.exception)
    assert not (kubectl / "calls").exists()


@pytest.mark.parametrize("command", ["status", "doctor"])
def test_message_is_printed_completely_and_literally(command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    message = "[/b] :lock: " + "long " * 400 + "end"
    degraded = {**condition("Degraded", "True", "Odd"), "message": f"{message}\x1b[2J"}
    seen = replace(HEALTHY, cluster=thing("RaftCluster", NAME, {"replicas": 3}, {"conditions": [degraded]}))
    monkeypatch.setattr(commands, "observe_cluster", lambda *_, **__: seen)
    output = CliRunner().invoke(commands.app, [command]).stdout
    assert message in output
    assert "\x1b" not in output


def test_output_that_is_not_json_gives_a_message(kubectl: Path) -> None:
    (kubectl / "output").write_text("Switched to context prod\n{}")
    result = CliRunner().invoke(commands.app, ["pause", "--json"])
    assert (result.exit_code, json.loads(result.stderr)["code"]) == (FAILED, "kubectl_failed")


def test_objects_are_read_as_utf_8_in_any_locale(kubectl: Path) -> None:
    """`restore` creates a cluster from the manifest that it has read."""
    (kubectl / "output").write_bytes('{"items": [{"note": "grün"}]}'.encode())
    program = "from oarlock_kubectl.kubectl import Kubectl; print(ascii(Kubectl().get('pods').items[0]['note']))"
    environment = {**os.environ, "LC_ALL": "C", "PYTHONUTF8": "0", "PYTHONCOERCECLOCALE": "0"}
    assert subprocess.check_output([sys.executable, "-c", program], env=environment, text=True) == "'gr\\xfcn'\n"


@pytest.mark.parametrize(
    ("size", "double"), [("10Gi", "20Gi"), ("1.5Ti", "3Ti"), ("1073741824", "2147483648"), ("1234567Ki", "2469134Ki")]
)
def test_proposed_size_keeps_every_digit(size: str, double: str) -> None:
    assert double_size(size) == double


def test_large_volume_is_shown_without_an_exponent() -> None:
    assert describe_volume({**claim(0), "status": {"capacity": {"storage": str(2**40)}}}) == "1024Gi"
