"""Follows the messages of real members after a lost disk or a misspelled setting. Rule 16 (cluster ID binding)."""

import hashlib
import json
import re
import shlex
import shutil
from pathlib import Path

import httpx
import pytest
from tests.integration.cli.support import AUTHORIZATION, Shell, running, wait_for_startup
from tests.support import releases
from tests.support.backup_files import intact_backup
from tests.support.in_process_member import running_member, until
from tests.support.process_cluster import OPEN_BOOTSTRAP, MemberProcess, pause, resume
from tests.support.waiting import wait_until

from oarlock.cli.output import FAILED
from oarlock.runtime.admin import restore
from oarlock.storage.identity import KnownCluster

pytestmark = pytest.mark.slow


def bootstrap(*members: MemberProcess) -> tuple[str, ...]:
    return *OPEN_BOOTSTRAP, "--peer", ",".join(member.peer_url for member in members)


@pytest.mark.parametrize("peers", ["current", pytest.param("released", marks=pytest.mark.long)])
def test_every_message_after_a_lost_disk_leads_to_the_replacement(tmp_path: Path, peers: str) -> None:
    with running(tmp_path, 3) as members:
        lost, *others = members
        shell, alone = Shell(tmp_path, members), Shell(tmp_path, [lost])
        for member in members if peers == "released" else ():
            member.kill()
            if member is lost:  # It creates the cluster, with a version that the released members support.
                member.options = ["--hold-cluster-version"]
            else:
                member.python = releases.python(releases.NEWEST, tmp_path / "release")
            member.start()
            wait_for_startup(member)
        shell(*bootstrap(*members))
        shell("put", "key", "value")
        (tmp_path / "backup").write_bytes(intact_backup())
        lost_id, healthy_id, _ = shell.voters()
        advice = f"oarlock member replace {lost_id} {lost.peer_url} --peer "
        lost.kill()
        lost.wipe()
        lost.start("env")  # Unlike a forked member, this one waits for its cluster before it bootstraps.
        wait_for_startup(lost)

        body, token = {"request_id": "r", "cluster_id": "c"}, AUTHORIZATION
        response = httpx.post(f"{lost.peer_url}/admin/bootstrap", json=body, headers=token, trust_env=False)
        assert (response.status_code, response.json().get("code")) == (409, "cluster_exists")
        for command in (OPEN_BOOTSTRAP, ("put", "key", "other"), ("member", "list")):
            code, error = alone.fails(*command)
            assert (code, advice in error) == (FAILED, True), error
        assert advice in alone.fails("member", "status")[1]
        assert advice in alone("top", "--once")
        assert [advice in line["why"] for line in lost.log_lines() if line["event"] == "member_data_lost"] == [True]
        overview = shell("top", "--once")
        assert ("as seen by m2" in overview, advice in overview) == (True, True), overview

        shell("put", "key", "value")  # The others have a leader again.
        for command in (
            (*bootstrap(lost), "--from", str(tmp_path / "backup")),
            (*bootstrap(lost), "--archive", str(tmp_path), "--latest"),
            bootstrap(*members),
            ("member", "remove", healthy_id),
        ):
            code, error = shell.fails(*command)
            assert (code, advice in error) == (FAILED, True), error
        code, mistake = shell.fails("member", "replace", healthy_id, lost.peer_url)
        assert (code, f"is the peer URL of {lost_id}" in mistake) == (FAILED, True), mistake
        assert "learner" not in shell("member", "list")
        assert "`oarlock member remove`" in shell.fails("member", "reset", healthy_id, others[0].peer_url)[1]

        alone(*shlex.split(re.search("`oarlock (member replace .*?)`", error)[1]))
        assert (alone("get", "key"), len(shell.voters())) == ("value", 3)


def test_restore_needs_no_override(tmp_path: Path) -> None:
    (tmp_path / "backup").write_bytes(intact_backup())
    with running(tmp_path, 2) as members:
        shell = Shell(tmp_path, members)
        shell(*bootstrap(*members))
        for member in members:
            member.kill()
            member.wipe()
            member.start()
            wait_for_startup(member)
            wait_until(lambda: "member_data_lost" in members[0].log.read_text())
        assert "--from or --archive" in shell.fails("cluster", "recover", "--yes")[1]
        shell(*bootstrap(*members), "--from", str(tmp_path / "backup"))
        assert shell("get", "account").startswith("balance=1000")


