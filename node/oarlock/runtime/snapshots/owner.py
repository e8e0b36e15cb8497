"""Declares the part of the driver that the snapshot modules use."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from oarlock.machine.environment import Environment
from oarlock.machine.interface import StateMachine
from oarlock.raft.core import Core
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.metrics import Counters
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.storage.directory import DataDirectory
from oarlock.storage.wal import Wal

if TYPE_CHECKING:  # These classes use the snapshots in turn.
    from oarlock.runtime.log_tail import LogTail
    from oarlock.runtime.state.checkpointer import Checkpointer
    from oarlock.runtime.state.integrity import Integrity


class SnapshotOwner(Protocol):
    settings: NodeSettings
    host: Host
    scheduler: Scheduler
    machine: StateMachine
    directory: DataDirectory
    metrics: Counters
    history: EventHistory
    checkpoints: Checkpointer
    integrity: Integrity
    log_tail: LogTail
    halted: bool
    disk_full: bool

    @property
    def core(self) -> Core: ...
    @property
    def environment(self) -> Environment: ...
    @property
    def applying_blocked(self) -> str: ...
    @property
    def maintenance_blocked(self) -> bool: ...
    def in_log_thread(self, function: Callable[[Wal], Any]) -> asyncio.Future[Any]: ...
    def snapshot_published(self, meta: SnapshotMeta) -> None: ...
    def snapshot_fetched(self, meta: SnapshotMeta) -> None: ...
    def snapshot_refused(self, meta: SnapshotMeta, why: str) -> None: ...
