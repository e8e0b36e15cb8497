"""Assembles a member. The API layer accesses the member through the class `Node`.

A `Node` responds to probes and status requests as soon as it starts, and it participates in the cluster while its
`Lifecycle` is in the stage RUNNING. If a request cannot be served, the `Node` raises a RequestError, which states
whether a write may have been applied.
"""

import asyncio
import functools
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import BinaryIO

from oarlock.base.event_logging import log
from oarlock.cluster.request_limits import MIN_MEMORY_LIMIT_BYTES
from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.machine.command import MEMBER, Command, Result
from oarlock.machine.environment import Environment
from oarlock.machine.interface import StateMachine
from oarlock.peers.tokens import ClusterTokens
from oarlock.raft.types import NOBODY, Member, NodeId, SnapshotMeta
from oarlock.runtime.admin import cluster_operations, force_new_cluster
from oarlock.runtime.admin.divergence_check import repair_if_damaged
from oarlock.runtime.admin.freeze import FreezeResult, freeze, unfreeze, wait_until_frozen
from oarlock.runtime.admin.reset import reset
from oarlock.runtime.admin.restore import RestoreSource, receive_backup, restore_cluster
from oarlock.runtime.bootstrap_guard import BootstrapGuard
from oarlock.runtime.clients.cold_reads import ColdReads, PageLoader
from oarlock.runtime.clients.pins import Pins
from oarlock.runtime.custom.queries.runner import QueryRunner
from oarlock.runtime.custom.user_threads import UserThreads
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import RequestError, disk_error, no_leader
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.housekeeping import Housekeeping
from oarlock.runtime.identity_writer import IdentityWriter
from oarlock.runtime.lifecycle.client_gate import ADMIN_DRAIN, OWN_DRAIN, ClientDrain, ClientGate
from oarlock.runtime.lifecycle.owner import Lifecycle, LifecycleCallbacks
from oarlock.runtime.lifecycle.participation import Participation
from oarlock.runtime.lifecycle.parts import Parts
from oarlock.runtime.memory_sizes import capacity_for
from oarlock.runtime.metrics import Counters
from oarlock.runtime.peer_events import PeerEvents, note_cluster
from oarlock.runtime.replacement.defragmenter import Defragmented
from oarlock.runtime.replica.types import ReadWaiter, ResultWaiter
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.capacity import Capacity
from oarlock.runtime.sharing.load import LoadTable
from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.runtime.state import result_check
from oarlock.runtime.state.disk_usage import DiskUsage
from oarlock.runtime.status import NodeStatus, is_ready, status_of
from oarlock.storage.directory import DataDirectory
from oarlock.storage.identity import KnownCluster, RestoreRecord
from oarlock.tls import Credentials


