"""Implements elections. An election is a lock whose holder publishes a value. The holder is the election's leader.

A candidate campaigns with `Locks.acquire`, and resigns with `Locks.release`.
"""

from typing import Final, Protocol

from oarlock.kv.commands import Hold, encode, result_number
from oarlock.runtime.errors import RequestError, no_leader
from oarlock.service.auth import check_still_valid, with_current_permissions
from oarlock.service.consensus import Consensus
from oarlock.service.context import RequestContext
from oarlock.service.deadlines import DeadlineExceeded
from oarlock.service.errors import ServiceError, check_ok
from oarlock.service.kv.locks import Locks
from oarlock.service.long_operations import Disconnected, WaitForDisconnect, WaitingClient
from oarlock.service.types import Contender, Freshness, LockResult
from oarlock.service.watch.hub import WatchHub

PROGRESS_SECONDS: Final = 8.0


class Observer(Protocol):
    """A protocol handler's listener for changes of an election's leader. Its methods must not block."""

    @property
    def paused(self) -> bool:
        """True if the client is not reading."""

    def start(self) -> None: ...
    def send_leader(self, revision: int, leader: Contender | None) -> None: ...
    def send_progress(self, revision: int) -> None: ...
    def fail(self, error: RequestError) -> None: ...


class Elections:
    def __init__(self, consensus: Consensus, watches: WatchHub, locks: Locks) -> None:
        self._consensus, self._node, self._watches, self._locks = consensus, consensus.node, watches, locks

    async def leader(self, context: RequestContext, name: bytes, freshness: Freshness) -> Contender:
        queue = await self._locks.queue(context, name, freshness, limit=1)
        if not queue:
            raise ServiceError("not_elected", "this election currently has no leader")
        return queue[0]

    async def proclaim(self, context: RequestContext, name: bytes, token: int, value: bytes) -> LockResult:
        """Changes the value that the election's leader publishes, without giving up leadership."""
        context.caller.check_lock(name)
        result = check_ok(await self._consensus.propose(context, encode(Hold(name, token, 0, value)), grows=True))
        return LockResult(True, token, result_number(result.body), result.revision)

    async def observe(
        self,
        context: RequestContext,
        name: bytes,
        observer: Observer,
        disconnect: WaitForDisconnect,
        heartbeat_seconds: float | None = None,
        *,
        outlasts_outages: bool = False,
    ) -> None:
        """Notifies `observer` of the election's current leader, and then of each change of leader.

        A slow client may miss some changes of leader, but always learns of the latest leader. Unless
        `outlasts_outages` is True, the observation fails when this member cannot reach the Raft leader.

        Once `observer.start` has been called, errors are passed to `observer.fail` instead of being raised.
        """
        context.caller.check_view_lock(name)
        await self._consensus.read_barrier()
        observer.start()
        interval = min(heartbeat_seconds or PROGRESS_SECONDS, PROGRESS_SECONDS)
        with WaitingClient(disconnect) as client:
            try:
                await self._report_leader(context, name, observer, client, interval, outlasts_outages=outlasts_outages)
            except Disconnected:
                return
            except DeadlineExceeded:
                observer.fail(no_leader())
            except RequestError as error:
                observer.fail(error)

    async def _report_leader(
        self,
        context: RequestContext,
        name: bytes,
        observer: Observer,
        client: WaitingClient,
        interval: float,
        *,
        outlasts_outages: bool,
    ) -> None:
        node, reported, progress_at = self._node, None, 0.0
        while True:
            context.caller = with_current_permissions(node, context.caller)
            check_still_valid(node, context.caller)
            context.caller.check_view_lock(name)
            with self._watches.next_change(context.usage, name + b"/", prefix=True) as changed:
                leader, now = self._locks.holder(name), node.loop.time()
                is_news = leader != reported or not progress_at
                is_paused = observer.paused or self._watches.token_recheck.is_pending()
                if (is_news or now >= progress_at) and not is_paused:
                    if is_news:
                        observer.send_leader(node.revision, leader)
                    else:
                        observer.send_progress(node.revision)
                    reported, progress_at = leader, now + interval
                has_changed = await client.wait(changed, progress_at if progress_at > now else now + interval)
            # The lack of changes may mean that this member is cut off from the Raft leader.
            if not has_changed and not outlasts_outages:
                await self._consensus.read_barrier()
