"""Applies the log of a custom state machine without the user's class, for archives and for a salvage.

That is possible from cluster version 3 on, because each entry then holds its rows (safety rule 40, execution on the
leader). The member that restores the result checks its class against the stored schema.
"""

from oarlock.machine.interface import Trees
from oarlock.typed.adapter import TypedMachine
from oarlock.typed.apply_session import TypedSession
from oarlock.typed.definition import Machine
from oarlock.typed.log_entries import VersionEntry


class _UnknownClass(Machine):
    """Takes the place of the user's class."""


class ReplayMachine(TypedMachine):
    def __init__(self, name: str) -> None:
        super().__init__(_UnknownClass)
        self.name = name

    def check(self, trees: Trees) -> None:
        """Accepts any schema."""

    def begin(self, trees: Trees) -> TypedSession:
        return _ReplaySession(self.runtime, trees)


class _ReplaySession(TypedSession):
    def _check_class(self, entry: VersionEntry) -> None:
        """Accepts any version."""
