"""Selects the inspector for the name of the state machine that a file records."""

from oarlock.kv import KvMachine
from oarlock.machine.interface import Inspector


def inspector_for(name: str) -> Inspector:
    if name == KvMachine.name:
        return KvMachine()
    from oarlock.typed.restore import AnyMachine  # A child that verifies a key-value store starts faster without it.

    return AnyMachine(name)
