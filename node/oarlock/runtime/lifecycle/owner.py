"""Defines `Lifecycle`, which moves a member through the stages of `participation.py`."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from dataclasses import dataclass, replace
from typing import Any

from oarlock.base.event_logging import log
from oarlock.peers.transport import Transport
from oarlock.raft.types import NOBODY, NodeId
from oarlock.runtime.auth_gate import AuthGate
from oarlock.runtime.driver import Driver
from oarlock.runtime.driver_callbacks import DriverCallbacks
from oarlock.runtime.errors import (
    FROZEN,
    DamagedState,
    Disabled,
    RequestError,
    disk_error,
    member_failed,
    not_running,
    stopping,
)
from oarlock.runtime.lifecycle import copy_detection
from oarlock.runtime.lifecycle.copy_detection import Copy
from oarlock.runtime.lifecycle.handover import HANDOVER_SECONDS, finish_writes, transfer_leadership
from oarlock.runtime.lifecycle.opening import Opener
from oarlock.runtime.lifecycle.participation import (
    FINAL_STAGES,
    SHUTDOWN_STAGES,
    Participation,
    Stage,
    appearance_of,
    next_stage,
)
from oarlock.runtime.lifecycle.parts import Parts
from oarlock.runtime.startup.crash_recovery import StartupState
from oarlock.runtime.startup.data_origin import foreign_origin

HOUSEKEEPING_SECONDS = 1.0
_FOR_JUMP = "to raise the revision after a repair"


@dataclass(frozen=True, slots=True)
class LifecycleCallbacks:
    """The callbacks through which the lifecycle reaches the code that depends on it."""

    applied: list[Callable[[], None]]  # Entries were applied, or a snapshot was installed.
    changed: Callable[[], None]  # The participation, the leader or the configuration changed.
    opened: Callable[[], Awaitable[None]]  # A new driver is running.
    housekeeping: Callable[[], Awaitable[None]]  # A round of housekeeping is due.
    diverged: Callable[[Driver], Coroutine[Any, Any, None]]  # This driver has halted, because its state is wrong.
    restarted: Callable[[], None]  # The data directory may have been replaced.
    closing: Callable[[], None]  # The shutdown is about to close the state file.
    fatal: Callable[[str], None]  # The process should exit.


class Lifecycle:
    """Owns a member's stage, its driver and its peer transport. Other code reads the attributes, but never sets them.

    `driver` remains after it has halted, for the status, until a restart has closed it.
    """

    def __init__(
        self, parts: Parts, callbacks: LifecycleCallbacks, create_transport: Callable[[Lifecycle], Transport]
    ) -> None:
        identity = parts.directory.identity
        self.parts = parts
        self.participation = Participation(copied_from=foreign_origin(identity, parts.settings))
        self.appearance = appearance_of(self.participation)
        self.driver: Driver | None = None
        self.changed = asyncio.Event()  # set and replaced whenever the leader, the configuration or the state changes
        self.exclusive = asyncio.Lock()  # held by the shutdown, and by each procedure that may restart the member
        self.auth = AuthGate(identity.access_at, lambda: self.driver)
        self.transport = create_transport(self)
        self._callbacks = callbacks
        self._opener = Opener(parts, self.transport, on_delay=lambda why: self._update(activity=why))
        self._task: asyncio.Task[None] | None = None  # opens the data, and then runs the housekeeping
        self._shielded_tasks: set[asyncio.Task[Any]] = set()

    # -- reading the stage ------------------------------------------------------------------------------------------

    @property
    def stopping(self) -> bool:
        return self.participation.stage in SHUTDOWN_STAGES

    @property
    def running_driver(self) -> Driver | None:
        """The driver in the stage RUNNING, and None in all other stages. The member may be Idle or removed."""
        return self.driver if self.participation.stage is Stage.RUNNING else None

    def active_driver(self) -> Driver:
        """Returns the driver for a client's request. Raises RequestError if the member cannot serve the request."""
        if self.appearance.error is not None:
            raise self.appearance.error()
        driver = self.driver
        if driver is None or driver.context.halted:  # The driver halts partway through the stage STOPPING.
            raise not_running()
        if self.parts.directory.identity.cluster_id is None:
            why = "this member does not belong to a cluster yet; bootstrap it, or add it to a cluster"
            raise RequestError("idle", self.parts.bootstrap_guard.explanation or why)
        if driver.state.integrity.is_unusable:
            raise DamagedState(driver.state.integrity.explanation)
        return driver

    def check_alive(self) -> None:
        """Raises RequestError if the member has failed or is stopping."""
        if self.participation.failure is not None:
            raise member_failed(self.participation.failure)
        if self.stopping:
            raise stopping()

    def check_enabled(self) -> None:
        """Raises RequestError if the member is disabled, has failed or is stopping."""
        self.check_alive()
        if self.participation.disabled is not None:
            raise self.participation.disabled.rejection

    # -- changing the stage -----------------------------------------------------------------------------------------

    def _update(self, stage: Stage | None = None, **facts: Any) -> None:
        """Enters `stage` if `next_stage` allows it, and records the `facts`, which are fields of `Participation`."""
        previous = self.participation
        current = replace(previous, stage=next_stage(previous.stage, stage or previous.stage), **facts)
        if current == previous:
            return
        self.participation, self.appearance = current, appearance_of(current)
        if current.stage is not previous.stage:
            log.debug("member_stage_changed", stage=str(current.stage), previous=str(previous.stage))
        self.notify_changed()

    def notify_changed(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()
        self._callbacks.changed()

    def mark_removed(self, reporter: NodeId = NOBODY) -> None:
        if not self.participation.removed:
            log.warning("member_removed", told_by=reporter or "the log")
            self._update(removed=True)

    def mark_stale(self, why: str | None) -> None:
        """Records that the peers belong to a different cluster, or, with None, that a peer belongs to the same one."""
        self._update(stale=why)

    def disable(self, disabled: Disabled) -> None:
        """Disables the member: it stops voting and counting toward a quorum, but keeps running to report the reason.

        The driver must have halted. See safety rules 2 (torn tail or corruption) and 34 (mixed versions).
        """
        if self.participation.disabled is not None:
            return
        log.error("member_disabled", state=disabled.state, why=disabled.why)
        self.parts.identity_writer.save_divergence(disabled)
        is_restarting = self.participation.stage is Stage.RESTARTING  # Only the restart's procedure ends that stage.
        self._update(None if is_restarting else Stage.DISABLED, disabled=disabled)
        if disabled.survives_restart and self.driver is not None:
            self.run_shielded(self._callbacks.diverged(self.driver))

    def fail(self, why: str) -> None:
        """Ends the member's work after an error that leaves its condition unknown. The first failure is kept.

        See safety rule 5 (disk failures and full disks).
        """
        log.critical("fatal", why=why)
        self._callbacks.fatal(why)  # `oarlock serve` exits here.
        failure = f"{why}; the member neither votes nor serves requests until its process is restarted"
        self._update(Stage.FAILED, failure=self.participation.failure or failure)
        self._cancel_task()
        if self.driver is not None:
            self.driver.halt(has_failed=True)

    # -- starting ---------------------------------------------------------------------------------------------------

    def start(self) -> None:
        self.transport.start()
        self._task = asyncio.create_task(self._run())

    async def _run(self) -> None:
        try:
            await self._open()
            while not self.stopping:
                await asyncio.sleep(HOUSEKEEPING_SECONDS)
                await self._callbacks.housekeeping()
        except Exception as e:
            log.exception("member_failed")
            self.fail(f"the member failed: {e!r}")

    async def _open(self) -> None:
        """Reads the data directory, and enters the stage RUNNING or DISABLED."""
        copy = await self._opener.examine(self.participation.copied_from)
        self._update(copied_from=copy.origin if copy is not None else None)
        if self.parts.directory.identity.frozen is not None:
            self._update(Stage.DISABLED, disabled=FROZEN)
            origin, summary = await self._opener.read_frozen(self.participation.copied_from)
            self._update(copied_from=origin, log_summary=summary)
            return
        if self.participation.disabled is not None:  # A reset failed, and the member's divergence is not stored yet.
            return
        found = copy or await self._opener.recover()
        if isinstance(found, Copy):
            disabled, summary = copy_detection.report_copy(self.parts, found)
            self._update(Stage.DISABLED, disabled=disabled, copied_from=found.origin, log_summary=summary)
        elif isinstance(found, Disabled):
            self.disable(found)
        else:
            await self._start_driver(found)

    async def _start_driver(self, recovered: StartupState) -> None:
        callbacks = DriverCallbacks(
            applied=self._callbacks.applied,
            access=self.auth.refresh,
            changed=self.notify_changed,
            disabled=self.disable,
            fatal=self.fail,
            jump=self._restart_for_jump,
            removed=self.mark_removed,
        )
        driver = self.driver = await self._opener.create_driver(recovered, callbacks)
        self.auth.refresh()
        log.info(
            "member_recovered",
            node_id=driver.core.node_id,
            term=driver.core.term,
            last_index=driver.core.last_index,
            commit_index=driver.core.commit_index,
            applied_index=driver.environment.applied.index,
            state="reused" if recovered.reused_state else "rebuilt",
            cut_bytes=recovered.cut_bytes,
        )
        self._update(Stage.RUNNING)
        await self._callbacks.opened()
        self.parts.host.after_startup()
        self.notify_changed()

    # -- restarting -------------------------------------------------------------------------------------------------

    def run_shielded[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Runs `work` to completion, even if the caller is canceled."""
        task = asyncio.create_task(work)
        self._shielded_tasks.add(task)
        result = asyncio.shield(task)

        def finish(_: object) -> None:
            self._shielded_tasks.discard(task)
            error = None if task.cancelled() else task.exception()
            if error is not None and result.cancelled() and not isinstance(error, RequestError):
                log.error("request_failed", exc_info=error)  # The caller can no longer report it.

        task.add_done_callback(finish)
        return result

    @contextlib.asynccontextmanager
    async def restarting(self, purpose: str) -> AsyncIterator[None]:
        """Closes the driver, lets the block change the data directory, and then starts the member from that directory.

        The member also starts again if the block raises an exception, but a diverged member then stays disabled. If the
        member fails before the block, this raises RequestError.

        The caller must hold the lock `exclusive`, and must run in `run_shielded`. A canceled block does not start the
        member again, because its thread may still be changing the directory.
        """
        assert self.exclusive.locked(), "a restart requires the lock"
        node_id = self.parts.directory.identity.node_id
        self._update(Stage.RESTARTING, activity=f"restarting {purpose}")
        try:
            await self._close_driver()
        except Exception as e:
            log.exception("member_failed")
            self.fail(f"the member failed: {e!r}")
        self.transport.drop_all()
        self.driver = None
        if self.participation.failure is not None:
            raise member_failed(self.participation.failure).with_unknown_outcome()
        try:
            yield
        except Exception:
            disabled = self.participation.disabled
            self._reopen(node_id, disabled if disabled is not None and disabled.survives_restart else None)
            raise
        self._reopen(node_id, None)

    def _reopen(self, previous_node_id: NodeId, disabled: Disabled | None) -> None:
        identity = self.parts.directory.identity
        self.auth.switched_at = identity.access_at
        self.auth.refresh()
        if self.participation.stage in FINAL_STAGES:
            return
        disabled = disabled if identity.frozen is None else FROZEN
        self._callbacks.restarted()
        self._task = asyncio.create_task(self._run())
        self._update(
            Stage.OPENING if disabled is None else Stage.DISABLED,
            activity="",
            disabled=disabled,
            # A new node ID means that any copied data was quarantined.
            copied_from=self.participation.copied_from if identity.node_id == previous_node_id else None,
            log_summary=None,
            stale=None,
            removed=False,
        )

    async def replace_data[T](self, work: Callable[[], T], operation: str, problem: str) -> T:
        """Runs the blocking `work`, which replaces the data and the node ID. Call this inside `restarting`.

        Raises RequestError, whose message starts with `problem`. Unless a full disk has prevented every change, the
        member may then have neither its old data nor its new identity, so it fails.
        """
        directory = self.parts.directory
        async with self.parts.identity_writer.lock:  # A concurrent update would otherwise restore the old node ID.
            previous_identity = directory.identity
            try:
                return await asyncio.to_thread(work)
            except OSError as e:
                error = disk_error(problem, e)
                if error.code != "out_of_space" or directory.identity is not previous_identity:
                    self.fail(f"{error.message}; on restart, the member finishes or discards the partial {operation}")
                raise error from e
            except Exception as e:
                self.fail(f"{problem}: {e!r}")
                raise

    def _restart_for_jump(self) -> None:
        async def restart(driver: Driver | None) -> None:
            async with self.exclusive:
                if self.driver is driver:
                    with contextlib.suppress(RequestError):  # The next process raises the revision instead.
                        self.check_alive()
                        async with self.restarting(_FOR_JUMP):
                            pass

        self._update(Stage.RESTARTING, activity=f"restarting {_FOR_JUMP}")  # The driver has already halted.
        self.run_shielded(restart(self.driver))

    # -- stopping ---------------------------------------------------------------------------------------------------

    async def prepare_stop(self) -> None:
        self._update(stop_requested=True)
        if self.driver is not None:
            await transfer_leadership(self.driver, max(HANDOVER_SECONDS, self.parts.settings.election_timeout_seconds))

    async def stop(self) -> None:
        """Closes the driver, the transport and the data directory. Call this method only once."""
        self._update(Stage.STOPPING)
        async with self.exclusive:
            driver = self.driver
            if driver is not None:
                deadline = driver.now() + HANDOVER_SECONDS
                await transfer_leadership(driver, HANDOVER_SECONDS)
                await finish_writes(driver, deadline - driver.now())
            self._callbacks.closing()
            await self._close_driver()
            await self.transport.close()
            await self.parts.identity_writer.close_directory()
        self._update(Stage.STOPPED)

    async def _close_driver(self) -> None:
        """Ends the opening or the housekeeping, and closes the driver, which takes a last checkpoint."""
        self._cancel_task()
        if self._task is not None:
            await asyncio.gather(self._task, return_exceptions=True)
        await self.parts.identity_writer.finish()
        if self.driver is not None:
            self.driver.halt()
            await self.driver.close()

    def _cancel_task(self) -> None:
        # A second cancellation would interrupt the task while it waits for its thread.
        if self._task is not None and not self._task.cancelling():
            self._task.cancel()
