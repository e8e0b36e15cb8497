"""Reads a member's data directory in threads, and waits while the host is out of disk space or other resources.

The steps only return what they have found. `Lifecycle` orders them, and changes the stage.
"""

import asyncio
import contextlib
import functools
from collections.abc import Awaitable, Callable

from oarlock.base.event_logging import log
from oarlock.machine import errors as machine_errors
from oarlock.peers.transport import Transport
from oarlock.runtime.driver import Driver
from oarlock.runtime.driver_callbacks import DriverCallbacks
from oarlock.runtime.errors import OUTDATED, Disabled, disabled_by
from oarlock.runtime.lifecycle import copy_detection
from oarlock.runtime.lifecycle.copy_detection import Copy
from oarlock.runtime.lifecycle.parts import Parts
from oarlock.runtime.startup.crash_recovery import StartupState, recover
from oarlock.runtime.startup.log_summary import LogSummary, read_log_summary, summarize_log
from oarlock.runtime.startup.repair_jump import recover_with_jump
from oarlock.storage import errors as storage_errors
from oarlock.storage.errors import Corrupt

# If a command hung, the member waits this long before replaying it, so that a user can read the remedy in the status.
HOLD_SECONDS = 30.0
NO_SPACE_SECONDS = 1.0  # the interval between startup attempts while the host is out of disk space or other resources