def test_member_with_a_new_name_knows_of_the_cluster_but_declares_no_member_lost(tmp_path: Path) -> None:
    with running(tmp_path, 2) as (first, renamed):
        shell = Shell(tmp_path, [renamed])
        shell(*bootstrap(first, renamed))
        renamed.kill()
        renamed.wipe()
        renamed.name = "other"
        renamed.start()
        wait_for_startup(renamed)
        wait_until(lambda: "knows of the cluster" in httpx.get(f"{renamed.client_url}/v1/status", trust_env=False).text)
        code, error = shell.fails(*bootstrap(renamed))
        assert (code, "--force-empty" in error, "m2-" in error) == (FAILED, True, False), error


async def test_evidence_that_arrives_during_a_restore_does_not_fail_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    backup, prepare = intact_backup(), restore._prepare
    digest = hashlib.sha256(backup).hexdigest()

    async def prepare_after_contact(*arguments: object) -> object:
        member.node.note_cluster(KnownCluster("old+1", "http://127.0.0.1:1"))
        await until(member.node, lambda: member.node.directory.identity.known_cluster)
        return await prepare(*arguments)

    monkeypatch.setattr(restore, "_prepare", prepare_after_contact)
    async with running_member(tmp_path, bootstrap=False) as member:
        await member.peer.put(f"/admin/backups/{digest}", content=backup)
        body = {"request_id": "r", "cluster_id": "c", "restore": {"digest": digest}}
        response = await member.peer.post("/admin/bootstrap", json=body)
        assert response.status_code == 200, response.text


def test_commands_prefer_an_endpoint_with_a_cluster_and_reject_two_clusters(tmp_path: Path) -> None:
    warning = "the endpoints belong to different clusters"

    def is_rejected(code: int, notes: str) -> bool:
        return code == FAILED and warning in notes

    commands = (
        *(("put", "key", "value"), ("lock", "name", "--", "true"), ("top", "--once"), ("usage",), ("member", "list")),
        ("snapshot", "save", str(tmp_path / "backup")),
    )
    with running(tmp_path, 2) as (first, second):
        shell = Shell(tmp_path, [first, second])
        shell(*bootstrap(second))
        for command in commands:
            code, notes = shell.fails(*command)
            assert (code, warning in notes) == (0, False), notes
        shell("snapshot", "save", str(tmp_path / "from-peer"), "--peer", shell.environment["OARLOCK_PEERS"])
        pause(first)
        assert Shell(tmp_path, [second, first])("get", "key") == "value"
        resume(first)

        shell(*bootstrap(first))
        for command in commands[:-1]:  # On a busy host, a member can miss the survey's deadline.
            if command[0] != "top":
                wait_until(lambda command=command: is_rejected(*shell.fails(*command)), str(command))
        wait_until(lambda: shell("top", "--once").startswith(f"Inconsistent: {warning}"))


def test_pod_reports_an_unknown_variable_without_its_value(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wrong, right = "OARLOCK_ELECTION_TIMEOUT", "OARLOCK_ELECTION_TIMEOUT_MS"
    monkeypatch.setenv(wrong, "a-private-value")
    monkeypatch.setenv("OARLOCK_NO_CONSOLE", "1")
    monkeypatch.setenv("OARLOCK_POD_UID", "1")
    with running(tmp_path, 1) as (member,):
        shell = Shell(tmp_path, [member])
        shell(*bootstrap(member))
        wait_until(lambda: json.loads(shell("top", "--json"))["verdict"]["level"] == "healthy")
        overview = shell("top", "--once")
        assert f"m1 ignores the unknown variable {wrong}\n  The nearest valid name is {right}." in overview
        assert "OARLOCK_CONSOLE, which has the opposite meaning" in overview
        assert (wrong, right) in [(line.get("variable"), line.get("nearest")) for line in member.log_lines()]
        assert "a-private-value" not in overview + member.log.read_text() + shell("member", "status", "--json")


def test_top_prefers_the_other_members_to_one_without_its_log(tmp_path: Path) -> None:
    with running(tmp_path, 3) as members:
        shell, lost = Shell(tmp_path, members), members[0]
        # After any choice about authentication, a member without its log would show no overview at all.
        request = {"request_id": "r", "cluster_id": "c"}
        url = f"{members[0].peer_url}/admin/bootstrap"
        httpx.post(url, json=request, headers=AUTHORIZATION, trust_env=False).raise_for_status()
        for member in members[1:]:
            shell("member", "add", member.peer_url)
        lost.stop()
        shutil.rmtree(lost.directory / "wal")
        lost.start()
        wait_for_startup(lost)
        assert "Cluster status unknown" in Shell(tmp_path, [lost])("top", "--once")
        assert "as seen by m2" in shell("top", "--once")
