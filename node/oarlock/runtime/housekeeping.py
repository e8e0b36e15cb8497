"""Runs a member's periodic maintenance, once a second.

The tasks check disk space, take snapshots that are due, propose the state machine's own commands, and delete compacted
revisions. None of them is time-critical. If a task is late or fails, it is retried a second later. A failure does not
stop the other tasks or the process. Long-running work is done in short steps or in a thread.

Details of safety rules 25 (short read transactions) and 28 (cluster time):

* The leader decides which periodic work is due from the time that a new entry would carry, because the applied time
  stands still without writes. After its last compaction, an idle cluster writes nothing.
* The trial of a migration before cluster version 3 holds a read transaction, so a long trial can enlarge the file.
"""

import asyncio
from collections.abc import Awaitable
from dataclasses import dataclass, field

from oarlock.base.event_logging import log
from oarlock.machine.command import MEMBER, Result
from oarlock.machine.interruption import interruptible
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, NodeId
from oarlock.runtime.admin import cluster_operations, restore
from oarlock.runtime.clients.cold_reads import FaultBudget
from oarlock.runtime.clients.pins import Pins
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import DamagedState, RequestError
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.runtime.load_history import LoadHistory, read_counters
from oarlock.runtime.local_data import LocalData
from oarlock.runtime.replica.state_hash_comparison import DivergenceFinding
from oarlock.runtime.settings import MIN_HISTORY_SECONDS
from oarlock.runtime.sharing.scheduler import STEP_SECONDS, SWEEPING
from oarlock.runtime.snapshots.schedule import LogBytes
from oarlock.runtime.state.disk_space import ballast_fits, is_low, state_budget
from oarlock.runtime.state.disk_usage import DiskUsage
from oarlock.runtime.state.space_reserve import reserve_space
from oarlock.runtime.status import state_of
from oarlock.storage.wal import Wal
from oarlock.version import __version__

# A new leader needs a few seconds to compare the members' state hashes. A delayed cluster version is therefore reported
# only after this many housekeeping rounds.
DELAYED_ROUNDS = 5
MEASURING_SECONDS = 0.02  # the budget of each round for page faults, while the leader measures the size of the history
SWEEP_RETRY_SECONDS = 0.5  # Under a flood of writes, the sweep looks for gaps between apply jobs for this long.


@dataclass(slots=True)
class ReportedProblems:
    """The problems that housekeeping has already logged, so that it does not log them again every second."""

    divergence: frozenset[tuple[NodeId, bool]] = frozenset()  # (node ID, whether its state is known to be wrong)
    failures: dict[str, str] = field(default_factory=dict)  # the errors of the last round, by task
    has_limited_history: bool = False  # True after `history_limited` has been logged, until the limit ends.
    has_retired_calls: bool = False  # True once this process has logged `old_calls_retired`.
    delayed_rounds: int = 0  # the consecutive housekeeping rounds in which the next cluster version was delayed