class Opener:
    """`on_delay` receives the reason why the start is waiting, and an empty string when the start continues."""

    def __init__(self, parts: Parts, transport: Transport, on_delay: Callable[[str], None]) -> None:
        self._parts, self._transport, self._on_delay = parts, transport, on_delay

    async def examine(self, copied_from: str | None) -> Copy | None:
        """Checks whether the directory is known to be a copy, and otherwise records the Pod's UID or its TLS ports."""
        parts = self._parts
        copy = await self._retry_until_space(lambda: copy_detection.check_before_opening(parts, copied_from))
        if parts.settings.pod_uid and copy is None:
            await self._retry_until_space(lambda: parts.identity_writer.write(pod_uid=parts.settings.pod_uid))
        if (ports := parts.settings.tls_ports) is not None and copy is None:
            await self._retry_until_space(
                lambda: parts.identity_writer.write(tls_ports=ports, had_client_ca=parts.settings.has_client_ca)
            )
        return copy

    async def read_frozen(self, copied_from: str | None) -> tuple[str | None, LogSummary]:
        """Reads the log of a frozen member. Returns the data's origin if it is a copy, and the summary to report."""
        parts = self._parts

        async def read() -> LogSummary:
            return await asyncio.to_thread(
                read_log_summary, parts.directory, parts.settings.tuning.segment_bytes, parts.host.nonce
            )

        if (diverged := parts.directory.identity.diverged) is not None:
            summary = LogSummary(failure=diverged)
        else:
            try:
                summary = await self._retry_until_space(read)
            except (Corrupt, *OUTDATED) as e:
                disabled = disabled_by(e)
                summary = LogSummary(failure=disabled.why, outdated=disabled.state == "Outdated")
        origin = copied_from or await copy_detection.find_origin(parts, self._transport, summary.configurations)
        return origin, summary if origin is None else copy_detection.as_reported(parts, summary)

    async def recover(self) -> StartupState | Copy | Disabled:
        """Runs the crash recovery. Returns the open data, or the reason why the member cannot use the data."""
        machine = self._parts.machine
        if (why := self._parts.directory.identity.diverged) is not None:
            return Disabled("Corrupt", why)
        if machine.hold:
            log.error("start_delayed", why=machine.hold)
            self._on_delay(machine.hold)
            await asyncio.sleep(HOLD_SECONDS)
            machine.hold = ""
            self._on_delay("")
        try:
            recovered = await self._retry_until_space(self._recover_in_thread)
        except (Corrupt, *OUTDATED) as e:
            return disabled_by(e)
        except machine_errors.DAMAGE_ERRORS as e:
            log.error("state_damaged", why=machine_errors.damage_reason(e), remedy="check this host's disk and memory")
            return disabled_by(Corrupt("there is no usable checkpoint, and the snapshot's content is damaged"))
        return await self._bind_scope(recovered) or recovered

    async def _bind_scope(self, recovered: StartupState) -> Copy | None:
        """Checks whether the data directory is a copy from another installation (scope).

        If it is a copy, closes `recovered`. Otherwise stores this member's scope in the directory if necessary.
        """
        parts = self._parts
        try:
            summary = summarize_log(recovered.base, recovered.hard_state, recovered.entries)
            origin = await copy_detection.find_origin(parts, self._transport, summary.configurations)
            if origin is None and (scope := copy_detection.unbound_scope(parts, summary.configurations)) is not None:
                await self._retry_until_space(lambda: parts.identity_writer.write(scope=scope))
        except Exception, asyncio.CancelledError:  # GeneratorExit is excluded: it occurs only after the loop stops.
            recovered.close()
            raise
        if origin is None:
            return None
        recovered.close()
        return Copy(origin, summary)

    async def _retry_until_space[T](self, work: Callable[[], Awaitable[T]]) -> T:
        """Runs `work`, and retries it while the host is out of disk space or other resources.

        If this task is canceled, it waits for `work` and closes the files that `work` opened. This ensures that no
        thread still uses the data directory when a reset or another process takes the directory over. See rule 5 (disk
        failures and full disks).
        """
        while True:
            task = asyncio.ensure_future(work())
            try:
                result = await asyncio.shield(task)
            except (storage_errors.OutOfSpace, machine_errors.StateOutOfSpace, OSError) as e:
                if isinstance(e, OSError) and not machine_errors.out_of_space(e):
                    raise
                log.error("start_delayed", why=str(e))
                await asyncio.to_thread(self._parts.directory.ballast.release)
                self._on_delay(str(e))
                if storage_errors.is_full_disk(e):
                    await self._discard_oldest_quarantine()
                await asyncio.sleep(NO_SPACE_SECONDS)
            except asyncio.CancelledError:
                (unused,) = await asyncio.gather(task, return_exceptions=True)
                if isinstance(unused, StartupState):
                    unused.close()
                raise
            else:
                self._on_delay("")
                return result

    async def _discard_oldest_quarantine(self) -> None:
        with contextlib.suppress(OSError):
            await self._parts.disk.measure(None)
            await self._parts.disk.discard_quarantines(None, self._parts.disk.free_bytes + 1)

    async def create_driver(self, recovered: StartupState, callbacks: DriverCallbacks) -> Driver:
        """Creates the driver. If the operating system cannot start the driver's threads, waits and tries again."""
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(recovered.close)
            while True:
                try:
                    driver = Driver(
                        settings=self._parts.settings,
                        machine=self._parts.machine,
                        directory=self._parts.directory,
                        transport=self._transport,
                        metrics=self._parts.metrics,
                        recovered=recovered,
                        callbacks=callbacks,
                        host=self._parts.host,
                        user_threads=self._parts.user_threads,
                        scheduler=self._parts.scheduler,
                    )
                except OSError as e:
                    if not machine_errors.out_of_space(e):
                        raise
                    log.error("start_delayed", why=str(e))
                    await asyncio.sleep(NO_SPACE_SECONDS)
                else:
                    cleanup.pop_all()
                    return driver

    async def _recover_in_thread(self) -> StartupState:
        settings = self._parts.settings
        recover_once = functools.partial(
            recover,
            self._parts.directory,
            self._parts.machine,
            settings.tuning.segment_bytes,
            self._parts.host.nonce,
            settings.tuning.ballast_bytes,
            settings.tuning.backlog_bytes,
            settings.tuning.low_space_bytes,
        )
        return await asyncio.to_thread(recover_with_jump, self._parts.directory, recover_once, self._parts.host.wall_ms)
