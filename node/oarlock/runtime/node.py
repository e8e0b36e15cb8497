"""Runs a member from startup to clean shutdown. The API layer accesses the member through the class `Node`.

A `Node` owns the data directory, the peer transport and the driver. It responds to probes and status requests as soon
as it starts, and it participates in the cluster once the driver exists. If a request cannot be served, the `Node`
raises a RequestError, which states whether a write may have been applied.

Housekeeping, the status and the admin operations are functions in other modules that take the `Node` as an argument.
Those modules import this one only for type annotations.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, TypeVar

from oarlock.base.event_logging import log
from oarlock.cluster.request_limits import MIN_MEMORY_LIMIT_BYTES
from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.cluster.scope import scope_of
from oarlock.cluster.transfer_target import choose_transfer_target
from oarlock.machine import errors as machine_errors
from oarlock.machine.command import MEMBER, Command, Result
from oarlock.machine.environment import Environment
from oarlock.machine.interface import StateMachine
from oarlock.peers.handshake import Handshake, HandshakeKind, HandshakeResult, LocalIdentity
from oarlock.peers.messages import PeerMessage
from oarlock.peers.options import PeerOptions
from oarlock.peers.tokens import ClusterTokens
from oarlock.peers.transport import Transport
from oarlock.raft.state import Role
from oarlock.raft.types import NOBODY, Member, NodeId, SnapshotMeta
from oarlock.runtime import copy_detection
from oarlock.runtime.admin import cluster_operations, force_new_cluster
from oarlock.runtime.admin.divergence_check import repair_if_damaged
from oarlock.runtime.admin.freeze import FreezeResult, freeze, start_frozen, unfreeze, wait_until_frozen
from oarlock.runtime.admin.reset import reset, restart_participating, stop_participating
from oarlock.runtime.admin.restore import RestoreSource, receive_backup, restore_cluster
from oarlock.runtime.auth_gate import AuthGate
from oarlock.runtime.bootstrap_guard import BootstrapGuard, evidence_in
from oarlock.runtime.client_gate import ClientDrain, ClientGate
from oarlock.runtime.clients.cold_reads import ColdReads, PageLoader
from oarlock.runtime.clients.pins import Pins
from oarlock.runtime.driver import Driver
from oarlock.runtime.driver_callbacks import DriverCallbacks
from oarlock.runtime.errors import OUTDATED, DamagedState, Disabled, RequestError, disabled_by, disk_error
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.housekeeping import (
    DiskUsage,
    ReportedProblems,
    discard_quarantines,
    finish_bootstrap,
    run_housekeeping,
)
from oarlock.runtime.identity_writer import IdentityWriter
from oarlock.runtime.load_history import LoadHistory
from oarlock.runtime.metrics import Counters
from oarlock.runtime.queries.runner import QueryRunner
from oarlock.runtime.replacement.defragmenter import Defragmented
from oarlock.runtime.replica.types import ReadWaiter, ResultWaiter
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.load import LoadTable
from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.runtime.startup.crash_recovery import StartupState, recover
from oarlock.runtime.startup.data_origin import foreign_origin
from oarlock.runtime.startup.log_summary import LogSummary, summarize_log
from oarlock.runtime.startup.repair_jump import recover_with_jump
from oarlock.runtime.state import result_check
from oarlock.runtime.status import NodeStatus, is_ready, status_of
from oarlock.storage import errors as storage_errors
from oarlock.storage.directory import DataDirectory
from oarlock.storage.errors import Corrupt, OutOfSpace
from oarlock.storage.identity import KnownCluster, RestoreRecord
from oarlock.tls import Credentials

T = TypeVar("T")

HOUSEKEEPING_SECONDS = 1.0
HANDOVER_SECONDS = 2.0
# If a command hung, the member waits this long before replaying it, so that a user can read the remedy in the status.
HOLD_SECONDS = 30.0
NO_SPACE_SECONDS = 1.0  # the interval between startup attempts while the host is out of disk space or other resources

HANDOVER_POLL_SECONDS = 0.01  # Polling is acceptable because it happens only once, at shutdown.


@dataclass(slots=True)
class Participation:
    """The reasons why the member does not participate in its cluster.

    They are set during startup, in response to peers, or by admin operations.
    """

    examined_id: NodeId  # the node ID whose data `copied_from` describes
    copied_from: str | None = None  # see `copy_detection`
    disabled: Disabled | None = None
    log_summary: LogSummary | None = None  # set for a frozen or copied member, once its log has been read
    stale: str | None = None  # set to an explanation if the data belongs to a different cluster than the peers' data
    removed: bool = False


@dataclass(slots=True)
class AdminOperations:
    """The locks that keep conflicting admin operations from running at the same time."""

    lifecycle: asyncio.Lock = field(default_factory=asyncio.Lock)  # stop, reset, freeze, and starting a new cluster
    bootstrapping: asyncio.Lock = field(default_factory=asyncio.Lock)
    restoring: asyncio.Lock = field(default_factory=asyncio.Lock)  # receiving or restoring a backup
    received_digest: str = ""  # the digest of the uploaded backup


class Node:
    """A running member. Create it with `await Node.start(...)`. `driver` exists only while the member participates."""

    def __init__(
        self,
        settings: NodeSettings,
        machine: StateMachine,
        directory: DataDirectory,
        on_fatal: Callable[[str], None],
        host: Host,
    ) -> None:
        self.host = host
        self.settings = settings
        self.machine = machine
        self.directory = directory
        self.loop = asyncio.get_running_loop()
        self.metrics = Counters()
        self.scheduler = Scheduler(self.loop, host.work_clock, self.metrics, host.run_threads)
        self.memory = MemoryBudget(settings.request_memory_bytes)
        self.load = LoadTable(self.metrics, host.wall_ms)
        self.tokens = ClusterTokens(settings.token, *settings.accepted_tokens)
        self.credentials: Credentials | None = None  # for TLS
        self._on_fatal = on_fatal

        self.driver: Driver | None = None
        self.stop_requested = False  # The member is about to stop, but still serves requests.
        self.stopping = False
        self.start_delay = ""  # the lack of space for which the start is waiting
        self.drain = ClientDrain(self.loop, self.notify_changed)
        self.changed = asyncio.Event()  # set and replaced whenever the leader, the configuration or the state changes
        self.on_applied: list[Callable[[], None]] = []  # called after entries have been applied
        self.pins = Pins(lambda: self.active_driver().environment, host.monotonic)
        self.cold_reads = ColdReads(host, PageLoader(self.pins.environment, self.metrics))
        self.queries = QueryRunner(
            host.query_threads, self.scheduler, self.metrics, self.pins.environment, settings.query_timeout_seconds
        )

        identity = directory.identity
        self.auth = AuthGate(identity.access_at, lambda: self.driver)
        self.identity_writer = IdentityWriter(directory, settings.effective_scope)
        self.bootstrap_guard = BootstrapGuard(directory, settings, host.monotonic)
        self.participation = Participation(identity.node_id, copied_from=foreign_origin(identity, settings))
        # The operator reads this before the first housekeeping round, to decide whether the volume has ever held data.
        self.disk = DiskUsage(directory.free_bytes(), quarantines_known=not directory.has_quarantines())
        self.reported = ReportedProblems()
        self.load_history = LoadHistory()
        self.housekeeping_result: asyncio.Future[Result] | None = None  # of the state machine's last own command
        self.admin = AdminOperations()

        self.clients = ClientGate(self)
        self._process_id = host.process_id()
        self._ticked_at = host.monotonic()
        self.transport = Transport(
            local=self._identity,
            local_id=lambda: self.directory.identity.node_id,
            tokens=self.tokens,
            on_message=self._received,
            admit=self.admit_peer,
            is_removed=self._is_removed,
            on_connected=self._connected,
            on_disconnected=self._disconnected,
            on_reply_stream_closed=self._reply_stream_closed,
            on_gone=self._peer_gone,
            on_handshake=self._received_handshake,
            on_removed=self._mark_removed,
            on_stale=self._mark_stale,
            on_duplicate=self._log_duplicate,
            on_rejected=self._rejected_handshake,
            snapshot_file=self._snapshot_file,
            on_snapshot_progress=self._snapshot_served,
            on_tick=self._measure_lag,
            extra_urls=[url for url in settings.further_peers if url != settings.peer_url],
            options=PeerOptions(
                heartbeat_seconds=settings.heartbeat_seconds,
                silence_seconds=settings.election_timeout_seconds,
                dial_timeout_seconds=max(PeerOptions().dial_timeout_seconds, settings.election_timeout_seconds),
            ),
            rng=host.rng,
            client=host.peer_client(self.tokens),
        )
        self._running: asyncio.Task[None] | None = None
        self._shielded_tasks: set[asyncio.Task[Any]] = set()

    # -- state ------------------------------------------------------------------------------------------------------

    @property
    def term(self) -> int:
        return self.driver.replica.core.term if self.driver is not None else 0

    @property
    def leader(self) -> NodeId:
        return self.driver.core.leader if self.driver is not None and not self.driver.halted else NOBODY

    @property
    def revision(self) -> int:
        return self.driver.environment.revision if self.driver is not None else 0

    @property
    def position(self) -> tuple[int, tuple[int, NodeId], NodeId]:
        """The tuple (revision, (term, leader ID), this member's node ID). Every response reports these values."""
        driver, member = self.driver, self.directory.identity.node_id
        if driver is None:
            return 0, (0, NOBODY), member
        term_and_leader = driver.replica.core.term_and_leader
        if driver.context.halted:
            term_and_leader = term_and_leader[0], NOBODY
        return driver.state.environment.revision, term_and_leader, member

    @property
    def environment(self) -> Environment:
        """The LMDB database that holds the applied state. Do not keep it beyond the current event loop iteration.

        Raises RequestError if the member cannot serve requests.
        """
        return self.active_driver().environment

    @property
    def node_id(self) -> NodeId:
        return self.directory.identity.node_id

    @property
    def cluster_id(self) -> str | None:
        return self.directory.identity.cluster_id

    def active_driver(self) -> Driver:
        driver = self.driver
        if self.participation.disabled is not None:
            raise self.participation.disabled.rejection
        if self.participation.removed:
            raise RequestError("removed", "this member was removed from the cluster; use another member")
        if driver is None or driver.context.halted:
            why = "this member is starting or stopping; use another member, or try again shortly"
            raise RequestError("not_ready", why, retry_after_seconds=1.0)
        if self.directory.identity.cluster_id is None:
            why = "this member does not belong to a cluster yet; bootstrap it, or add it to a cluster"
            raise RequestError("idle", self.bootstrap_guard.explanation or why)
        if driver.state.integrity.is_unusable:
            raise DamagedState(driver.state.integrity.explanation)
        return driver

    # -- lifecycle --------------------------------------------------------------------------------------------------

    @classmethod
    async def start(
        cls, settings: NodeSettings, machine: StateMachine, on_fatal: Callable[[str], None], host: Host | None = None
    ) -> Node:
        """Opens the data directory and starts crash recovery in the background.

        Raises a storage error with an explanation if this member cannot use the directory.

        `on_fatal` is called when the process must exit. The member must not continue to run after that call. See safety
        rule 5 (disk failures and full disks).
        """
        host = host or Host()
        if settings.memory_limit_bytes is not None and settings.memory_limit_bytes < MIN_MEMORY_LIMIT_BYTES:
            log.warning(
                "memory_limit_small",
                limit_bytes=settings.memory_limit_bytes,
                effect="the kernel may kill the member under load",
                remedy=f"raise the memory limit to at least {MIN_MEMORY_LIMIT_BYTES >> 20} MiB",
            )
        open_directory = functools.partial(DataDirectory.open, new_incarnation=host.token)
        directory = await asyncio.to_thread(open_directory, settings.data_dir, settings.name, host.files)
        node = cls(settings, machine, directory, on_fatal, host)
        node.transport.start()
        node.start_driver()
        return node

    def start_driver(self) -> None:
        self._running = asyncio.create_task(self._run())

    async def _run(self) -> None:
        try:
            await self._recover()
            while not self.stopping:
                await asyncio.sleep(HOUSEKEEPING_SECONDS)
                await run_housekeeping(self)
        except Exception as e:
            log.exception("member_failed")
            self.fatal(f"the member failed: {e!r}")

    async def _recover(self) -> None:
        copy = await self._retry_until_space(lambda: copy_detection.check_before_opening(self))
        if self.settings.pod_uid and copy is None:
            await self._retry_until_space(lambda: self.identity_writer.write(pod_uid=self.settings.pod_uid))
        if self.directory.identity.frozen is not None:
            await start_frozen(self, self._retry_until_space)
            return
        if self.participation.disabled is not None:  # A reset failed, and the member's divergence is not stored yet.
            return
        if copy is not None:
            copy_detection.disable_copy(self, copy)
            return
        if (why := self.directory.identity.diverged) is not None:
            self._disable(Disabled("Corrupt", why))
            return
        if self.machine.hold:
            log.error("start_delayed", why=self.machine.hold)
            await asyncio.sleep(HOLD_SECONDS)
            self.machine.hold = ""
        try:
            recovered = await self._retry_until_space(self._recover_in_thread)
        except (Corrupt, *OUTDATED) as e:
            self._disable(disabled_by(e))
            return
        except machine_errors.DAMAGE_ERRORS as e:
            log.error("state_damaged", why=machine_errors.damage_reason(e), remedy="check this host's disk and memory")
            self._disable(disabled_by(Corrupt("there is no usable checkpoint, and the snapshot's content is damaged")))
            return
        if (copy := await self._bind_scope(recovered)) is not None:
            copy_detection.disable_copy(self, copy)
            return
        callbacks = DriverCallbacks(
            applied=self.on_applied,
            access=self.auth.refresh,
            changed=self.notify_changed,
            disabled=self._disable,
            fatal=self.fatal,
            jump=self._restart_for_jump,
            removed=lambda: self._mark_removed(NOBODY),
        )
        driver = self.driver = await self._create_driver(recovered, callbacks)
        self.auth.refresh()
        log.info(
            "member_recovered",
            node_id=self.node_id,
            term=driver.core.term,
            last_index=driver.core.last_index,
            commit_index=driver.core.commit_index,
            applied_index=driver.environment.applied.index,
            state="reused" if recovered.reused_state else "rebuilt",
            cut_bytes=recovered.cut_bytes,
        )
        await finish_bootstrap(self)
        self.host.after_startup()
        self.notify_changed()

    async def _bind_scope(self, recovered: StartupState) -> LogSummary | None:
        """Checks whether the data directory is a copy from another installation (scope).

        If it is a copy, closes `recovered` and returns a summary of the log. Otherwise stores this member's scope in
        the directory if necessary, and returns None.
        """
        try:
            summary = summarize_log(recovered.base, recovered.hard_state, recovered.entries)
            await copy_detection.detect_copy(self, summary.configurations)
            if (
                self.participation.copied_from is None
                and (scope := copy_detection.unbound_scope(self, summary.configurations)) is not None
            ):
                await self._retry_until_space(lambda: self.identity_writer.write(scope=scope))
        except (Exception, asyncio.CancelledError):  # GeneratorExit is excluded: it occurs only after the loop stops.
            recovered.close()
            raise
        if self.participation.copied_from is None:
            return None
        recovered.close()
        return summary

    async def _retry_until_space(self, work: Callable[[], Awaitable[T]]) -> T:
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
                await asyncio.to_thread(self.directory.ballast.release)
                self.start_delay = str(e)
                if storage_errors.is_full_disk(e):
                    await self._discard_oldest_quarantine()
                await asyncio.sleep(NO_SPACE_SECONDS)
            except asyncio.CancelledError:
                (unused,) = await asyncio.gather(task, return_exceptions=True)
                if isinstance(unused, StartupState):
                    unused.close()
                raise
            else:
                self.start_delay = ""
                return result

    async def _discard_oldest_quarantine(self) -> None:
        with contextlib.suppress(OSError):
            self.disk.free_bytes = await asyncio.to_thread(self.directory.free_bytes)
            await discard_quarantines(self, self.disk.free_bytes + 1)

    async def _create_driver(self, recovered: StartupState, callbacks: DriverCallbacks) -> Driver:
        """Creates the driver. If the operating system cannot start the driver's threads, waits and tries again."""
        with contextlib.ExitStack() as cleanup:
            cleanup.callback(recovered.close)
            while True:
                try:
                    driver = Driver(
                        settings=self.settings,
                        machine=self.machine,
                        directory=self.directory,
                        transport=self.transport,
                        metrics=self.metrics,
                        recovered=recovered,
                        callbacks=callbacks,
                        host=self.host,
                        scheduler=self.scheduler,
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
        settings = self.settings
        recover_once = functools.partial(
            recover,
            self.directory,
            self.machine,
            settings.tuning.segment_bytes,
            self.host.nonce,
            settings.tuning.ballast_bytes,
            settings.tuning.backlog_bytes,
            settings.tuning.low_space_bytes,
        )
        return await asyncio.to_thread(recover_with_jump, self.directory, recover_once, self.host.wall_ms)

    def _restart_for_jump(self) -> None:
        async def restart(driver: Driver | None) -> None:
            async with self.admin.lifecycle:
                if self.driver is driver and not self.stopping:
                    try:
                        await stop_participating(self)
                    except Exception as e:
                        self.fatal(f"the member failed: {e!r}")
                    else:
                        restart_participating(self)

        self.notify_changed()
        self._run_shielded(restart(self.driver))

    def fatal(self, why: str) -> None:
        log.critical("fatal", why=why)
        self._on_fatal(why)

    def notify_changed(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()
        self.clients.refresh()
        if self.drain.has_started and self.driver is not None and self.driver.execution is not None:
            self.driver.execution.tickets.wake_all()  # The waiting commands must move to another member too.

    async def prepare_stop(self) -> None:
        """Fails the readiness probe and transfers leadership. The member continues to serve every request."""
        self.stop_requested = True
        if self.driver is not None:
            await _transfer_leadership(self.driver, max(HANDOVER_SECONDS, self.settings.election_timeout_seconds))

    async def stop(self) -> None:
        """Shuts the member down cleanly.

        This transfers leadership, completes all pending requests, flushes the log and takes a last checkpoint.
        """
        if self.stopping:
            return
        self.stopping = True
        self.clients.refresh()
        async with self.admin.lifecycle:
            driver = self.driver
            if driver is not None:
                deadline = driver.now() + HANDOVER_SECONDS
                await _transfer_leadership(driver, HANDOVER_SECONDS)
                await _finish_writes(driver, deadline - driver.now())
            self.queries.close()
            await self.stop_driver()
            await self.transport.close()
            self.cold_reads.loader.close()
            await self.identity_writer.close_directory()
        log.info("member_stopped", node_id=self.node_id)

    async def stop_driver(self) -> None:
        """Stops the driver, which takes a last checkpoint.

        The caller must hold the lock `admin.lifecycle`.
        """
        if self._running is not None:
            self._running.cancel()
            await asyncio.gather(self._running, return_exceptions=True)
        await self.identity_writer.finish()
        if self.driver is None:
            return
        self.driver.halt()
        self.clients.refresh()
        await self.driver.close()

    # -- clients ----------------------------------------------------------------------------------------------------

    def read(self) -> asyncio.Future[int]:
        """Starts a linearizable read.

        The future resolves to the applied index once the local state is recent enough for the read.
        """
        future: asyncio.Future[int] = self.loop.create_future()
        try:
            self.read_for(future)
        except RequestError as e:
            future.set_exception(e)
        return future

    def read_for(self, waiter: ReadWaiter) -> None:
        """Starts a linearizable read. `waiter` receives the applied index or a RequestError.

        If this method raises RequestError, `waiter` is never called.
        """
        self.metrics.reads += 1
        self.active_driver().read(waiter)

    def apply_now(self) -> None:
        """Starts to apply committed entries without the usual delay, because a client needs their effects."""
        if self.driver is not None:
            self.driver.apply_now()

    def maintain(self) -> bool:
        """Runs one short step of the state machine's maintenance. Returns True if more is due.

        The step deletes no revision that a request is still reading (see pins.py).
        """
        return self.driver is not None and self.driver.state.sweep(self.pins.lowest)

    def propose(
        self,
        payload: bytes,
        key: str = "",
        fingerprint: bytes = b"",
        *,
        grows: bool = True,
        by: int = MEMBER,
        usage: RequestUsage | None = None,
    ) -> asyncio.Future[Result]:
        """Submits a command through the leader. The future resolves to the Result or raises RequestError.

        `by` identifies the authentication token of the client that sent the command. Omit `by` and `usage` for a
        command that the member itself issues.
        """
        return self.propose_command(
            self.auth.state.build_command(by, payload, key, fingerprint), grows=grows, usage=usage
        )

    def propose_command(
        self, command: Command, *, grows: bool, usage: RequestUsage | None = None
    ) -> asyncio.Future[Result]:
        future: asyncio.Future[Result] = self.loop.create_future()
        try:
            self.submit(command, future, grows=grows, usage=usage)
        except RequestError as e:
            future.set_exception(e)
        return future

    def submit(self, command: Command, waiter: ResultWaiter, *, grows: bool, usage: RequestUsage | None = None) -> None:
        """Submits a command through the leader. `waiter` receives the Result or a RequestError.

        If this method raises RequestError, `waiter` is never called.
        """
        try:
            self.active_driver().submit(command, waiter, grows=grows, usage=usage)
        except RequestError:
            self.metrics.commands_refused += 1
            raise

    def ask_leader(self, payload: bytes, by: int = MEMBER) -> asyncio.Future[Result]:
        """Sends a leader-only request, such as a keepalive, which the current leader serves from memory.

        The future resolves to the Result or raises RequestError.
        """
        future: asyncio.Future[Result] = self.loop.create_future()
        try:
            self.ask_leader_for(payload, future, by)
        except RequestError as e:
            future.set_exception(e)
        return future

    def ask_leader_for(self, payload: bytes, waiter: ResultWaiter, by: int = MEMBER) -> None:
        """Like `ask_leader`, but `waiter` gets the result. If this raises RequestError, `waiter` is not called."""
        self.active_driver().submit_leader_request(payload, waiter, by)

    @property
    def leader_client_url(self) -> str | None:
        participant = self.driver.replica.participant(self.leader) if self.driver is not None else None
        return participant.client_url if participant is not None else None

    @property
    def ready(self) -> bool:
        """The result of the readiness probes."""
        return self.drain.stage == "none" and is_ready(self)

    def status(self) -> NodeStatus:
        return status_of(self)

    # -- admin operations -------------------------------------------------------------------------------------------

    async def bootstrap(self, request_id: str, cluster_id: str, min_voters: int, *, force_empty: bool = False) -> str:
        return await cluster_operations.bootstrap(self, request_id, cluster_id, min_voters, force_empty=force_empty)

    async def receive_backup(self, digest: str, size_bytes: int, parts: AsyncIterator[bytes]) -> None:
        await receive_backup(self, digest, size_bytes, parts)

    async def restore(
        self, request_id: str, cluster_id: str, min_voters: int, backup: RestoreSource
    ) -> tuple[str, RestoreRecord]:
        return await restore_cluster(self, request_id, cluster_id, min_voters, backup)

    async def change_configuration(
        self, voters: Sequence[Member], learners: Sequence[Member], if_config: str, timeout_seconds: float
    ) -> str:
        return await cluster_operations.change_configuration(self, voters, learners, if_config, timeout_seconds)

    async def transfer(self, target: NodeId, timeout_seconds: float) -> tuple[NodeId, int]:
        return await cluster_operations.transfer(self, target, timeout_seconds)

    def drain_clients(self, node_id: NodeId, delay_seconds: float, ttl_seconds: float) -> None:
        if node_id != self.node_id:
            raise RequestError("wrong_node", f"this member is {self.node_id}, not {node_id}", retryable=False)
        self.drain.request(delay_seconds, ttl_seconds)

    async def barrier(self, timeout_seconds: float) -> tuple[int, int]:
        return await cluster_operations.barrier(self, timeout_seconds)

    async def defragment(self) -> Defragmented:
        """Replaces the state file by a compact copy. The work continues if the caller is canceled."""
        return await self.active_driver().data.defragmenter.run(self.pins)

    async def clear_alarm(self) -> bool:
        """Clears the alarm of a repair that changed results. Returns False if there was no alarm."""
        try:
            was_raised = await asyncio.to_thread(result_check.clear_alarm, self.directory)
        except OSError as error:
            raise disk_error("the alarm could not be cleared", error) from error
        self.notify_changed()
        return was_raised

    async def take_snapshot(self) -> SnapshotMeta:
        return await self.active_driver().data.snapshots.take()

    async def finished_snapshot(self, *, fresh: bool = False) -> SnapshotMeta:
        """Returns the metadata of the snapshot that `newest_snapshot` would open."""
        return await self.active_driver().data.snapshots.finished(fresh=fresh)

    def newest_snapshot(
        self, *, fresh: bool = False, inspect: Callable[[Path], None] | None = None
    ) -> AbstractAsyncContextManager[tuple[SnapshotMeta, BinaryIO]]:
        """Returns a context manager that opens the newest finished snapshot.

        A snapshot is taken first if there is none or if `fresh` is set.
        """
        return self.active_driver().data.snapshots.opened_newest(fresh=fresh, inspect=inspect)

    async def reset(self, request_id: str, node_id: NodeId, recovered_as: str | None = None) -> tuple[NodeId, str]:
        return await reset(self, request_id, node_id, recovered_as)

    async def freeze(self, request_id: str, cluster_id: str, survivor: NodeId | None = None) -> FreezeResult:
        was_frozen = await self._run_shielded(freeze(self, request_id, cluster_id, survivor))
        return await wait_until_frozen(self, request_id, was_frozen=was_frozen)

    async def unfreeze(self, request_id: str) -> None:
        await self._run_shielded(unfreeze(self, request_id))

    async def recover_cluster(
        self, request_id: str, cluster_id: str, min_voters: int, jump: RevisionJump = DEFAULT_JUMP
    ) -> force_new_cluster.NewCluster:
        return await self._run_shielded(
            force_new_cluster.recover_cluster(self, request_id, cluster_id, min_voters, jump)
        )

    def _run_shielded(self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Runs `work` to completion, even if the caller is canceled."""
        task = asyncio.create_task(work)
        self._shielded_tasks.add(task)
        task.add_done_callback(self._shielded_tasks.discard)
        return asyncio.shield(task)

    async def record_uids(self, pod_uid: str | None, volume_uid: str | None) -> None:
        uids = {"pod_uid": pod_uid, "volume_uid": volume_uid}
        await self.identity_writer.update(**{name: value for name, value in uids.items() if value is not None})

    # -- peers ------------------------------------------------------------------------------------------------------

    async def admit_peer(self, handshake: Handshake) -> HandshakeResult:
        """Decides whether to accept the peer that sent `handshake`.

        An Idle member joins the first cluster that contacts it, and stores the cluster ID durably before it responds.
        Before it stores the ID, it writes a first record (a frame) to its log. A member with a cluster ID therefore
        always has at least one record. If such a member finds its log empty, the log must have been lost. See safety
        rules 10 (membership never blocks votes) and 16 (cluster ID binding).
        """
        driver = self.driver
        if driver is None or driver.halted or self.stopping:
            return HandshakeResult.NOT_READY
        if self._is_removed(handshake.node_id):
            return HandshakeResult.REMOVED
        if self.cluster_id is None and handshake.kind in (HandshakeKind.CONTROL, HandshakeKind.DATA):
            try:
                await self._join(handshake)
            except (RequestError, OutOfSpace) as e:
                log.error("join_failed", cluster_id=handshake.cluster_id, why=str(e))
                return HandshakeResult.NOT_READY
        if self.cluster_id not in (None, handshake.cluster_id):
            return HandshakeResult.WRONG_CLUSTER
        if self.cluster_id is not None:
            # This must happen before any entry of that cluster is applied.
            self.auth.record_switch(handshake.access_at)
        return HandshakeResult.OK

    def _is_removed(self, node_id: NodeId) -> bool:
        """Returns whether the committed configuration has a tombstone for `node_id`.

        See safety rule 10 (membership never blocks votes).
        """
        return self.driver is not None and node_id in self.driver.core.committed_placed.configuration.tombstones

    async def _join(self, handshake: Handshake) -> None:
        """Joins the peer's cluster by storing the cluster ID on disk. Does nothing if the member is in a cluster.

        Raises RequestError or OutOfSpace, in which case the member has not joined.
        """
        while (identity := self.directory.identity).cluster_id is None:
            driver = self.driver
            if driver is None or driver.halted:
                raise RequestError("not_ready", "this member is stopping or being reset")
            await driver.initialize_log()
            changes = {"cluster_id": handshake.cluster_id, "access_at": handshake.access_at}
            with self.auth.joining():
                has_joined = await self.identity_writer.update(identity, **changes)  # False after a concurrent change
                if has_joined:
                    self.auth.record_switch(handshake.access_at)
            if has_joined:
                log.info("cluster_joined", cluster_id=handshake.cluster_id)
                self.notify_changed()

    def _identity(self) -> LocalIdentity:
        identity, settings = self.directory.identity, self.settings
        machine = self.machine
        return LocalIdentity(
            node_id=identity.node_id,
            cluster_id=identity.cluster_id or "",
            peer_url=settings.peer_url,
            ip=settings.advertise_ip,
            version=machine.version,
            machine=machine.name,
            class_version=machine.class_version,
            access_at=self.auth.switched_at,
            scope=settings.effective_scope,
            process_id=self._process_id,
            holds_version=settings.hold_cluster_version,
            holds_class_version=settings.hold_class_version,
        )

    def _measure_lag(self) -> None:
        """Records the delay of the transport's timer. A separate timer would wake an idle member more often."""
        previous, self._ticked_at = self._ticked_at, self.host.monotonic()
        self.metrics.loop_lag.observe(max(0.0, self._ticked_at - previous - self.settings.heartbeat_seconds))
        if self.driver is not None:
            self.driver.note_running(self._ticked_at)

    def _received(self, message: PeerMessage) -> None:
        if self.driver is not None:
            self.driver.receive(message)

    def _connected(self, peer: NodeId) -> None:
        if self.driver is not None:
            self.driver.connected(peer)

    def _disconnected(self, peer: NodeId) -> None:
        if self.driver is not None:
            self.driver.disconnected(peer)

    def _reply_stream_closed(self, peer: NodeId) -> None:
        if self.driver is not None:
            self.driver.reply_stream_closed(peer)

    def _peer_gone(self, peer: NodeId) -> None:
        if self.driver is not None:
            self.driver.peer_gone(peer)

    def _snapshot_file(self, digest: str) -> Path | None:
        return self.driver.data.snapshots.file_for(digest) if self.driver is not None else None

    def _snapshot_served(self, peer: NodeId, digest: str) -> None:
        if self.driver is not None:
            self.driver.data.snapshots.record_transfer(peer, digest)

    def _received_handshake(self, handshake: Handshake) -> None:
        if self.driver is not None:
            self.driver.note_version(handshake)
        self.auth.record_switch(handshake.access_at)
        self.participation.stale = None

    def _rejected_handshake(self, handshake: Handshake) -> None:
        evidence = evidence_in(handshake, self._identity(), has_fixed_name=bool(self.settings.pod_uid))
        if self.cluster_id is None and evidence is not None:
            self.note_cluster(evidence)

    def note_cluster(self, evidence: KnownCluster) -> None:
        """Records that a cluster exists, so that this Idle member does not bootstrap an empty one."""
        self.bootstrap_guard.note(evidence)
        if self.driver is not None and not self.driver.halted and not self.stopping:  # The directory is open.
            self.identity_writer.save_known_cluster(self.bootstrap_guard.known_cluster)

    def _mark_removed(self, reporter: NodeId) -> None:
        if not self.participation.removed:
            self.participation.removed = True
            log.warning("member_removed", told_by=reporter or "the log")
            self.notify_changed()

    def _mark_stale(self, reporter: NodeId) -> None:
        if self.participation.stale is None and self.leader == NOBODY:
            self.participation.stale = (
                f"{reporter} belongs to a different cluster than this member's data directory ({self.cluster_id})"
            )
            log.warning("member_stale", why=self.participation.stale)
            self.notify_changed()

    def _log_duplicate(self, handshake: Handshake) -> None:
        if self.participation.copied_from is not None:  # This is the copy, so the rejected process is the original.
            return
        log.error(
            "member_duplicated",
            member=handshake.node_id,
            one_of_them_at=handshake.peer_url,
            ip=handshake.ip,
            scope=handshake.scope or scope_of(handshake.peer_url) or None,
            remedy="two processes use the same node ID, and this member rejected one of them. One of the two"
            " probably runs on a copy of the other's data directory. Find out which process is the copy, and stop or"
            " detach it. The field one_of_them_at has the URL that the rejected process advertises, but a copy may"
            " advertise the same URL as the original",
        )

    # -- internals --------------------------------------------------------------------------------------------------

    def _disable(self, disabled: Disabled) -> None:
        """Disables the member: it stops voting and counting toward a quorum, but keeps running to report the reason.

        See safety rules 2 (torn tail or corruption) and 34 (mixed versions).
        """
        if self.participation.disabled is None:
            self.participation.disabled = disabled
            log.error("member_disabled", state=disabled.state, why=disabled.why)
            self.identity_writer.save_divergence(self.participation.disabled)
            self.notify_changed()
            if disabled.survives_restart and self.driver is not None:
                self._run_shielded(repair_if_damaged(self, self.driver))


async def _transfer_leadership(driver: Driver, timeout_seconds: float) -> None:
    """Transfers leadership if this member is the leader. Writes that arrive meanwhile go to the next leader.

    The target is the most up-to-date follower. With a transfer, clients wait for one round trip instead of an election
    timeout. The transfer is best effort, and never delays the shutdown beyond its timeout.
    """
    core, settings, now = driver.core, driver.context.settings, driver.now()
    if core.role is not Role.LEADER or driver.halted:
        return
    voters = {member.id for member in core.placed.configuration.voters}
    peers = [
        (peer.id, peer.match, None if peer.contact_at is None else now - peer.contact_at)
        for peer in core.peers.values()
    ]
    target = choose_transfer_target(peers, voters)
    if target is None:
        return
    try:
        core.transfer(target, now)
    except Exception as e:
        log.warning("leadership_not_transferred", why=str(e))
        return
    driver.wake()
    await _wait(driver, lambda: not core.transferring and core.leader != NOBODY, timeout_seconds)
    if core.role is not Role.LEADER:
        # A follower forwards writes to this member until it learns of the new leader, and needs them to be returned.
        await asyncio.sleep(min(2 * settings.heartbeat_seconds, now + timeout_seconds - driver.now()))


async def _finish_writes(driver: Driver, timeout_seconds: float) -> None:
    """Rejects new writes, and waits for the writes in flight."""
    writes = driver.replica.writes
    deadline = driver.now() + timeout_seconds
    await _wait(driver, lambda: not driver.admission.waiting, timeout_seconds / 2)
    writes.draining = True
    await _wait(driver, lambda: not writes.in_flight_bytes, deadline - driver.now())


async def _wait(driver: Driver, is_done: Callable[[], bool], timeout_seconds: float) -> None:
    deadline = driver.now() + timeout_seconds
    while not is_done() and driver.now() < deadline and not driver.halted:  # noqa: ASYNC110
        await asyncio.sleep(HANDOVER_POLL_SECONDS)
