"""Tests how the time limit distinguishes a command that holds the GIL from a paused process."""

import asyncio
import time
from pathlib import Path

import pytest
from tests.support.in_process_member import running_member, until

from oarlock import Machine, command
from oarlock.runtime.custom.commands.command_thread import INLINE_SECONDS, CommandThread
from oarlock.runtime.custom.commands.coordinator import TimeLimit
from oarlock.runtime.settings import NodeSettings
from oarlock.typed import TypedMachine


class MeteredThread(CommandThread):
    used = 0.0

    def cpu_seconds(self) -> float:
        return self.used


@pytest.mark.parametrize(("cpu_seconds", "frozen"), [(30.0, True), (3.0, True), (0.05, False)])
async def test_a_throttled_process_counts_as_frozen_but_a_paused_process_does_not(cpu_seconds, frozen):
    thread = MeteredThread(asyncio.get_running_loop(), lambda: None)
    limit = TimeLimit(NodeSettings("a", Path("data"), "http://a:2380", "http://a:2379", "token"), thread, 0.0)
    thread.used = cpu_seconds
    assert limit.was_frozen(30.0) is frozen


async def test_the_watchdog_is_armed_only_while_a_command_runs(tmp_path, monkeypatch):
    """An armed watchdog terminates a process that is merely paused."""
    timeouts = [None]
    monkeypatch.setattr(CommandThread, "exit_unless_called_within", lambda _, seconds: timeouts.append(seconds))

    class Probe(Machine):
        @command
        def is_armed(self, seconds: float) -> bool:
            time.sleep(seconds)
            return timeouts[-1] is not None

    async with running_member(tmp_path, machine=TypedMachine(Probe)) as member:
        await until(member.node, lambda: member.node.environment.cluster_version >= TypedMachine.executes_since)
        for seconds in (0, 0, 2 * INLINE_SECONDS):
            response = await member.client.post("/v1/commands/is_armed", json={"seconds": seconds})
            assert (response.json()["result"], timeouts[-1]) == (True, None)
