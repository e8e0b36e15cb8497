"""The command `oarlock-operator`: what keeps it from starting is said in a sentence, with the remedy."""

import json
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from oarlock.base import stdio
from oarlock_operator import logs
from oarlock_operator.__main__ import main


@pytest.fixture(autouse=True)
def surroundings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Path:
    """A shell without a cluster. Returns a kubeconfig that names a server, which nothing here asks."""
    monkeypatch.setattr(stdio, "write_in_background", lambda: None)
    monkeypatch.setattr(logs, "configure", lambda level, format_: None)
    monkeypatch.setattr(sys, "argv", ["oarlock-operator"])
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    path = tmp_path / "config"
    cluster = {"name": "a", "cluster": {"server": "http://127.0.0.1:1"}}
    context = {"name": "a", "context": {"cluster": "a", "user": "a"}}
    users = [{"name": "a", "user": {}}]
    path.write_text(json.dumps({"current-context": "a", "contexts": [context], "clusters": [cluster], "users": users}))
    monkeypatch.setenv("KUBECONFIG", str(path))
    monkeypatch.setenv("OARLOCK_OPERATOR_HOST", "127.0.0.1")
    return path


def exit_output(capsys: pytest.CaptureFixture[str], code: int) -> str:
    with pytest.raises(SystemExit) as end:
        main()
    if isinstance(end.value.code, str):  # Python prints it, and ends with 1
        assert code == 1
        return end.value.code
    assert end.value.code == code
    return capsys.readouterr().err


@pytest.mark.long
@pytest.mark.parametrize("missing", ["kopf", "kubernetes"])
def test_missing_operator_extra_is_explained(missing: str) -> None:
    program = f"import sys; sys.modules[{missing!r}] = None; from oarlock_operator.__main__ import main; main()"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert f"the package {missing}" in done.stderr
    assert "pip install '.[operator]'" in done.stderr
    assert "Traceback" not in done.stderr


def test_wrong_setting_is_named(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setenv("OARLOCK_OPERATOR_PORT", "http")
    assert "OARLOCK_OPERATOR_PORT=http: " in exit_output(capsys, 2)


@pytest.mark.parametrize("content", [None, "", "[", "[]"])
def test_configuration_without_a_cluster_is_named(
    content: str | None, surroundings: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    surroundings.unlink() if content is None else surroundings.write_text(content)
    assert f"cannot load the Kubernetes configuration from {surroundings}: " in exit_output(capsys, 1)


def test_taken_port_is_named(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        monkeypatch.setenv("OARLOCK_OPERATOR_PORT", str(port))
        assert f"cannot listen on 127.0.0.1:{port}: Address already in use" in exit_output(capsys, 1)
