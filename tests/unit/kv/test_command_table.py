"""Checks the table of store commands. A command without a handler would stop every member that applies it."""

from typing import get_args, get_type_hints

import pytest

from oarlock.kv import KvMachine
from oarlock.kv.apply.session import COMMANDS
from oarlock.kv.commands import Operation

LAST_RELEASED_TAG, LAST_RELEASED_VERSION = 17, 6


@pytest.mark.parametrize("command", get_args(Operation))
def test_every_command_has_a_handler_for_its_type(command: type[Operation]) -> None:
    assert command in COMMANDS, f"add {command.__name__} to COMMANDS in kv/apply/session.py"
    _, handler = COMMANDS[command]
    assert list(get_type_hints(handler).values())[1] is command


def test_every_command_in_the_table_can_be_decoded_and_activated() -> None:
    assert set(COMMANDS) <= set(get_args(Operation))
    assert max(version for version, _ in COMMANDS.values()) <= KvMachine.version


def test_a_released_cluster_version_gains_no_command() -> None:
    """Rule 34 (mixed versions): a released member would reject the command while newer members apply it."""
    released = [command for command, (version, _) in COMMANDS.items() if version <= LAST_RELEASED_VERSION]
    assert {command.__struct_config__.tag for command in released} == set(range(1, LAST_RELEASED_TAG + 1))
