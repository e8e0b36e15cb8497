"""Tracks whether a member's state is verified or damaged. See safety rule 51 (damage never spreads)."""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Protocol
from weakref import WeakSet

from oarlock.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateDamaged, damage_reason
from oarlock.machine.interface import StateMachine
from oarlock.machine.verify import Check
from oarlock.runtime.injected_dependencies import Host


class IntegrityOwner(Protocol):
    """The part of the driver that Integrity uses."""

    host: Host
    machine: StateMachine

    @property
    def environment(self) -> Environment: ...


class Integrity:
    def __init__(self, owner: IntegrityOwner) -> None:
        self._owner = owner
        self.damaged = ""  # why the current state is damaged
        self._verified: WeakSet[Environment] = WeakSet()

    @property
    def is_verified(self) -> bool:
        """Whether the current state has passed a scrub, or is the source or the result of a verified copy."""
        return not self.damaged and self._owner.environment in self._verified

    def mark_verified(self, environment: Environment) -> None:
        self._verified.add(environment)

    def report(self, error: BaseException) -> None:
        """Records that the current state is damaged."""
        if not self.damaged:
            self.damaged = damage_reason(error)
            log.error("state_damaged", why=self.damaged)

    async def verify_copy(self, path: Path, *, source: Environment | None = None, urgent: bool = False) -> None:
        """Verifies the pages and records of a closed state file. Raises StateDamaged, or OSError if it cannot tell.

        `source` is the local state from which the file was copied, to which the result then applies too. Set `urgent`
        if somebody is waiting. A received file of a newer version or of a different state machine passes, because
        `Environment.open` rejects it with the appropriate error.
        """
        owner = self._owner
        verdict = await owner.host.verify(Check(os.fsencode(path)), owner.machine, urgent)
        if verdict.kind == "unchecked":
            raise OSError(errno.EAGAIN, f"{path} could not be verified: {verdict.why}")
        if verdict.kind == "damaged" or (verdict.kind == "foreign" and source is not None):
            error = StateDamaged(verdict.why)
            if source is owner.environment:
                self.report(error)
            raise error
        if source is not None:
            self.mark_verified(source)
