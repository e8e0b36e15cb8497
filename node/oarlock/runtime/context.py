"""Defines what every part of a participating member needs, whatever its job is.

The context holds no part of the member. Each part receives the few other parts that it uses as separate arguments.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass

from oarlock.machine.interface import StateMachine
from oarlock.runtime.event_history import EventHistory
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.metrics import Counters
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.storage.directory import DataDirectory


@dataclass(slots=True)
class Context:
    settings: NodeSettings
    machine: StateMachine
    directory: DataDirectory
    host: Host
    metrics: Counters
    history: EventHistory
    scheduler: Scheduler
    loop: asyncio.AbstractEventLoop
    wake: Callable[[], None]  # Schedules an iteration of the driver. Call it after changing the replica.
    fail: Callable[[BaseException], None]  # Halts the member because of an error.
    halted: bool = False  # Only the driver sets this. From then on, nothing is written, sent or applied.

    def now(self) -> float:
        """Returns the member's clock, in seconds."""
        return self.host.monotonic()
