"""All disks are lost, and a new cluster begins with a backup: by commands alone, as a person would do it (rule 35)."""

import json
import pathlib

import httpx
import pytest
from tests.integration.cli.support import Shell, running, wait_for_startup
from tests.support.backup_files import damaged_backup, intact_backup
from tests.support.process_cluster import OPEN_BOOTSTRAP, MemberProcess
from tests.unit.cli.support import run

from oarlock.cli.backup import backup_file


def restart_empty(members: list[MemberProcess]) -> None:
    """On empty disks."""
    for member in members:
        member.kill()
        member.wipe()
        member.start()
    for member in members:
        wait_for_startup(member)


@pytest.mark.slow
def test_new_cluster_is_restored_from_a_backup(tmp_path: pathlib.Path) -> None:
    backup = str(tmp_path / "backup")
    with running(tmp_path, 3) as members, httpx.Client(base_url=members[0].client_url, trust_env=False) as http:
        shell = Shell(tmp_path, members)

        def bootstrap(*options: str) -> None:
            shell(*OPEN_BOOTSTRAP, "--peer", shell.environment["OARLOCK_PEERS"], *options)

        def items(member: MemberProcess) -> object:
            return httpx.get(f"{member.client_url}/v1/kv", trust_env=False).json()["items"]

        bootstrap()
        for i in range(50):
            http.put(f"/v1/kv/app/{i:03}", content=str(i)).raise_for_status()
        lock = http.post("/v1/locks/nightly", json={"ttl_seconds": 600}).json()
        http.put("/v1/kv/app/leased", content=b"x", params={"lease": lock["lease"]})
        shell("snapshot", "save", backup)
        kept = items(members[0])
        lost = http.put("/v1/kv/app/000", content=b"lost")
        assert lost.status_code == 200

        restart_empty(members)
        bootstrap("--from", backup)
        assert [items(member) for member in members] == [kept] * 3
        assert http.get("/v1/kv/app/000").text == "0"
        late = http.put("/v1/kv/app/000", content=b"late", headers={"if-match": lost.headers["etag"]})
        assert late.status_code == 412
        watch = http.get("/v1/watch", params={"prefix": "app/", "from": lost.json()["revision"]})
        assert (watch.status_code, watch.json()["code"]) == (410, "compacted")
        assert http.post("/v1/locks/nightly", json={"ttl_seconds": 10}).json()["code"] == "held"
        assert http.post("/v1/locks/nightly/keepalive", json={"token": lock["token"]}).status_code == 200
        released = http.delete("/v1/locks/nightly", headers={"if-match": f'"{lock["token"]}"'})
        assert released.status_code == 204
        again = http.post("/v1/locks/nightly", json={"ttl_seconds": 10}).json()
        assert again["token"] > lost.json()["revision"] + 2**31

        restart_empty(members[:2])  # The third member keeps running, but has no quorum.
        shell(*OPEN_BOOTSTRAP, "--peer", members[0].peer_url, "--from", backup, "--prefix", "app/00")
        assert shell("list", "--count", "-e", members[0].client_url) == "10"


@pytest.mark.slow
def test_member_verifies_the_records_of_a_large_backup(tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backup_file, "LARGE_BYTES", 0)
    with running(tmp_path, 1) as (member,):

        def restore(data: bytes) -> tuple[int, str]:
            (tmp_path / "backup").write_bytes(data)
            options = ("--peer", member.peer_url, "--token-file", str(tmp_path / "token"))
            done = run(*OPEN_BOOTSTRAP, "--from", str(tmp_path / "backup"), *options)
            return done.exit_code, done.stderr

        code, errors = restore(damaged_backup())
        assert code == 1
        assert "the backup cannot be restored" in errors, "only the member has read the records"
        assert "'account' does not match its digest" in errors
        assert json.loads(errors.splitlines()[-1])["code"] == "bad_backup"
        assert restore(intact_backup())[0] == 0
        assert Shell(tmp_path, [member])("get", "account").startswith("balance=1000")


@pytest.mark.long
def test_revision_options_are_applied_or_rejected_but_never_ignored(tmp_path: pathlib.Path) -> None:
    (tmp_path / "backup").write_bytes(intact_backup())
    restore = (*OPEN_BOOTSTRAP, "--from", str(tmp_path / "backup"), "--request-id", "r", "--json")
    with running(tmp_path, 1) as members:
        shell = Shell(tmp_path, members)

        def revision(*options: str) -> int:
            return int(json.loads(shell(*restore, *options))["restored"]["revision"])

        assert "cannot be combined" in shell.fails(*restore, "--keep-revision", "--min-revision", "5")[1]
        assert "too large" in shell.fails(*restore, "--min-revision", str(2**53 - 1))[1]
        assert [revision("--bump-revision", "70", "--min-revision", "5000") for _ in range(2)] == [5070, 5070]
        assert "another request" in shell.fails(*restore, "--bump-revision", "71")[1]