class Housekeeping:
    def __init__(self, lifecycle: Lifecycle, pins: Pins) -> None:
        self._lifecycle, self._parts, self._pins = lifecycle, lifecycle.parts, pins
        self.reported = ReportedProblems()
        self.load_history = LoadHistory()
        self.command_result: asyncio.Future[Result] | None = None  # of the state machine's last own command
        # the applied index and the time of the last routine check of the ballast and the quarantines
        self._files_checked_for: int | None = None
        self._files_checked_at = 0.0

    @property
    def _data(self) -> LocalData | None:
        return self._lifecycle.driver.data if self._lifecycle.driver is not None else None

    def forget_data(self) -> None:
        """Discards the findings about a data directory that may have been replaced."""
        self._parts.disk.quarantines, self._parts.disk.quarantines_known = (), False
        self._parts.upload.digest = ""
        self._files_checked_for = None
        self.reported.divergence = frozenset()

    async def run(self) -> None:
        """Runs each maintenance task once, and never raises.

        A task's failure is logged once. It is logged again only if the task has succeeded in between, or the error
        differs.
        """
        failures: dict[str, str] = {}

        async def attempt(task_name: str, work: Awaitable[None]) -> None:
            try:
                await work
            except DamagedState:
                pass  # The read has reported the damage.
            except Exception as e:
                failures[task_name] = repr(e)
                if self.reported.failures.get(task_name) != failures[task_name]:
                    trace = None if isinstance(e, OSError) else e  # An OSError is not a bug, so it needs no traceback.
                    log.warning("housekeeping_failed", what=task_name, why=repr(e), exc_info=trace)

        await attempt("record the load", self._record_load())
        await attempt("measure free disk space", self._measure_disk())
        if checks_files := self._start_file_check():
            discarding = self._parts.disk.discard_quarantines(self._data, self._wanted_bytes())
            await attempt("delete expendable quarantines", discarding)
        await attempt("delete an unused backup", restore.discard_unused_backup(self._parts))
        if (driver := self._lifecycle.running_driver) is not None:
            await attempt("finish the bootstrap", self.finish_bootstrap())
            await attempt("manage disk space", self._manage_disk_space(driver, checks_files=checks_files))
            await attempt("limit the log", _limit_log(driver.data, self._parts.disk.free_bytes))
            await attempt("take snapshots and compact the log", _snapshot_and_compact(self._parts.disk, driver))
            await attempt("maintain the state machine", self._maintain_machine(driver))
            await attempt("schedule a defragmentation", self._schedule_defragmentation(driver))
            await attempt("save the authentication state", self._save_auth_switch())
            await attempt("record the release", self._save_release(driver))
            self._parts.identity_writer.save_known_cluster(self._parts.bootstrap_guard.known_cluster)
            if not self._lifecycle.participation.removed:
                self._parts.identity_writer.save_states_alike(driver.replica.reports.states_alike)
        self.reported.failures = failures

    async def _record_load(self) -> None:
        history, driver, now = self.load_history, self._lifecycle.running_driver, self._parts.host.monotonic()
        history.set_cluster(self._parts.directory.identity.cluster_id)
        if driver is not None and history.is_due(now):
            history.add(read_counters(driver, state_of(self._lifecycle)[0], now))

    def _start_file_check(self) -> bool:
        """Returns whether this round checks the ballast and the quarantines.

        A healthy member that has applied nothing skips most of these checks, because they take a tenth of its CPU time.
        """
        disk, driver, now = self._parts.disk, self._lifecycle.running_driver, self._parts.host.monotonic()
        if driver is None or disk.quarantines or self.reported.failures:
            return True
        if driver.replica.reports.low_on_space or disk.free_bytes < self._wanted_bytes():
            return True
        position = driver.replica.applied_index
        interval_seconds = self._parts.settings.tuning.idle_file_check_seconds
        if position == self._files_checked_for and now < self._files_checked_at + interval_seconds:
            return False
        self._files_checked_for, self._files_checked_at = position, now
        return True

    async def _save_auth_switch(self) -> None:
        """Saves, in the identity file, the index of the last log entry that enabled or disabled authentication.

        After a restart, the member must reject clients until it has applied that entry. It must do so even before it
        has read its log, so the index must be stored outside the log.
        """
        if self._lifecycle.auth.switched_at > self._parts.directory.identity.access_at:
            await self._parts.identity_writer.write(access_at=self._lifecycle.auth.switched_at)

    async def _save_release(self, driver: Driver) -> None:
        """Records that the upgrade has reached this directory, which ends the check in `startup/upgrade_check.py`."""
        is_serving = driver.core.leader and not driver.replica.writes.awaits_version
        if is_serving and self._parts.directory.identity.release != __version__:
            await self._parts.identity_writer.write(release=__version__)

    async def _measure_disk(self) -> None:
        self._parts.identity_writer.save_divergence(self._lifecycle.participation.disabled)
        await self._parts.disk.measure(self._data)

    def _wanted_bytes(self) -> int:
        """Returns how much disk space should be free. If less is free, old quarantines may be deleted.

        The base amount is twice the low-space threshold, so that quarantines are deleted before puts are rejected.
        Normally the size of the next snapshot is added. While a snapshot is being fetched, twice that snapshot's size
        is added instead, because the member needs both the download and a state file that is copied from it.
        """
        wanted, driver = 2 * self._parts.settings.tuning.low_space_bytes, self._lifecycle.running_driver
        if driver is None:
            return wanted
        awaited = driver.core.awaited_snapshot
        return wanted + (2 * awaited.size_bytes if awaited is not None else driver.environment.page_usage().copy)

    async def _manage_disk_space(self, driver: Driver, *, checks_files: bool) -> None:
        _update_space_flags(driver, self._parts.disk.free_bytes, driver.environment.free_bytes)
        _set_state_budget(self._parts.disk, driver)
        # Even a delete needs some free space before it releases any. The same is true of removing compacted revisions.
        if driver.state.applying_blocked or driver.data.is_sweep_blocked:
            await asyncio.to_thread(self._parts.directory.ballast.release)
        elif checks_files and (
            not driver.replica.reports.low_on_space or _can_spare_ballast(driver, self._parts.disk.free_bytes)
        ):
            await asyncio.to_thread(
                reserve_space,
                self._parts.directory.ballast,
                driver.environment.path,
                self._parts.settings.tuning.ballast_bytes,
            )

    async def _maintain_machine(self, driver: Driver) -> None:
        _report_divergence(self.reported, driver)
        _report_upgrade(self.reported, driver)
        driver.data.scrubber.tick()
        if driver.state.integrity.is_out_of_service:
            return
        driver.data.divergence.offer(_peers_to_replace(driver))
        self._propose_housekeeping(driver)
        retry_until = driver.now() + SWEEP_RETRY_SECONDS
        while True:
            await driver.state.checkpoints.pace()
            await self._parts.scheduler.turn(SWEEPING)
            if driver.state.applier.is_working and driver.now() < retry_until:
                await asyncio.sleep(STEP_SECONDS)
            elif self._lifecycle.stopping or not self.maintain():
                return

    def maintain(self) -> bool:
        """Runs one short step of the state machine's maintenance. Returns True if more is due.

        The step deletes no revision that a request is still reading (see pins.py).
        """
        driver = self._lifecycle.driver
        return driver is not None and driver.state.sweep(self._pins.lowest)

    async def _schedule_defragmentation(self, driver: Driver) -> None:
        driver.data.defragmenter.tick(self._pins, self._parts.disk.free_bytes)

    async def finish_bootstrap(self) -> None:
        """Retries an interrupted bootstrap, and logs the error if it still cannot be finished."""
        try:
            await cluster_operations.finish_bootstrap(self._lifecycle)
        except RequestError as e:
            log.error("bootstrap_delayed", why=e.message)

    def _propose_housekeeping(self, driver: Driver) -> None:
        """On the leader, proposes the state machine's own commands, such as a compaction, one at a time.

        The state machine uses the current cluster time to decide which command is due. It cannot use the time of the
        last entry, because that time stands still while no client writes.
        """
        reported, previous = self.reported, self.command_result
        if driver.core.role is not Role.LEADER or driver.replica.writes.draining or (previous and not previous.done()):
            return
        keep_revisions, keep_seconds = _history_to_keep(driver)
        state_bytes = driver.environment.page_usage().copy
        keeps_minimum = keep_revisions == 0 and keep_seconds <= MIN_HISTORY_SECONDS
        short_of_space = NOBODY if keeps_minimum else driver.replica.reports.first_over_budget(state_bytes)
        keep_ms = 0 if short_of_space else 1000 * keep_seconds
        with driver.environment.reader() as trees:
            check, propose = (
                FaultBudget(driver.context.host, MEASURING_SECONDS).check,
                driver.context.machine.housekeeping,
            )
            payload = interruptible(
                check, propose, trees, driver.core.next_time_ms, 0 if short_of_space else keep_revisions, keep_ms
            )
        if not short_of_space:
            reported.has_limited_history = False
        elif payload is not None and not reported.has_limited_history:
            reported.has_limited_history = True
            log.info(
                "history_limited",
                because_of=short_of_space,
                state_bytes=state_bytes,
                effect="only five minutes of history are kept",
            )
        if payload is not None:
            result: asyncio.Future[Result] = driver.context.loop.create_future()
            result.add_done_callback(_log_command_failure)
            try:
                driver.submit(driver.environment.access.build_command(MEMBER, payload), result, grows=False)
            except RequestError as e:
                log.debug("housekeeping_delayed", why=e.message)
            else:
                self.command_result = result


