"""Tests how a member finds and suspends the command that froze its previous process."""

import faulthandler
import time

from oarlock import Machine, command
from oarlock.testing import LocalMember
from oarlock.typed import TypedMachine
from oarlock.typed.blocked_calls import BlockedCalls
from oarlock.typed.execution import round_runner
from oarlock.typed.frozen_command import frozen_command, suspend_frozen_command


class Dumps(Machine):
    @command
    def run(self, path: str) -> None:
        """Oarlock's own frames have this name too."""
        with open(path, "w") as file:
            faulthandler.dump_traceback(file)

    @command
    def outer(self, path: str) -> None:
        self.run(path)


def test_the_outermost_command_on_the_stack_is_suspended(tmp_path):
    path, machine = tmp_path / "stacks", TypedMachine(Dumps)
    with LocalMember(Dumps) as member:
        member.do(Dumps.outer, str(path))
    suspend_frozen_command(machine.runtime, path.read_text())
    assert "global interpreter lock" in machine.runtime.blocked.rejection("outer", b"", 0)
    assert not machine.runtime.blocked.timeout_of("outer", b"", 0), "its timers would be removed instead of postponed"
    assert not machine.runtime.blocked.is_suspended("run", 0)


def test_stacks_without_an_execution_name_no_command(tmp_path):
    Dumps.run(None, str(tmp_path / "stacks"))
    assert frozen_command(Dumps, (tmp_path / "stacks").read_text()) is None
    assert frozen_command(Dumps, "") is None


def test_the_suspension_expires():
    blocked = BlockedCalls()
    blocked.suspend("outer", time.monotonic() - 1)
    assert blocked.rejection("outer", b"", 0) == ""


def test_a_slow_command_that_has_been_applied_is_not_blamed_for_a_later_freeze(tmp_path, monkeypatch):
    path = str(tmp_path / "stacks")
    with LocalMember(Dumps) as member:
        monkeypatch.setattr(round_runner, "SLOW_SECONDS", 0)
        member.do(Dumps.run, path)
        monkeypatch.setattr(round_runner, "SLOW_SECONDS", 1e9)
        member.do(Dumps.outer, path)
        member._executor.froze(member._time_ms)
        member.do(Dumps.run, path)
