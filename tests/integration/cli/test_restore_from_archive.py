"""Restores real members with `oarlock cluster bootstrap --archive`. Rule 54 (archives)."""

import itertools
import json
import math
import tempfile
import threading
import time
from contextlib import suppress
from datetime import UTC, datetime
from unittest.mock import patch

import httpx
import pyrage
import pytest
from tests.integration.cli import support
from tests.support.archives import archiving
from tests.support.process_cluster import OPEN_BOOTSTRAP
from tests.support.waiting import wait_until
from tests.unit.cli.support import run

from oarlock.archive.reading import extract
from oarlock.cli.backup import archive_access
from oarlock.cli.cluster import bootstrap_from_backup, formation
from oarlock.errors import CallError


def write_until_it_fails(url: str, ledger: list[tuple[float, float]]) -> None:
    """Records when the put of key N was sent, and when it was acknowledged."""
    with httpx.Client(trust_env=False, timeout=60) as http, suppress(httpx.HTTPError):
        while True:
            sent = time.time()
            http.put(f"{url}/v1/kv/{len(ledger):06}", content=b"value").raise_for_status()
            ledger.append((sent, time.time()))
            time.sleep(0.01)


def empty(members) -> None:
    for member in members:
        member.kill()
    for member in members:
        member.wipe()
        member.start()
    for member in members:
        support.wait_for_startup(member)


def failing_after(function):
    """Lets `function` do its work, and then interrupts the command."""

    def wrapper(*arguments, **options):
        function(*arguments, **options)
        raise CallError("interrupted")

    return wrapper


@pytest.mark.slow
def test_one_command_restores_a_destroyed_cluster_and_resumes(tmp_path, monkeypatch) -> None:
    archive, ledger = tmp_path / "archive", []
    with support.running(tmp_path, 3) as members:
        shell, first = support.Shell(tmp_path, members), members[0]
        shell(*OPEN_BOOTSTRAP, "--peer", shell.environment["OARLOCK_PEERS"])
        with archiving(archive, tmp_path, shell.environment, "--interval", "50ms", "--owner", "prod") as archiver:
            archiver.catch_up()
            with httpx.Client(headers={"authorization": shell("auth", "enable")}, trust_env=False) as http:
                for kind, body in (
                    ("role", {"name": "shop"}),
                    ("user", {"name": "web", "options": {"no_password": True}}),
                ):
                    http.post(f"{first.client_url}/v3/auth/{kind}/add", json=body).raise_for_status()
            shell("auth", "disable")
            writer = threading.Thread(target=write_until_it_fails, args=(first.client_url, ledger))
            writer.start()
            wait_until(lambda: len(ledger) > 10, "nothing is written")
            chosen = math.ceil(time.time())
            wait_until(lambda: ledger[-1][0] > chosen + 1, "the writes have stopped")
            archiver.catch_up()
            archiver.kill()
            empty(members[1:])
            empty(members[:1])
            writer.join()

        changes = [line.split("\t")[3:] for line in shell("archive", "log", str(archive)).splitlines()]
        assert [text for kind, text in changes if kind == "access"] == [
            *("enable_auth", "add_role role=shop", "add_user user=web", "disable_auth")
        ]
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
        for name, value in shell.environment.items():
            if name.startswith("OARLOCK_"):
                monkeypatch.setenv(name, value)
        later_and_later = (datetime.fromtimestamp(chosen + seconds, UTC) for seconds in itertools.count())
        monkeypatch.setattr(archive_access, "parse_time", lambda text, now: next(later_and_later))
        peers = shell.environment["OARLOCK_PEERS"]
        command = (*OPEN_BOOTSTRAP, "--peer", peers, "--archive", str(archive), "--time", "10m ago")
        for module, name in (
            (extract, "extract"),
            (bootstrap_from_backup, "request"),
            (formation, "add_member"),
        ):
            with patch.object(module, name, failing_after(getattr(module, name))):
                assert "interrupted" in run(*command).stderr
        assert httpx.put(f"{first.client_url}/v1/kv/early", trust_env=False).status_code == 503
        assert "already belongs to the cluster" in run(*command[:-2], "--latest").stderr

        result = run(*command)
        assert result.exit_code == 0, result.stderr
        assert "dropped 1 user and 1 role" in result.stderr
        assert "belongs to 'prod'" in result.stderr
        assert "--min-revision" not in result.stderr
        assert len(shell.voters()) == 3
        keys = [json.loads(line)["key"] for line in shell("list", "--json").splitlines()]
        assert keys == [f"{number:06}" for number in range(len(keys))]
        least = sum(acknowledged < chosen for _, acknowledged in ledger)
        assert 0 < least <= len(keys) <= sum(sent <= chosen + 0.001 for sent, _ in ledger) < len(ledger)
        shell("put", "key", "value")


@pytest.mark.long
def test_a_member_of_another_cluster_is_rejected_before_anything_changes(tmp_path) -> None:
    with support.running(tmp_path, 2) as (idle, other):
        shell = support.Shell(tmp_path, [idle, other])
        shell.environment["TMPDIR"] = str(tmp_path)
        shell(*OPEN_BOOTSTRAP, "--peer", other.peer_url)
        peers = ("--peer", idle.peer_url, "--peer", other.peer_url)
        code, error = shell.fails(*OPEN_BOOTSTRAP, *peers, "--archive", str(tmp_path / "absent"), "--latest")
        assert (code, f"{other.peer_url} already belongs to the cluster" in error) == (1, True)
        assert json.loads(shell("member", "status", "--json"))[idle.peer_url]["state"] == "Idle"


@pytest.mark.long
def test_a_failed_attempt_does_not_pin_the_latest_point(tmp_path) -> None:
    with support.running(tmp_path, 2) as (old, new):
        shell, identity = support.Shell(tmp_path, [old]), pyrage.x25519.Identity.generate()
        shell.environment["TMPDIR"] = str(tmp_path)
        (tmp_path / "key").write_text(str(identity))
        shell(*OPEN_BOOTSTRAP)
        command = (*OPEN_BOOTSTRAP, "--archive", str(tmp_path / "archive"), "--latest", "--peer", new.peer_url)
        options = ("--interval", "50ms", "--encrypt-to", str(identity.to_public()))
        with archiving(tmp_path / "archive", tmp_path, shell.environment, *options) as archiver:
            archiver.catch_up()
            assert "--identity" in shell.fails(*command)[1]
            shell("put", "later", "write")
            archiver.catch_up()
        assert json.loads(shell(*command, "--identity", str(tmp_path / "key"), "--json"))["restored"]["keys"] == 1