def _history_to_keep(driver: Driver) -> tuple[int | None, int]:
    """Returns the most revisions and the most seconds that any member asks for. None stands for all revisions.

    A member that lacks the options would otherwise discard the history as soon as it became the leader.
    """
    settings, members = driver.context.settings, driver.replica.version.members.values()
    counts = [settings.keep_revisions, *(member.keep_revisions for member in members)]
    seconds = [settings.keep_history_seconds, *(member.keep_history_seconds for member in members)]
    return None if None in counts else max(count or 0 for count in counts), max(seconds)


def _peers_to_replace(driver: Driver) -> list[NodeId]:
    """Returns the members that must copy this leader's state, because the user has deployed a new class version."""
    if driver.execution is None:
        return []
    return driver.execution.old_states.peers_to_replace() or driver.replica.reports.peers_with_other_origin


def _next_snapshot_bytes(driver: Driver) -> int:
    """Returns the space that the member needs in order to truncate its log."""
    return driver.environment.page_usage().copy if driver.data.snapshots.retains else 0


def _can_spare_ballast(driver: Driver, free_bytes: int) -> bool:
    if (
        driver.data.log_tail.disk_full or driver.core.awaited_snapshot is not None
    ):  # The log or the download needs the space.
        return False
    tuning = driver.context.settings.tuning
    return ballast_fits(free_bytes, tuning.ballast_bytes, tuning.segment_bytes, _next_snapshot_bytes(driver))


