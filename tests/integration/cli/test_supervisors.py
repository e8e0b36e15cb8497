"""Tests what systemd and scripts learn from real members: the start notification and `oarlock health`."""

import shutil
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.integration.cli.support import PATIENCE_SECONDS, TOKEN, Shell, running
from tests.support import fork_server
from tests.support.backup_files import intact_backup
from tests.support.process_cluster import OPEN_BOOTSTRAP, MemberProcess
from tests.unit.cli.support import run

from oarlock.admin_client.client import AdminClient
from oarlock.cli.cluster import formation

pytestmark = pytest.mark.slow


@pytest.fixture
def manager(tmp_path_factory: pytest.TempPathFactory) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(str(tmp_path_factory.mktemp("run") / "notify"))
        receiver.settimeout(PATIENCE_SECONDS)
        yield receiver


def start_notifying(member: MemberProcess, manager: socket.socket) -> None:
    member.start("env", f"NOTIFY_SOCKET={manager.getsockname()}")


def test_member_without_a_quorum_has_started_but_is_not_healthy(tmp_path: Path, manager: socket.socket) -> None:
    with running(tmp_path, 2) as (first, second):
        shell = Shell(tmp_path, [first, second])
        idle = fork_server.run("health", env=shell.environment)
        assert (idle.returncode, "is not ready: its state is" in idle.stdout) == (1, True), idle
        shell(*OPEN_BOOTSTRAP, "--peer", shell.environment["OARLOCK_PEERS"])
        token = shell("auth", "enable")
        assert shell("health", "--wait", "1m", "--token", token).startswith("Healthy")
        assert shell("health", "--ready", "-e", first.ops_url, "-e", second.client_url).startswith("Ready")
        assert shell.fails("health")[0] == shell.fails("health", "--ready", "-e", first.peer_url)[0] == 3
        second.kill()
        assert shell.fails("health", "--ready", "--timeout", "1", "-e", first.client_url)[0] == 1
        first.kill()
        start_notifying(first, manager)
        assert manager.recv(100) == b"READY=1\n"


@pytest.mark.parametrize("fault", ["log", *(pytest.param(f, marks=pytest.mark.long) for f in ("port", "name"))])
def test_member_that_cannot_start_does_not_notify(tmp_path: Path, manager: socket.socket, fault: str) -> None:
    with running(tmp_path, 1) as (member,), socket.create_server(("127.0.0.1", 0)) as taken:
        Shell(tmp_path, [member])(*OPEN_BOOTSTRAP)
        member.kill()
        if fault == "log":  # Only the crash recovery finds this fault.
            shutil.rmtree(member.directory / "wal")
            (member.directory / "wal").touch()
        elif fault == "port":
            member.ports[2] = taken.getsockname()[1]
        else:
            member.options = ["--name", "other"]
        start_notifying(member, manager)
        assert member.process is not None
        assert member.process.wait(PATIENCE_SECONDS) != 0
        manager.setblocking(False)
        with pytest.raises(BlockingIOError):
            manager.recv(100)


@pytest.mark.parametrize("restores", [False, pytest.param(True, marks=pytest.mark.long)])
def test_bootstrap_waits_for_its_single_member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, restores: bool) -> None:
    member, pause = MemberProcess("m1", tmp_path, tmp_path / "token"), AdminClient.pause
    member.token_file.write_text(TOKEN)
    (tmp_path / "backup").write_bytes(intact_backup())

    def start_and_pause(admin: AdminClient) -> bool:
        if member.process is None:
            member.start()
        return pause(admin)

    monkeypatch.setattr(AdminClient, "pause", start_and_pause)
    monkeypatch.setattr(formation, "STARTUP_SECONDS", PATIENCE_SECONDS)
    source = ("--from", str(tmp_path / "backup")) if restores else ()
    try:
        result = run(*OPEN_BOOTSTRAP, "-p", member.peer_url, "--token-file", str(member.token_file), *source)
    finally:
        member.kill()
    assert result.exit_code == 0, result.output
