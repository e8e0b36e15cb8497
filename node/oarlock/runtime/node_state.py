"""Holds a member's in-memory state, and defines the read operations that need only that state.

The state is split into parts, grouped by the code that changes them. A function can then be given only the part that it
needs. `Node` extends the class `NodeState` with the member's lifecycle.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from oarlock.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.machine.interface import StateMachine
from oarlock.peers.tokens import ClusterTokens
from oarlock.peers.transport import Transport
from oarlock.raft.types import NOBODY, NodeId
from oarlock.runtime.auth_gate import AuthGate
from oarlock.runtime.client_drain import ClientDrain
from oarlock.runtime.cold_reads import ColdReads, PageLoader
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import DamagedState, Disabled, RequestError
from oarlock.runtime.identity_writer import IdentityWriter
from oarlock.runtime.injected_dependencies import Host
from oarlock.runtime.metrics import Counters
from oarlock.runtime.pins import Pins
from oarlock.runtime.queries.runner import QueryRunner
from oarlock.runtime.replica.types import ReadWaiter
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.sharing.load import LoadTable
from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.startup.data_origin import foreign_origin
from oarlock.runtime.startup.log_summary import LogSummary
from oarlock.storage.directory import DataDirectory
from oarlock.storage.quarantine import Quarantine
from oarlock.tls import Credentials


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
class DiskUsage:
    """The disk usage that housekeeping last measured."""

    free_bytes: int
    wal_bytes: int = 0
    quarantines: tuple[Quarantine, ...] = ()
    quarantines_known: bool = False
    # the node ID, the applied index and the time of the last routine check of the ballast and the quarantines
    files_checked_for: tuple[NodeId, int] | None = None
    files_checked_at: float = 0.0


@dataclass(slots=True)
class ReportedProblems:
    """The problems that housekeeping has already logged, so that it does not log them again every second."""

    divergence: frozenset[tuple[NodeId, bool]] = frozenset()  # (node ID, whether its state is known to be wrong)
    failures: dict[str, str] = field(default_factory=dict)  # the errors of the last round, by task
    failed_migration: int = 0  # the version of a user-defined state machine whose trial migration failed
    has_limited_history: bool = False  # True after `history_limited` has been logged, until the limit ends.
    has_retired_calls: bool = False  # True once this process has logged `old_calls_retired`.
    # This counts the consecutive housekeeping rounds in which the state hash comparison has delayed the next cluster
    # version.
    delayed_rounds: int = 0


@dataclass(slots=True)
class AdminOperations:
    """The locks that keep conflicting admin operations from running at the same time."""

    lifecycle: asyncio.Lock = field(default_factory=asyncio.Lock)  # stop, reset, freeze, and starting a new cluster
    bootstrapping: asyncio.Lock = field(default_factory=asyncio.Lock)
    restoring: asyncio.Lock = field(default_factory=asyncio.Lock)  # receiving or restoring a backup
    received_digest: str = ""  # the digest of the uploaded backup


class NodeState:
    """The in-memory state of a member.

    The subclass `Node` creates `transport`. `driver` exists only while the member participates.
    """

    transport: Transport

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
        self.participation = Participation(identity.node_id, copied_from=foreign_origin(identity, settings))
        self.disk = DiskUsage(directory.free_bytes())
        self.reported = ReportedProblems()
        self.admin = AdminOperations()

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
        return driver.environment.revision, (term_and_leader[0], NOBODY) if driver.halted else term_and_leader, member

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
        return self.driver is not None and self.driver.maintain(self.pins.lowest)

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
        if driver is None or driver.halted:
            why = "this member is starting or stopping; use another member, or try again shortly"
            raise RequestError("not_ready", why, retry_after_seconds=1.0)
        if self.directory.identity.cluster_id is None:
            raise RequestError(
                "idle", "this member does not belong to a cluster yet; bootstrap it, or add it to a cluster"
            )
        if driver.integrity.is_unusable:
            raise DamagedState(driver.integrity.explanation)
        return driver

    def fatal(self, why: str) -> None:
        log.critical("fatal", why=why)
        self._on_fatal(why)

    def notify_changed(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()
