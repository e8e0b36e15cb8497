"""Determines a member's phase, and admits client requests as the table in `client_lifecycle.py` prescribes.

* A request that the gate rejects has not been proposed, so its outcome is `not_applied`.
* All waiting requests share one timer that checks the phase.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final, Literal

from oarlock.base.event_logging import log
from oarlock.raft.state import Role
from oarlock.runtime.auth_gate import UNKNOWN
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import DamagedState, RequestError, no_leader, stopping
from oarlock.runtime.lifecycle.client_lifecycle import (
    ACTIONS,
    DISCOVERY_SECONDS,
    ELECTION_TIMEOUTS,
    REJECT,
    SERVE,
    WAIT,
    Action,
    Kind,
    Phase,
)
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.runtime.lifecycle.participation import LAG_ENTRIES
from oarlock.runtime.request_failures import notify_all

POLL_SECONDS: Final = 0.01
ADMIN_DRAIN: Final = "admin"
OWN_DRAIN: Final = "member"  # the owner of the drain with which an impaired member steps aside

type DrainStage = Literal["none", "announced", "draining", "drained"]
"""See `wire.admin_models.Drain`."""


class ClientGate:
    """While `is_open` is True, every request is served, so frequent requests need not call any method."""

    def __init__(self, lifecycle: Lifecycle, drain: ClientDrain) -> None:
        self.is_open = False
        self.on_change: list[Callable[[], None]] = []  # These callbacks run when the phase may have changed.
        self._lifecycle, self._drain, self._loop = lifecycle, drain, asyncio.get_running_loop()
        self._joined_since: float | None = None  # The start time of the driver that has caught up with its leader.
        self._waiting: dict[Kind, dict[asyncio.Future[None], None]] = {kind: {} for kind in Kind}
        self._poll: asyncio.TimerHandle | None = None

    def refresh(self) -> None:
        """Call this method after any change that can end the phase SERVING."""
        self.is_open = False
        notify_all(self.on_change)

    def phase(self) -> Phase:
        phase = self._current_phase()
        self.is_open = phase is Phase.SERVING
        return phase

    def action(self, kind: Kind) -> Action:
        return ACTIONS[self.phase()][kind]

    async def wait(self, kind: Kind, seconds: float) -> None:
        """Waits for at most `seconds` while requests of this kind have to wait. Call `check` afterward."""
        if self.action(kind) is not WAIT:
            return
        loop = self._loop
        released: asyncio.Future[None] = loop.create_future()
        self._waiting[kind][released] = None
        self._poll = self._poll or loop.call_later(POLL_SECONDS, self._release)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(seconds):
                    await released
        finally:
            del self._waiting[kind][released]

    def check(self, kind: Kind) -> None:
        """Raises RequestError unless a request of this kind is served now."""
        phase = self.phase()
        if ACTIONS[phase][kind] is not SERVE:
            raise self._error(phase, kind)

    def rejection(self, kind: Kind) -> RequestError | None:
        """Returns the error with which an open request of this kind must end, or None if it may continue."""
        phase = self.phase()
        return self._error(phase, kind) if ACTIONS[phase][kind] is REJECT else None

    def _release(self) -> None:
        if self._lifecycle.driver is not None:
            self._lifecycle.driver.apply_now()
        actions = ACTIONS[self.phase()]
        for kind, waiting in self._waiting.items():
            if actions[kind] is not WAIT:
                for released in waiting:
                    if not released.done():
                        released.set_result(None)
        self._poll = self._loop.call_later(POLL_SECONDS, self._release) if any(self._waiting.values()) else None

    def _current_phase(self) -> Phase:
        phase, driver = self._lifecycle.appearance.phase, self._lifecycle.driver
        if phase is not None:
            return Phase.STOPPED if self._drain.has_started and phase is not Phase.REMOVED else phase
        assert driver is not None, "the driver decides only in the stage RUNNING"
        if (integrity := driver.state.integrity).is_out_of_service:
            return Phase.REPAIRING if integrity.is_repairable or integrity.is_unusable else Phase.STALLED
        if _is_replaying(driver):
            return Phase.STOPPED if self._drain.has_started else Phase.LOADING
        if self._drain.has_started:
            return Phase.DRAINING
        if driver.context.directory.identity.cluster_id is None:
            return Phase.INACTIVE
        if self._joined_since != driver.started_at and not _has_applied_own_addition(driver):
            return Phase.LOADING  # A stale read would report that the cluster's keys do not exist.
        if not driver.core.leader:
            return self._phase_without_leader(driver)
        if self._joined_since != driver.started_at:
            if self._lifecycle.auth.state is UNKNOWN or _is_catching_up(driver):
                return Phase.JOINING
            self._joined_since = driver.started_at
        return Phase.SERVING

    def _phase_without_leader(self, driver: Driver) -> Phase:
        seconds = driver.leaderless_seconds
        if seconds is None:
            return Phase.JOINING if driver.now() - driver.started_at < DISCOVERY_SECONDS else Phase.ALONE
        is_brief = seconds <= ELECTION_TIMEOUTS * driver.context.settings.election_timeout_seconds
        return Phase.ELECTING if is_brief else Phase.NO_LEADER

    def _error(self, phase: Phase, kind: Kind) -> RequestError:
        if phase in (Phase.DRAINING, Phase.STOPPED) and self._lifecycle.participation.failure is None:
            return stopping()
        try:
            driver = self._lifecycle.active_driver()
        except RequestError as error:
            return error
        if phase in (Phase.REPAIRING, Phase.STALLED):
            return DamagedState(driver.state.integrity.explanation)
        # etcd's Go client gives a watch or a lease up after `no leader`, so a starting member does not send that error.
        if phase in (Phase.ELECTING, Phase.NO_LEADER) or (phase is Phase.ALONE and kind is Kind.CALL):
            return no_leader()
        why = "this member has not caught up with a leader since it started; use another member, or try again shortly"
        return RequestError("not_ready", why, retry_after_seconds=1.0)


def _is_replaying(driver: Driver) -> bool:
    """A member that lacks the disk space to apply an entry does not count, because it must still accept deletes."""
    return driver.environment.applied.index < driver.replay_target and not driver.state.applying_blocked


def _has_applied_own_addition(driver: Driver) -> bool:
    return driver.core.node_id in driver.environment.placed.configuration.member_ids


def _is_catching_up(driver: Driver) -> bool:
    core = driver.core
    if core.role is Role.LEADER or driver.state.applying_blocked or driver.data.log_tail.disk_full:
        return False
    if core.known_commit is None or core.awaited_snapshot is not None:
        return True
    return core.known_commit - driver.environment.applied.index > LAG_ENTRIES


class ClientDrain:
    """Tracks a request to move a member's clients to other members.

    An administrator's drain expires unless it is renewed, so an abandoned removal does not leave the member without
    clients. The drain that precedes a stop never expires. The drain lasts while any of its owners requests it.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, on_change: Callable[[], None]) -> None:
        self.stage: DrainStage = "none"
        self._loop, self._on_change = loop, on_change
        self._delay: asyncio.TimerHandle | None = None
        self._expiries: dict[str, asyncio.TimerHandle | None] = {}  # by owner
        self._is_permanent = False

    @property
    def has_started(self) -> bool:
        return self.stage in ("draining", "drained")

    @property
    def owners(self) -> list[str]:
        return list(self._expiries)

    @property
    def reported_stage(self) -> DrainStage:
        """Hides the other owners' drains, because a released operator would try to cancel them again and again."""
        return self.stage if self._is_permanent or ADMIN_DRAIN in self._expiries else "none"

    def request(self, delay_seconds: float, ttl_seconds: float | None, owner: str = ADMIN_DRAIN) -> None:
        """Announces a drain that starts after `delay_seconds`, or renews the current drain.

        A TTL of 0 withdraws the owner's request, and a TTL of None never expires.
        """
        if (expiry := self._expiries.pop(owner, None)) is not None:
            expiry.cancel()
        if self._is_permanent or ttl_seconds == 0:
            if not self._expiries:
                self.cancel()
            return
        self._expiries[owner] = self._loop.call_later(ttl_seconds, self.request, 0, 0, owner) if ttl_seconds else None
        if self.stage == "none":
            self._delay = self._loop.call_later(delay_seconds, self._start)
            self._enter("announced")

    def start_permanently(self) -> None:
        self._is_permanent = True
        self._start()

    def finish(self) -> None:
        """Records that the connections that were open at the start of the drain have closed."""
        if self.stage == "draining":
            self._enter("drained")

    def cancel(self) -> None:
        for timer in (self._delay, *self._expiries.values()):
            if timer is not None:
                timer.cancel()
        self._expiries.clear()
        if not self._is_permanent and self.stage != "none":
            self._enter("none")

    def _start(self) -> None:
        if not self.has_started:
            self._enter("draining")

    def _enter(self, stage: DrainStage) -> None:
        self.stage = stage
        log.info("client_drain_changed", stage=stage)
        self._on_change()