class Node:
    """A running member. Create it with `await Node.start(...)`."""

    def __init__(
        self,
        settings: NodeSettings,
        machine: StateMachine,
        directory: DataDirectory,
        on_fatal: Callable[[str], None],
        host: Host,
        user_threads: UserThreads,
    ) -> None:
        self.host = host
        self.settings = settings
        self.machine = machine
        self.directory = directory
        self.loop = asyncio.get_running_loop()
        self.metrics = Counters()
        self.scheduler = Scheduler(self.loop, host.work_clock, self.metrics, host.run_threads)
        self.memory = MemoryBudget(settings.request_memory_bytes, settings.admission_seconds)
        self.capacity = Capacity(self.memory, capacity_for(settings.memory_limit_bytes))
        self.load = LoadTable(self.metrics, host.wall_ms)
        self.tokens = ClusterTokens(settings.token, *settings.accepted_tokens)
        self.credentials: Credentials | None = None  # for TLS
        self.on_applied: list[Callable[[], None]] = []  # see `subscribe`
        self.bootstrap_guard = BootstrapGuard(directory, settings, host.monotonic)

        identity_writer = IdentityWriter(directory, settings.effective_scope)
        disk = DiskUsage(directory)
        parts = Parts(
            settings,
            machine,
            directory,
            host,
            user_threads,
            self.metrics,
            self.scheduler,
            identity_writer,
            self.bootstrap_guard,
            disk,
        )
        callbacks = LifecycleCallbacks(
            applied=self.on_applied,
            changed=self._on_changed,
            opened=lambda: self.housekeeping.finish_bootstrap(),
            housekeeping=lambda: self.housekeeping.run(),
            diverged=lambda driver: repair_if_damaged(self.lifecycle, driver),
            restarted=lambda: self.housekeeping.forget_data(),
            closing=lambda: self.queries.close(),
            fatal=on_fatal,
        )
        self.lifecycle: Lifecycle = Lifecycle(parts, callbacks, lambda owner: PeerEvents(owner, self.tokens).transport)
        self.auth, self.transport = self.lifecycle.auth, self.lifecycle.transport
        self.active_driver = self.lifecycle.active_driver

        self.drain = ClientDrain(self.loop, self.lifecycle.notify_changed)
        self.clients = ClientGate(self.lifecycle, self.drain)
        self.pins = Pins(lambda: self.active_driver().environment, host.monotonic)
        self.cold_reads = ColdReads(host, PageLoader(self.pins.environment, self.metrics))
        self.queries: QueryRunner = QueryRunner(
            user_threads.queries, self.scheduler, self.metrics, self.pins.environment, settings.query_timeout_seconds
        )
        self.housekeeping: Housekeeping = Housekeeping(self.lifecycle, self.pins)

    # -- state ------------------------------------------------------------------------------------------------------

    @property
    def driver(self) -> Driver | None:
        return self.lifecycle.driver

    @property
    def participation(self) -> Participation:
        return self.lifecycle.participation

    @property
    def stopping(self) -> bool:
        return self.lifecycle.stopping

    @property
    def changed(self) -> asyncio.Event:
        """The event that the next change of the leader, the configuration or the state will set."""
        return self.lifecycle.changed

    @property
    def term(self) -> int:
        driver = self.lifecycle.driver
        return driver.replica.core.term if driver is not None else 0

    @property
    def leader(self) -> NodeId:
        driver = self.lifecycle.driver
        return driver.core.leader if driver is not None and not driver.halted else NOBODY

    @property
    def revision(self) -> int:
        driver = self.lifecycle.driver
        return driver.environment.revision if driver is not None else 0

    @property
    def position(self) -> tuple[int, tuple[int, NodeId], NodeId]:
        """The tuple (revision, (term, leader ID), this member's node ID). Every response reports these values."""
        driver, member = self.lifecycle.driver, self.directory.identity.node_id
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

    # -- lifecycle --------------------------------------------------------------------------------------------------

    @classmethod
    async def start(
        cls,
        settings: NodeSettings,
        machine: StateMachine,
        on_fatal: Callable[[str], None],
        host: Host | None = None,
        user_threads: UserThreads | None = None,
    ) -> Node:
        """Opens the data directory and starts crash recovery in the background.

        Raises a storage error with an explanation if this member cannot use the directory. A program whose
        directory can come from an earlier release must call `check_upgrade` first.

        `on_fatal` is called when the process should exit. If it returns, the member only reports its failure from then
        on. See safety rule 5 (disk failures and full disks).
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
        node = cls(settings, machine, directory, on_fatal, host, user_threads or UserThreads())
        node.lifecycle.start()
        return node

    def _on_changed(self) -> None:
        running = self.lifecycle.running_driver
        drains = running is not None and running.impairment.drains
        if drains != (OWN_DRAIN in self.drain.owners):
            self.drain.request(0, None if drains else 0, OWN_DRAIN)
        self.clients.refresh()
        if self.drain.has_started and self.driver is not None and self.driver.execution is not None:
            self.driver.execution.tickets.wake_all()  # The waiting commands must move to another member too.

    async def prepare_stop(self) -> None:
        """Fails the readiness probe and transfers leadership. The member continues to serve every request."""
        await self.lifecycle.prepare_stop()

    async def stop(self) -> None:
        """Shuts the member down cleanly.

        This transfers leadership, completes all pending requests, flushes the log and takes a last checkpoint.
        """
        if self.stopping:
            return
        await self.lifecycle.stop()
        self.cold_reads.loader.close()
        log.info("member_stopped", node_id=self.node_id)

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
        if (driver := self.lifecycle.driver) is not None:
            driver.apply_now()

    def subscribe(self, callback: Callable[[], None]) -> None:
        """Calls `callback` whenever entries have been applied, until `unsubscribe`.

        A follower with a subscriber learns of each commit and applies it at once (safety rule 62, commit notices).
        """
        self.on_applied.append(callback)
        if len(self.on_applied) == 1 and (driver := self.lifecycle.driver) is not None:
            driver.note_subscribers()

    def unsubscribe(self, callback: Callable[[], None]) -> None:
        self.on_applied.remove(callback)
        if not self.on_applied and (driver := self.lifecycle.driver) is not None:
            driver.note_subscribers()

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
        return self.drain.stage == "none" and is_ready(self.lifecycle)

    def status(self) -> NodeStatus:
        return status_of(self.lifecycle)

    # -- admin operations -------------------------------------------------------------------------------------------

    async def bootstrap(
        self,
        request_id: str,
        cluster_id: str,
        min_voters: int,
        *,
        force_empty: bool = False,
        authentication: bool | None = None,
    ) -> str:
        return await cluster_operations.bootstrap(
            self.lifecycle, request_id, cluster_id, min_voters, force_empty=force_empty, authentication=authentication
        )

    async def receive_backup(self, digest: str, size_bytes: int, parts: AsyncIterator[bytes]) -> None:
        await receive_backup(self.lifecycle, digest, size_bytes, parts)

    async def restore(
        self, request_id: str, cluster_id: str, min_voters: int, backup: RestoreSource
    ) -> tuple[str, RestoreRecord]:
        return await self.lifecycle.run_shielded(
            restore_cluster(self.lifecycle, request_id, cluster_id, min_voters, backup)
        )

    async def change_configuration(
        self, voters: Sequence[Member], learners: Sequence[Member], if_config: str, timeout_seconds: float
    ) -> str:
        return await cluster_operations.change_configuration(
            self.lifecycle, voters, learners, if_config, timeout_seconds, self.credentials
        )

    async def transfer(
        self, target: NodeId, timeout_seconds: float, reason: str = TransferReason.REQUEST
    ) -> tuple[NodeId, int]:
        return await cluster_operations.transfer(self.lifecycle, target, timeout_seconds, reason)

    def drain_clients(
        self, node_id: NodeId, delay_seconds: float, ttl_seconds: float, owner: str = ADMIN_DRAIN
    ) -> None:
        if node_id != self.node_id:
            raise RequestError("wrong_node", f"this member is {self.node_id}, not {node_id}", retryable=False)
        self.drain.request(delay_seconds, ttl_seconds, owner)

    async def barrier(self, timeout_seconds: float) -> tuple[int, int]:
        """Waits until this member has applied every entry that was committed before the call.

        Returns the index and term of the applied state. Raises RequestError.
        """
        try:
            async with asyncio.timeout(timeout_seconds):
                await self.read()
        except TimeoutError:
            raise no_leader("timed out while waiting for a quorum to confirm the leader") from None
        applied = self.environment.applied
        return applied.index, applied.term

    async def defragment(self) -> Defragmented:
        """Replaces the state file by a compact copy. The work continues if the caller is canceled."""
        return await self.active_driver().data.defragmenter.run(self.pins)

    async def clear_alarm(self) -> bool:
        """Clears the alarm of a repair that changed results. Returns False if there was no alarm."""
        try:
            was_raised = await asyncio.to_thread(result_check.clear_alarm, self.directory)
        except OSError as error:
            raise disk_error("the alarm could not be cleared", error) from error
        self.lifecycle.notify_changed()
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
        # A drain ends with the node ID for which it was requested.
        return await self.lifecycle.run_shielded(
            reset(self.lifecycle, request_id, node_id, recovered_as, self.drain.cancel)
        )

    async def freeze(self, request_id: str, cluster_id: str, survivor: NodeId | None = None) -> FreezeResult:
        was_frozen = await self.lifecycle.run_shielded(freeze(self.lifecycle, request_id, cluster_id, survivor))
        return await wait_until_frozen(self.lifecycle, request_id, was_frozen=was_frozen)

    async def unfreeze(self, request_id: str) -> None:
        await self.lifecycle.run_shielded(unfreeze(self.lifecycle, request_id))

    async def recover_cluster(
        self, request_id: str, cluster_id: str, min_voters: int, jump: RevisionJump = DEFAULT_JUMP
    ) -> force_new_cluster.NewCluster:
        return await self.lifecycle.run_shielded(
            force_new_cluster.recover_cluster(self.lifecycle, request_id, cluster_id, min_voters, jump)
        )

    async def record_uids(self, pod_uid: str | None, volume_uid: str | None) -> None:
        uids = {"pod_uid": pod_uid, "volume_uid": volume_uid}
        known = {name: value for name, value in uids.items() if value is not None}
        await self.lifecycle.parts.identity_writer.update(**known)

    def note_cluster(self, evidence: KnownCluster) -> None:
        note_cluster(self.lifecycle, evidence)
