"""Holds the LMDB handles of an open state, which every transaction of that state receives in `Trees.named`."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, cast

from oarlock.machine.interface import Tree, Trees

if TYPE_CHECKING:
    from oarlock.machine.tree_check import RunningSum


class TreeHandles(dict[str, Tree]):
    """The state machine's trees by name. `with_own` also contains the trees that Oarlock itself maintains."""

    running_sum: RunningSum | None = None

    def __init__(self, named: Mapping[str, Tree], own: Mapping[str, Tree]) -> None:
        super().__init__(named)
        self.with_own: TreeHandles = TreeHandles({**named, **own}, {}) if own else self

    def report_writes_to(self, running_sum: RunningSum | None) -> None:
        """Makes later apply jobs report their writes to the scrub. See tree_check.py."""
        self.running_sum = self.with_own.running_sum = running_sum


def with_own_trees(trees: Trees) -> Trees:
    """Extends a view from an `Environment` by the trees that Oarlock itself maintains."""
    return Trees(trees.txn, cast("TreeHandles", trees.named).with_own)