async def _limit_log(data: LocalData, free_bytes: int) -> None:
    if await data.log_tail.maintain(free_bytes, retains_snapshots=data.snapshots.retains):
        data.snapshots.take_in_background()


async def _snapshot_and_compact(disk: DiskUsage, driver: Driver) -> None:
    newest = driver.data.snapshots.newest
    snapshot_index = newest.index if newest is not None else 0
    applied = driver.environment.applied.index

    def measure(wal: Wal) -> tuple[int, LogBytes]:
        before = wal.releasable_bytes(snapshot_index)
        return wal.bytes(), LogBytes(wal.bytes_since, before, wal.releasable_bytes(applied) - before)

    disk.wal_bytes, log_bytes = driver.data.log_tail.writer.inspect(measure)
    driver.data.snapshots.run_schedule(log_bytes, disk.free_bytes, accepts_puts=not driver.replica.reports.low_on_space)


def _update_space_flags(driver: Driver, disk_bytes: int, address_bytes: int) -> None:
    """Updates the flags for low disk space and low address space. See safety rule 5 (disk failures and full disks).

    If a member has run into a full disk, it counts as low on space regardless of what the file system reports.
    """
    tuning, reports, pages = driver.context.settings.tuning, driver.replica.reports, driver.environment.page_usage()
    low_space_bytes, needed = tuning.low_space_bytes, 2 * tuning.segment_bytes + _next_snapshot_bytes(driver)
    is_blocked = driver.data.log_tail.disk_full or bool(driver.state.applying_blocked) or driver.data.is_sweep_blocked
    spare = driver.state.checkpoints.reusable_bytes(pages.spare)
    low = is_blocked or is_low(disk_bytes, spare, needed, low_space_bytes, was_low=reports.low_on_space)
    if low and not reports.low_on_space:
        log.warning(
            "disk_space_low",
            free_bytes=disk_bytes,
            effect="if at least half of the voters are low on space, puts are rejected with status 507",
        )
    elif reports.low_on_space and not low:
        log.warning("disk_space_sufficient", free_bytes=disk_bytes, free_in_store_bytes=pages.spare)
    reports.low_on_space = low
    driver.state.checkpoints.tick(0 if is_blocked else min(disk_bytes, address_bytes), is_low=low)
    if address_bytes < low_space_bytes and not reports.low_on_address_space:
        log.warning("address_space_low", free_bytes=address_bytes, effect="puts are rejected with 507")
    # This cannot flap, because the state file shrinks only when it is replaced.
    reports.low_on_address_space = address_bytes < low_space_bytes


