"""Tracks whether a member's state is verified or damaged. See safety rule 51 (damage never spreads).

A damaged member keeps voting and acknowledging entries. What else it does depends on the flags of `Integrity`:

    repairable                  It serves no client, and avoids leading, until the state is replaced.
    not repairable              It serves every request that does not touch the damage.
    not repairable, stalled     It cannot apply the next entry, so it serves only stale reads.
    not repairable, unusable    It has no state that it may read.
"""

from __future__ import annotations

import errno
import os
from functools import partial
from pathlib import Path
from typing import Literal, Protocol
from weakref import WeakSet, ref

from oarlock.base.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.errors import StateDamaged, damage_reason
from oarlock.machine.integrity.verify import Check
from oarlock.machine.interface import StateMachine
from oarlock.runtime.errors import DamagedState
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.metrics import Counters
from oarlock.runtime.replica.replica import Replica


class IntegrityOwner(Protocol):
    """The part of the driver that Integrity uses."""

    host: Host
    machine: StateMachine
    metrics: Counters
    replica: Replica

    @property
    def environment(self) -> Environment: ...
    def integrity_changed(self) -> None: ...


class Integrity:
    def __init__(self, owner: IntegrityOwner) -> None:
        self._owner = owner
        self.damaged = ""  # why the current state is damaged; the text can name a key, so it is only for the log
        self.is_repairable = self.is_stalled = self.is_unusable = False
        self.has_diverged = False  # whether the other members have shown that the damage changed results
        self._verified: WeakSet[Environment] = WeakSet()

    @property
    def is_verified(self) -> bool:
        """Whether the current state has passed a scrub, or is the source or the result of a verified copy."""
        return not self.damaged and self._owner.environment in self._verified

    @property
    def is_out_of_service(self) -> bool:
        return self.is_repairable or self.is_stalled

    @property
    def condition(self) -> Literal["intact", "repairing", "damaged"]:
        return "repairing" if self.is_repairable else "damaged" if self.damaged else "intact"

    @property
    def explanation(self) -> str:
        """Describes the condition for clients and the status. It is empty if no damage is known."""
        if not self.damaged:
            return ""
        if self.is_repairable:
            return "this member is repairing its damaged state"
        effect = "so requests that need the damaged data fail"
        if self.is_stalled:
            effect = "so it serves no requests" if self.is_unusable else "so it cannot apply the next log entry"
        return f"this member's state is damaged, and it cannot get an intact copy, {effect}"

    def mark_verified(self, environment: Environment) -> None:
        self._verified.add(environment)

    def report(self, error: BaseException) -> None:
        """Records that the current state is damaged, which starts a repair."""
        if not self.damaged:
            self.damaged, self.is_repairable = damage_reason(error) or type(error).__name__, True
            log.error("state_damaged", why=self.damaged, remedy="check this host's disk and memory")
            self._owner.integrity_changed()

    def stall(self, error: BaseException, *, is_unusable: bool = False) -> None:
        """Reports damage that prevents applying entries. An unusable state must not be read either."""
        self.report(error)
        if not self.is_stalled or is_unusable > self.is_unusable:
            self.is_stalled, self.is_unusable = True, is_unusable
            self._owner.integrity_changed()

    def set_repairable(self, is_repairable: bool) -> None:
        if self.damaged and is_repairable != self.is_repairable:
            self.is_repairable = is_repairable
            if not is_repairable:
                log.error(
                    "state_not_repairable",
                    effect=self.explanation,
                    remedy="start an intact member, restore a backup, or run `oarlock snapshot salvage`",
                )
            self._owner.integrity_changed()

    def follow(self, environment: Environment) -> None:
        """Observes the reads of a state that has become the current state, and forgets earlier damage."""
        environment.on_damage = partial(self._on_damaged_read, ref(environment))
        if self.damaged:
            self.damaged, self.is_repairable, self.is_stalled, self.is_unusable = "", False, False, False
            self.has_diverged = False
            self._owner.metrics.state_repairs += 1
            log.warning("state_repaired", index=environment.applied.index)
            self._owner.integrity_changed()

    def _on_damaged_read(self, environment: ref[Environment], error: BaseException) -> BaseException:
        if environment() is self._owner.environment:
            self.report(error)
        return DamagedState()

    async def verify_copy(self, path: Path, *, source: Environment | None = None, urgent: bool = False) -> None:
        """Verifies the pages and records of a closed state file. Raises StateDamaged, or OSError if it cannot tell.

        `source` is the local state from which the file was copied, to which the result then applies too. Set `urgent`
        if somebody is waiting. A received file of a newer version or of a different state machine passes, because
        `Environment.open` rejects it with the appropriate error.
        """
        owner = self._owner
        # Before cluster version 5, only the state hash covers the configuration and the tokens.
        hashes = owner.replica.reports.states.known if source is owner.environment else {}
        verdict = await owner.host.verify(Check(os.fsencode(path)), owner.machine, urgent)
        if verdict.kind == "unchecked":
            raise OSError(errno.EAGAIN, f"{path} could not be verified: {verdict.why}")
        if verdict.kind == "foreign" and source is None:
            return
        if verdict.kind != "intact" or hashes.get(verdict.index, verdict.state_hash) != verdict.state_hash:
            error = StateDamaged(verdict.why or f"the state hash at index {verdict.index} has changed")
            if source is owner.environment:
                self.report(error)
            raise error
        if source is not None:
            self.mark_verified(source)
