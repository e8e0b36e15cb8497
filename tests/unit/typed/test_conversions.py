"""Tests that a class keeps the conversions of release c3a9aec for as long as its version from that time is active."""

from dataclasses import dataclass
from typing import Any

import pytest
from tests.support.old_entries import legacy_activation

from oarlock import Machine, MachineError, Table, command
from oarlock.machine import Environment
from oarlock.raft.types import EntryKind
from oarlock.testing import LocalMember


@dataclass
class Point:
    x: int


class Loose(Machine):
    lists: Table[str, list[int]]
    anything: Table[str, Any]

    @command
    def store(self) -> None:
        self.lists["a"] = (1, 2)
        self.anything["point"] = Point(1)
        self.anything["tuple"] = (1, 2)

    @command
    def store_nonsense(self) -> None:
        self.lists["a"] = "text"


class UpgradedMember(LocalMember):
    """A member whose first class version was activated before cluster version 3."""

    def _apply(self, kind, data):
        environment: Environment = self._environment
        if kind == EntryKind.VERSION and not environment.class_version:
            super()._apply(EntryKind.MACHINE, legacy_activation(self._machine, 1))
            super()._apply(kind, data)
            self._settle()
            return self._run_round()
        return super()._apply(kind, data)


def test_an_inherited_version_converts_values_and_the_next_version_rejects_them():
    with UpgradedMember(Loose) as member:
        member.do(Loose.store)
        with member.read() as state:
            assert (state.lists["a"], dict(state.anything.items())) == ([1, 2], {"point": {"x": 1}, "tuple": (1, 2)})
        with pytest.raises(MachineError, match="lists"):
            member.do(Loose.store_nonsense)
        member.upgrade(type("Loose", (Loose,), {"version": 2}))
        with pytest.raises(MachineError, match="lists"):
            member.do(Loose.store)


def test_a_new_cluster_converts_nothing():
    with LocalMember(Loose) as member, pytest.raises(MachineError, match="lists"):
        member.do(Loose.store)
