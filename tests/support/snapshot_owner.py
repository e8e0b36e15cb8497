"""Stands in for the driver in tests of a Snapshotter on a real directory."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

from oarlock.machine.environment import Environment
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.metrics import Counters
from oarlock.runtime.settings import NodeSettings


class FakeDriver:
    """A member without peers or checkpoints. Other tests verify copies with a complete member."""

    halted = maintenance_blocked = disk_full = False
    applying_blocked = ""

    def __init__(self, environment: Environment) -> None:
        self.environment = environment
        self.host, self.metrics = Host(), Counters()
        self.settings = NodeSettings("a", Path(), "http://127.0.0.1:2380", "http://127.0.0.1:2379", "token")
        self.history = EventHistory(self.host.monotonic, 0)
        self.core = SimpleNamespace(
            durable_index=1_000_000, first_index=1, needs_snapshot=False, contacts=dict, snapshot_deleted=lambda _: None
        )
        self.checkpoints = SimpleNamespace(durable=None)
        self.log_tail = SimpleNamespace(release=lambda: None)
        self.integrity = SimpleNamespace(damaged="", verify_copy=self._verify_copy)
        self.published: list[int] = []
        self.fetched: list[int] = []
        self.refused: list[int] = []

    async def _verify_copy(self, path: Path, **_: object) -> None:
        """Accepts every copy."""

    def snapshot_published(self, meta: SnapshotMeta) -> None:
        self.published.append(meta.index)

    def snapshot_fetched(self, meta: SnapshotMeta) -> None:
        self.fetched.append(meta.index)

    def snapshot_refused(self, meta: SnapshotMeta, why: str) -> None:
        self.refused.append(meta.index)
