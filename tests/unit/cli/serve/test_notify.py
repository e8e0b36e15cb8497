"""Tests when `oarlock serve` notifies systemd. tests/integration/cli/test_supervisors.py uses real members."""

import asyncio
import os
import socket
import sys
import uuid
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from structlog.testing import capture_logs

from oarlock.base import system
from oarlock.cli.serve import command
from oarlock.runtime.lifecycle.participation import Participation, Stage


def node_in(stage: Stage) -> Any:
    return SimpleNamespace(participation=Participation(stage), changed=asyncio.Event())


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has abstract sockets")
@pytest.mark.parametrize(("stage", "seconds"), [(Stage.OPENING, 0.01), (Stage.RUNNING, 3600), (Stage.DISABLED, 3600)])
async def test_neither_a_long_recovery_nor_a_disabled_member_blocks_the_notification(
    stage: Stage, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(command, "OPENING_SECONDS", seconds)
    name = uuid.uuid4().hex
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(f"\0{name}")
        await command._notify_started(node_in(stage), f"@{name}")
        assert manager.recv(100, socket.MSG_DONTWAIT) == b"READY=1\n"


async def test_notification_waits_for_a_short_recovery(monkeypatch: pytest.MonkeyPatch) -> None:
    node, stages = node_in(Stage.OPENING), []

    async def recover() -> None:
        await asyncio.sleep(0)
        node.participation = Participation(Stage.RUNNING)

    node.changed = SimpleNamespace(wait=recover)
    monkeypatch.setattr(system, "notify_ready", lambda _: stages.append(node.participation.stage))
    await command._notify_started(node, "@manager")
    assert stages == [Stage.RUNNING]


async def test_missing_socket_is_only_logged(tmp_path: Path) -> None:
    with capture_logs() as events:
        await command._notify_started(node_in(Stage.RUNNING), f"{tmp_path}/missing")
    assert [event["event"] for event in events] == ["notify_failed"]


def test_children_do_not_inherit_the_socket(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NOTIFY_SOCKET", "@manager")
    assert (system.take_notify_socket(), os.environ.get("NOTIFY_SOCKET")) == ("@manager", None)
