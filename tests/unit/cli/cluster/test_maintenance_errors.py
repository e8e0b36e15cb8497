"""The errors of `member defragment` and `snapshot salvage` name the actual cause."""

from pathlib import Path

import httpx
import pytest
from typer.testing import CliRunner

from oarlock.cli.app import build_app
from oarlock.cli.output import FAILED, USAGE


def test_defragment_reports_a_wrong_port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        return httpx.Response(404, json={"code": "no_such_route", "detail": "?", "outcome": "not_applied"})

    token = tmp_path / "token"
    token.write_text("secret")
    client = httpx.Client(transport=httpx.MockTransport(respond))
    monkeypatch.setattr("oarlock.admin_client.client.http_client", lambda _: client)
    result = CliRunner().invoke(build_app(), ["member", "defragment", "http://a", "--token-file", str(token)])
    assert result.exit_code == FAILED
    assert "is the wrong port" in result.stderr


def test_salvage_reports_a_missing_destination_directory(tmp_path: Path) -> None:
    result = CliRunner().invoke(build_app(), ["snapshot", "salvage", str(tmp_path), str(tmp_path / "missing/backup")])
    assert result.exit_code == USAGE
    assert "missing is not a writable directory" in result.stderr
