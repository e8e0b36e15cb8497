"""A member that shall take its leader's state: which snapshot will do."""

from __future__ import annotations

from types import SimpleNamespace

from tests.support.raft.single_node import snapshot_meta

from oarlock.peers.messages import TakeState
from oarlock.runtime.replacement.repair import StateRepair


def test_offer_that_is_not_newer_than_the_local_snapshot_pauses_snapshots() -> None:
    """A member that takes one at every entry would never find a later one."""
    paused: list[float] = []
    fetched: list[int] = []
    snapshots = SimpleNamespace(newest=snapshot_meta(7, 3), is_taking=False, suspended=False, pause=paused.append)
    core = SimpleNamespace(leader="a", term=3, awaited_snapshot=None)
    owner = SimpleNamespace(
        snapshots=snapshots, replica=SimpleNamespace(core=core), fetch=lambda source, meta: fetched.append(meta.index)
    )
    transfer = StateRepair(owner)  # type: ignore[arg-type]  # it has what is used here
    transfer.on_offer(TakeState("a", "b", 3, snapshot_meta(7, 3)))
    assert (fetched, len(paused)) == ([], 1)
    transfer.on_offer(TakeState("a", "b", 3, snapshot_meta(8, 3)))
    assert (fetched, len(paused), snapshots.suspended) == ([8], 1, True)
