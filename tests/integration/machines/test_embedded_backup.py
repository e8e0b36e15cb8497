"""Tests the backup and the restore of embedded members with the `oarlock` command."""

import json
from pathlib import Path

import pytest
from tests.integration.support.threaded_members import (
    PATIENCE_SECONDS,
    TOKEN,
    Tally,
    cluster,
    local_urls,
    started,
    until,
)
from typer.testing import CliRunner, Result

from oarlock import Error
from oarlock.cli.app import build_app


@pytest.fixture(autouse=True)
def token_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("token").write_text(TOKEN)


def oarlock(line: str, *, fails: bool = False) -> Result:
    result = CliRunner().invoke(build_app(line.split()[0]), line.split())
    assert result.exception is None or isinstance(result.exception, SystemExit), result.exception
    assert bool(result.exit_code) == fails, result.output
    return result


@pytest.mark.long
def test_backup_of_three_members_is_restored_into_three_new_members(tmp_path: Path) -> None:
    urls = local_urls(3, "/raft")
    with started(tmp_path / "old", urls) as members:
        for member in members:
            member.ready(PATIENCE_SECONDS)
            member.do(Tally.add, 5)
        oarlock(f"snapshot save backup --peer {local_urls(1)[0]},{urls[2]} --token-file token")
        members[0].do(Tally.add, 100)
        refused = oarlock(
            f"cluster bootstrap --plaintext --from backup --peer {urls[0]} --token-file token", fails=True
        )
        assert "bootstrap=False" in refused.output
    assert json.loads(oarlock("snapshot inspect backup --json").stdout)["machine"] == "Tally"

    with started(tmp_path / "new", urls, bootstrap=False) as members:
        until(lambda: all(member._runner.running_node().status().state != "Replaying" for member in members))
        with pytest.raises(Error, match="waiting for `oarlock cluster bootstrap`"):
            members[0].ready(1.5)
        oarlock(f"cluster bootstrap --plaintext --from backup --peer {','.join(urls)} --token-file token")
        for member in members:
            member.ready(PATIENCE_SECONDS)
            with member.read() as tally:
                assert (tally.current(), list(tally.rows.values())) == (15, [5, 5, 5])
        assert members[0].do(Tally.add, 1) == 16
        assert sum(peer.voter for peer in members[2].members) == 3


def test_save_supports_last_and_explains_wrong_options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster(tmp_path, 1) as (member,):
        url = member.members[0].url
        member.do(Tally.add, 1)
        index = member.snapshot()
        member.do(Tally.add, 1)
        assert f"log index {index})" in oarlock(f"snapshot save last -p {url} --token-file token --last").output
        assert f"log index {index})" not in oarlock(f"snapshot save new -p {url} --token-file token").output
        Path("wrong").write_text("another")
        for options, message in {
            f"-e {url}": "give it with --peer",
            f"-e {url} --token-file token": "give that URL with --peer",
            f"-e {url} -p {url} --token-file token": "cannot be combined",
            f"-p {url}": "requires the cluster token",
            f"-p {url} --token-file wrong": "rejected the token in wrong",
        }.items():
            assert message in oarlock(f"snapshot save backup {options}", fails=True).output
        assert not Path("backup").exists()
        monkeypatch.setenv("OARLOCK_TOKEN_FILE", "token")
        monkeypatch.setenv("OARLOCK_ENDPOINTS", local_urls(1)[0])
        oarlock(f"snapshot save backup -p {url}")
