"""What the commands say of a backup, before and after it has become a cluster."""

import gzip
import json
from pathlib import Path

import httpx
import pytest
from tests.support.process_cluster import OPEN_BOOTSTRAP
from tests.unit.cli.support import run
from tests.unit.machine.support import OLD

from oarlock.admin_client import client
from oarlock.cli.output import FAILED, UNKNOWN, USAGE

BACKUP = gzip.decompress(OLD.read_bytes())
SHA256 = "8b69eabc2f62cbea851becd9ab9c5c3c4b484313d367629d3121735f139e09d7"
NODE = "m1-0123456789abcdef"


@pytest.fixture
def backup(tmp_path: Path) -> str:
    path = tmp_path / "backup"
    path.write_bytes(BACKUP)
    return str(path)


@pytest.mark.slow
def test_inspect_reports_the_contents_of_a_backup(backup: str) -> None:
    found = json.loads(run("snapshot", "inspect", backup).stdout)
    assert (found["machine"], found["revision"], found["keys"], found["access_rights"]) == ("kv", 6, 3, False)
    assert (found["sha256"], found["size_bytes"]) == (SHA256, len(BACKUP))
    assert json.loads(run("snapshot", "inspect", "-", stdin=BACKUP).stdout) == found
    assert json.loads(run("snapshot", "inspect", backup, "--prefix", "app/").stdout)["keys"] == 2


def test_inspect_explains_why_a_file_is_not_a_valid_backup(tmp_path: Path, backup: str) -> None:
    for file, why in (
        (OLD, "gunzip"),
        (tmp_path / "none", "No such file"),
        (Path(__file__), "not an Oarlock snapshot"),
    ):
        refused = run("snapshot", "inspect", str(file))
        assert refused.exit_code == FAILED
        assert why in json.loads(refused.stderr)["detail"]
    damaged = BACKUP.replace(b"app/aone", b"app/atwo")
    assert damaged != BACKUP
    assert "damaged" in json.loads(run("snapshot", "inspect", "-", stdin=damaged).stderr)["detail"]


@pytest.mark.slow
@pytest.mark.parametrize(("keys", "code", "message"), [(3, 0, ""), (2, UNKNOWN, "content does not match the backup")])
def test_bootstrap_verifies_the_restored_data_against_the_backup(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, backup: str, keys: int, code: int, message: str
) -> None:
    def respond(request: httpx.Request) -> httpx.Response:
        if request.url.path == "/admin/status":
            return httpx.Response(200, json=IDLE)
        if request.method == "PUT":
            assert request.url.path == f"/admin/backups/{SHA256}"
            assert (request.read(), request.headers["content-length"]) == (BACKUP, str(len(BACKUP)))
            return httpx.Response(200, json={})
        content_hash = json.loads(run("snapshot", "inspect", backup).stdout)["content_hash"]
        restored = {"revision": 7, "keys": keys, "content_hash": content_hash}
        return httpx.Response(200, json={"cluster_id": "prod+1", "node_id": NODE, "restored": restored})

    (tmp_path / "token").write_text("a-secret-of-all-members")
    transport = httpx.MockTransport(respond)
    monkeypatch.setattr(client, "http_client", lambda *_: httpx.Client(transport=transport))
    done = run(*OPEN_BOOTSTRAP, "--from", backup, "--token-file", str(tmp_path / "token"))
    assert done.exit_code == code, done.stderr
    assert message in done.stderr
    assert run(*OPEN_BOOTSTRAP, "--prefix", "a", "--token-file", "token").exit_code == USAGE


IDLE = {
    "state": "Idle",
    "cluster_id": None,
    "node_id": NODE,
    "name": "m1",
    "incarnation": "0123456789abcdef",
    "version": "0.1.0",
    "cluster_version": 0,
    "role": "follower",
    "term": 0,
    "leader": None,
    "leader_contact_age_seconds": None,
    "commit_index": 0,
    "applied_index": 0,
    "last_index": 0,
    "last_term": 0,
    "configuration": None,
    "state_hash": "",
    "storage": {"healthy": True, "free_bytes": 1, "wal_bytes": 0, "cut_bytes": 0, "low_on_space": False},
}
