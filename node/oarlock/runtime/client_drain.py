"""Tracks a request to move a member's clients to other members.

An administrator's drain expires unless it is renewed, so an abandoned removal does not leave the member without
clients. The drain that precedes a stop never expires.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Literal, TypeAlias

from oarlock.event_logging import log

DrainStage: TypeAlias = Literal["none", "announced", "draining", "drained"]
"""See `wire.admin_models.Drain`."""


class ClientDrain:
    def __init__(self, loop: asyncio.AbstractEventLoop, on_change: Callable[[], None]) -> None:
        self.stage: DrainStage = "none"
        self._loop, self._on_change = loop, on_change
        self._delay: asyncio.TimerHandle | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._is_permanent = False

    @property
    def has_started(self) -> bool:
        return self.stage in ("draining", "drained")

    def request(self, delay_seconds: float, ttl_seconds: float) -> None:
        """Announces a drain that starts after `delay_seconds`, or renews the current drain. A TTL of 0 cancels it."""
        if self._is_permanent or not ttl_seconds:
            self.cancel()
            return
        if self._expiry is not None:
            self._expiry.cancel()
        self._expiry = self._loop.call_later(ttl_seconds, self.cancel)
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
        for timer in (self._delay, self._expiry):
            if timer is not None:
                timer.cancel()
        if not self._is_permanent and self.stage != "none":
            self._enter("none")

    def _start(self) -> None:
        if not self.has_started:
            self._enter("draining")

    def _enter(self, stage: DrainStage) -> None:
        self.stage = stage
        log.info("client_drain_changed", stage=stage)
        self._on_change()
