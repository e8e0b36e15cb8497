"""Selects the state machine that can read and replay a base without any user code."""

from oarlock.kv import KvMachine
from oarlock.machine.interface import StateMachine
from oarlock.typed.replay import ReplayMachine


def machine_named(name: str) -> StateMachine:
    return KvMachine() if name == KvMachine.name else ReplayMachine(name)
