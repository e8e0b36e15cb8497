"""Assembles the real parts of a member, but not its Raft loop, so that a test decides what is applied and durable."""

import asyncio
import random
from dataclasses import replace
from pathlib import Path
from typing import Any

from oarlock.machine.environment import Environment
from oarlock.machine.integrity.verify import Verdict
from oarlock.machine.interface import StateMachine
from oarlock.raft.core import Core
from oarlock.raft.log import base_of
from oarlock.raft.options import Options
from oarlock.raft.types import NOBODY, Entry, EntryKind, HardState
from oarlock.runtime.context import Context
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.log_tail import LogTail
from oarlock.runtime.metrics import Counters
from oarlock.runtime.replica.replica import Replica
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.snapshots.snapshotter import Snapshotter
from oarlock.runtime.state.durable_state import DurableState
from oarlock.runtime.state.state_file import StateCallbacks, StateFile
from oarlock.storage.directory import DataDirectory
from oarlock.storage.snapshots import SnapshotStore
from oarlock.storage.wal import Wal

AMPLE_BYTES = 1 << 40
LOG_ENTRIES = 1000  # The default log is longer than any test's state.


def create_context(
    directory: DataDirectory, machine: StateMachine, host: Host | None = None, **settings: Any
) -> Context:
    """Returns a context in which a failure only sets `halted`."""
    host, loop, metrics = host or Host(), asyncio.get_running_loop(), Counters()

    def fail(error: BaseException) -> None:
        context.halted = True

    context = Context(
        NodeSettings(
            "m", directory.state.parent, "http://127.0.0.1:2380", "http://127.0.0.1:2379", "token", **settings
        ),
        machine,
        directory,
        host,
        metrics,
        EventHistory(host.monotonic, 0),
        Scheduler(loop, host.work_clock, metrics),
        loop,
        wake=lambda: None,
        fail=fail,
    )
    return context


def core_with_log(last_index: int = LOG_ENTRIES) -> Core:
    """Returns a Raft core without peers, whose log is durable and applied up to `last_index`."""
    return Core(
        "m",
        rng=random.Random(0),
        now=0.0,
        options=Options(),
        hard_state=HardState(1, NOBODY, last_index),
        base=base_of(None),
        entries=[Entry(index, 1, EntryKind.NOOP, 0, b"") for index in range(1, last_index + 1)],
        applied=last_index,
    )


def set_durable_index(replica: Replica, index: int) -> None:
    replica.start_from(core_with_log(index), 0.0, 0)


def create_state(
    context: Context, replica: Replica, environment: Environment, durable_state: DurableState | None = None
) -> StateFile:
    """Returns a state file to which the test itself applies entries. By default, it takes no checkpoints."""

    def unexpected(*_: object) -> Any:
        raise AssertionError("the applier must stay idle")

    callbacks = StateCallbacks(unexpected, unexpected, lambda: None, lambda: None, can_rebuild=lambda: False)
    durable_state = durable_state or DurableState(context.directory)
    return StateFile(context, replica, environment, durable_state, AMPLE_BYTES, callbacks)


def create_log_tail(context: Context, replica: Replica, state: StateFile, wal: Wal, keep_from: int | None) -> LogTail:
    """Returns a log whose writer thread has not started. The snapshots need the entries after `keep_from`."""
    return LogTail(
        context,
        replica,
        state,
        wal,
        on_durable=context.fail,
        on_write_failure=context.fail,
        snapshots_from=lambda: keep_from,
    )


class SnapshotParts:
    """A Snapshotter on a real directory, without peers or checkpoints. Other tests verify copies."""

    def __init__(self, root: Path, environment: Environment) -> None:
        async def accept(*_: object) -> Verdict:
            return Verdict("intact")

        self.directory = DataDirectory.open(root / "data", "m")
        self.context = create_context(self.directory, environment.machine, Host(verify=accept))
        self.replica = Replica(core_with_log(), 0.0)
        self.state = create_state(self.context, self.replica, environment)
        self.wal, _ = Wal.open(self.directory.wal, self.directory.files, segment_bytes=1 << 16)
        self.log_tail = create_log_tail(self.context, self.replica, self.state, self.wal, keep_from=0)
        self.store = SnapshotStore(root / "snapshots", self.directory.files)
        self.snapshots = Snapshotter(self.context, self.replica, self.state, self.log_tail, self.store, None)

    def set_clock(self, monotonic: Any) -> None:
        self.context.host = replace(self.context.host, monotonic=monotonic)

    async def close(self) -> None:
        await self.snapshots.close()
        self.state.environment.close()
        self.wal.close()
        self.directory.close()
