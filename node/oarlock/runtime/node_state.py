"""What the parts of a member share: its directory, its driver, and what is known of it.

Nothing here decides: `joining`, `admin`, `resetting` and `housekeeping` do, and `node` puts them together.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Mapping

import msgspec

from oarlock.logs import log
from oarlock.machine.auth import AuthState
from oarlock.machine.environment import Environment
from oarlock.machine.protocol import Machine
from oarlock.peers.tokens import Tokens
from oarlock.peers.transport import Transport
from oarlock.raft.types import NOBODY, NodeId
from oarlock.runtime.driver import Driver
from oarlock.runtime.errors import Disabled, RequestError, disk_error
from oarlock.runtime.host import Host
from oarlock.runtime.metrics import Counters
from oarlock.runtime.replica.types import ReadWaiter
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.startup.frozen_log import Held
from oarlock.runtime.startup.origin import foreign_origin
from oarlock.storage.directory import DataDirectory
from oarlock.storage.identity import Identity
from oarlock.storage.quarantine import Quarantine
from oarlock.tls import Credentials


class Shared:
    """`transport` is there once `Node` has made it."""

    transport: Transport

    def __init__(
        self,
        settings: NodeSettings,
        machine: Machine,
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
        self.driver: Driver | None = None
        self.broken: Disabled | None = None
        self.held: Held | None = None  # what is in the log of a frozen or copied member, once that has been read
        self.copied_from = foreign_origin(directory.identity, settings)  # see `copies`
        self.examined_id = directory.identity.node_id  # the node id whose data `copied_from` describes
        self.stale: str | None = None
        self.removed = False
        self.alarmed: frozenset[tuple[NodeId, bool]] = frozenset()  # whose divergence has been told, and is it judged
        self.housekeeping_failures: dict[str, str] = {}  # of the last round
        self.failed_migration = 0  # the version of a user's machine to which the state cannot be brought
        self.stopping = False
        self.free_bytes = directory.free_bytes()
        self.wal_bytes = 0
        self.quarantines: tuple[Quarantine, ...] = ()  # as the last round of housekeeping found them,
        self.quarantines_known = False  # if there was one
        self.changed = asyncio.Event()  # set and replaced whenever leader, configuration or state moves
        self.on_applied: list[Callable[[], None]] = []  # called after each time that the state has moved
        self.access = AuthState()  # what `guarding` has found out about it; another object with every change
        self.access_at = directory.identity.access_at
        self.joining = 0  # attempts to join a cluster that are under way; see `guarding.joining`
        self.credentials: Credentials | None = None  # with which it speaks TLS
        self.tokens = Tokens(settings.token, *settings.accepted_tokens)
        self.life = asyncio.Lock()  # one at a time of: reset, stop
        self.bootstrapping = asyncio.Lock()
        self.restoring = asyncio.Lock()  # whoever receives a backup, or begins a cluster with it
        self.received = ""  # digest of the backup that is here
        self.amending = asyncio.Lock()  # whoever writes the identity
        self._on_fatal = on_fatal
        self.remembering: asyncio.Task[None] | None = None
        self.noting: asyncio.Task[None] | None = None

    @property
    def term(self) -> int:
        return self.driver.core.term if self.driver is not None else 0

    @property
    def leader(self) -> NodeId:
        return self.driver.core.leader if self.driver is not None and not self.driver.halted else NOBODY

    @property
    def revision(self) -> int:
        return self.driver.environment.revision if self.driver is not None else 0

    @property
    def standing(self) -> tuple[int, tuple[int, NodeId], NodeId]:
        """What every answer tells: revision, term and leader, this member."""
        driver, member = self.driver, self.directory.identity.node_id
        if driver is None:
            return 0, (0, NOBODY), member
        place = driver.replica.core.place
        return driver.environment.revision, (place[0], NOBODY) if driver.halted else place, member

    def read(self) -> asyncio.Future[int]:
        """Resolves with the applied index once `environment` may answer a linearizable read that began now."""
        future: asyncio.Future[int] = self.loop.create_future()
        try:
            self.read_for(future)
        except RequestError as e:
            future.set_exception(e)
        return future

    def read_for(self, waiter: ReadWaiter) -> None:
        """`waiter` gets the applied index, or a RequestError. Raises RequestError, and then it hears nothing."""
        self.metrics.reads += 1
        self.working().read(waiter)

    def apply_now(self) -> None:
        """Somebody reads, or waits for what is committed and not applied yet."""
        if self.driver is not None:
            self.driver.apply_now()

    @property
    def environment(self) -> Environment:
        """For reads within one turn of the loop. Raises RequestError while there is none."""
        return self.working().environment

    @property
    def node_id(self) -> NodeId:
        return self.directory.identity.node_id

    @property
    def cluster_id(self) -> str | None:
        return self.directory.identity.cluster_id

    def working(self) -> Driver:
        driver = self.driver
        if self.broken is not None:
            raise self.broken.refusal
        if self.removed:
            raise RequestError("removed", "this member was removed from the cluster: use another one")
        if driver is None or driver.halted:
            why = "this member is starting or stopping: use another one, or try again shortly"
            raise RequestError("not_ready", why, retry_after_seconds=1.0)
        if self.directory.identity.cluster_id is None:
            raise RequestError("idle", "this member belongs to no cluster yet: bootstrap it, or add it to one")
        return driver

    # -- what is noted on the disk -------------------------------------------------------------------------------------

    async def amend_identity(self, expected: Identity | None = None, /, **changes: object) -> bool:
        """Durable when it returns. One at a time, so that none undoes another. False, and nothing is changed, if the
        identity is not `expected` any more. Raises RequestError where the disk refuses."""
        try:
            return await self._amend(expected, changes)
        except OSError as e:
            raise disk_error("the identity could not be written", e) from e

    async def _amend(self, expected: Identity | None, changes: Mapping[str, object]) -> bool:
        async with self.amending:
            identity = self.directory.identity
            if expected is not None and identity != expected:
                return False
            changed = msgspec.structs.replace(identity, **changes)
            if identity.cluster_id is None and changed.cluster_id is not None:  # by a join, bootstrap or restore
                changed = msgspec.structs.replace(changed, scope=self.settings.effective_scope or None)
            if changed != identity:
                await asyncio.to_thread(self.directory.save, changed)
            return True

    def remember(self) -> None:
        """A state that has gone astray looks sound to the next start: that one must know (rule 26). Asked again until
        it is noted."""
        noted = self.directory.identity.diverged is not None
        under_way = self.remembering is not None and not self.remembering.done()
        if self.broken is not None and self.broken.lasting and not noted and not under_way:
            self.remembering = asyncio.create_task(self._remember(self.broken.why))

    def note_alike(self, alike: bool | None) -> None:
        """Were all states alike as long as this member was one (rule 26)? For the day on which its data is set aside,
        perhaps by a later process. Asked again until it is noted; a reset waits for it, or the old id would return."""
        noted = self.removed or self.directory.identity.states_alike is alike
        if not noted and (self.noting is None or self.noting.done()):
            self.noting = asyncio.create_task(self._note_alike(alike))

    async def _note_alike(self, alike: bool | None) -> None:
        with contextlib.suppress(RequestError):  # the next round tries again
            await self.amend_identity(states_alike=alike)

    async def _remember(self, why: str) -> None:
        with contextlib.suppress(OSError):  # it tells itself, below
            await asyncio.to_thread(self.directory.ballast.release)  # nothing is written here any more but this
        try:
            await self.amend_identity(diverged=why)
        except RequestError as e:
            log.error(
                "divergence_not_saved",
                why=e.message,
                remedy="do not restart this member before it is saved: it would participate again",
            )

    # -- news ----------------------------------------------------------------------------------------------------------

    def fatal(self, why: str) -> None:
        log.critical("fatal", why=why)
        self._on_fatal(why)

    def announce(self) -> None:
        self.changed.set()
        self.changed = asyncio.Event()