def _set_state_budget(disk: DiskUsage, driver: Driver) -> None:
    """Computes the size budget for this member's state from the available disk space and address space.

    If the state exceeds any member's budget, the leader compacts all history older than five minutes.
    """
    reports, pages = driver.replica.reports, driver.environment.page_usage()
    file_bytes = pages.copy + pages.spare
    snapshots, own_bytes = driver.data.snapshots, file_bytes + disk.wal_bytes
    if not snapshots.retains:  # A backup must not cost the cluster its history.
        own_bytes += sum(meta.size_bytes for meta in snapshots.inventory.metas)
        own_bytes += pages.copy if snapshots.is_taking or snapshots.copier.is_busy else 0
    on_disk = state_budget(
        disk.free_bytes, own_bytes, driver.context.settings.tuning.low_space_bytes, retains=snapshots.retains
    )
    in_address_space = (file_bytes + driver.environment.free_bytes) // 2
    reports.state_budget = 0 if reports.low_on_space or reports.low_on_address_space else min(on_disk, in_address_space)


def _report_divergence(reported: ReportedProblems, driver: Driver) -> None:
    """Logs the members whose state differs from the leader's or is known to be wrong.

    The list is logged again only when it changes. A member whose state is known to be wrong also logs an error of its
    own. See safety rule 26 (state hash comparison).
    """
    finding = driver.replica.reports.finding if driver.core.role is Role.LEADER else DivergenceFinding()
    divergence = frozenset((peer, peer in finding.outliers) for peer in (*finding.differing, *finding.outliers))
    if divergence == reported.divergence:
        return
    reported.divergence = divergence
    if divergence:
        log.error(
            "states_differ",
            differing_at=dict(finding.differing),
            odd_ones_out={member: outlier.at for member, outlier in finding.outliers.items()},
        )
    else:
        log.warning("states_differ_ended", why="all state hashes match again, or this member lost leadership")


def _report_upgrade(reported: ReportedProblems, driver: Driver) -> None:
    """Logs the progress of an upgrade. If the next cluster version is delayed, the leader logs the reason.

    Each member logs `old_calls_retired` once all its snapshots are newer than the activation of cluster version 3. From
    then on, a restart never makes the member re-execute a command that was logged before that activation.
    """
    why = driver.replica.version.explain_wait()
    reported.delayed_rounds = reported.delayed_rounds + 1 if why else 0
    if reported.delayed_rounds == DELAYED_ROUNDS:
        log.warning("cluster_version_delayed", why=why)
    end = driver.environment.legacy_calls_end
    if end and not reported.has_retired_calls and driver.data.snapshots.has_only_snapshots_from(end):
        reported.has_retired_calls = True
        log.info("old_calls_retired", index=end)


def _log_command_failure(result: asyncio.Future[Result]) -> None:
    """Logs the error if a housekeeping command failed. The command is proposed again later if it is still due."""
    if not result.cancelled() and (error := result.exception()) is not None:
        log.debug("housekeeping_delayed", why=str(error))
