"""Counts the input of a port's HTTP/1.1 connections in one event loop iteration (safety rule 53, fair sharing)."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.runtime.sharing.scheduler import Scheduler

MAX_READS: Final = 192  # Further small input of an iteration is parsed in steps of the scheduler.


@dataclass(slots=True)
class SharedInput:
    memory: MemoryBudget
    scheduler: Scheduler
    reads: int = 0

    def reset(self) -> None:
        self.reads = 0
