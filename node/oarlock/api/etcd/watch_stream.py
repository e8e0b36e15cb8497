"""Implements etcd's Watch service, which serves the requests of each stream in the order of their arrival.

The order matters because etcd's Go client matches `created` responses to its requests by their order.

If the client reconnects after a progress response, it resumes its watchers after the revision in that response. A
revision that is too high would make the client miss events. The revision therefore always comes from the watch hub,
which knows what has been sent (safety rule 42, watch progress).
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from typing import Final, NamedTuple

from oarlock.api.etcd.errors import to_status
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.request import Procedure, Rpc
from oarlock.api.etcd.watch_output import WatchOutput
from oarlock.api.etcd.watch_subscriber import EtcdSubscriber
from oarlock.api.rpc import RpcError
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv.key_ranges import NO_END, ONE_KEY
from oarlock.kv.reads import history
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.service.errors import WatchCompacted
from oarlock.service.store import Store
from oarlock.service.watch.sender import must_read_again, read_again_error
from oarlock.service.watch.watchers import Watcher, WatchRequest

NO_WATCH_ID: Final = -1  # the ID in a rejection, and in a progress response for all watchers of the stream
MAX_COMPACTED_IDS: Final = 1024
RECENT_REVISIONS: Final = 1000  # These revisions are unlikely to be compacted while a client reconnects.
FINAL_PROGRESS_SECONDS: Final = 5.0  # A client that does not read delays the end of its stream by at most this long.
RECHECK_SECONDS: Final = 0.1

_REJECTIONS: Final = frozenset({"forbidden", "overloaded"})  # These errors concern only the new watcher.


class WatchService:
    def __init__(self, store: Store, headers: Headers) -> None:
        self._store, self._headers = store, headers

    def procedures(self) -> list[Procedure]:
        return [Procedure("/etcdserverpb.Watch/Watch", pb.WatchRequest, self.watch, kind=Kind.STREAM, reject=_reject)]

    async def watch(self, rpc: Rpc, request: pb.WatchRequest) -> None:
        await WatchStream(rpc, self._store, self._headers).run()


class _Watch(NamedTuple):
    watcher: Watcher
    subscriber: EtcdSubscriber


class WatchStream:
    def __init__(self, rpc: Rpc, store: Store, headers: Headers) -> None:
        self._rpc, self._hub, self._consensus = rpc, store.watches, store.consensus
        self.node, self.headers = store.consensus.node, headers
        self.output = WatchOutput(rpc.call, rpc.context.usage.account)
        self._stream = self._hub.open_stream(rpc.context)
        self._watches: dict[int, _Watch] = {}
        self._notified: dict[int, _Watch] = {}  # the watches that asked for periodic progress
        self._compacted: dict[int, None] = {}  # As in etcd, these IDs stay in use until the client cancels them.
        self._next_id = 0
        self._periodic_progress: asyncio.Task[None] | None = None

    async def run(self) -> None:
        """Serves the stream until it ends. The watches continue after the client has sent its last request."""
        self._rpc.when_writable(self.output.on_writable)
        requests = asyncio.create_task(self._serve_requests())
        try:
            await self._rpc.until_closing()
            if (error := self._rpc.closing) is not None and not self._rpc.call.ended:
                requests.cancel()
                finish = self._prevent_resuming if must_read_again(self.node, error) else self._send_final_progress
                with contextlib.suppress(TimeoutError):
                    await asyncio.wait_for(finish(), FINAL_PROGRESS_SECONDS)
                self._rpc.set_exception(error)
        finally:
            requests.cancel()
            if self._periodic_progress is not None:
                self._periodic_progress.cancel()
            self.output.on_resume = None
            self.node.scheduler.for_each(self._stream.flow, list(self._watches), self._close)

    def abort(self, error: Exception) -> None:
        """Ends the stream with `error`. The watches stay open until `run` closes them, but they send nothing more.

        After damage, `run` first cancels each watch.
        """
        if isinstance(error, RequestError) and must_read_again(self.node, error):
            self._rpc.close_soon(error)
        else:
            self._rpc.set_exception(error)

    async def _prevent_resuming(self) -> None:
        """Cancels every watch as compacted, so that the client reads its keys again.

        This does not wait for a stalled client, because each response needs less memory than the watcher that it ends.
        """
        for watch_id in list(self._watches):
            await self._take_turn()
            if watch := self._watches.get(watch_id):
                watch.subscriber.fail(read_again_error(watch.watcher))

    async def _take_turn(self) -> None:
        """Makes the code up to the task's next suspension count toward the stream's share of time."""
        if not self.node.scheduler.has_time():
            await self.node.scheduler.turn(self._stream.flow)

    async def _serve_requests(self) -> None:
        try:
            async for request in self._rpc.requests():
                await self._take_turn()
                kind = request.WhichOneof("request_union")
                if kind == "create_request":
                    await self._create(request.create_request)
                elif kind == "cancel_request":
                    await self._cancel(request.cancel_request.watch_id)
                elif kind == "progress_request":
                    await self._report_progress()
                del request  # An idle stream must not keep a request with a huge key.
                await self.output.wait_for_client()
        except Exception as error:
            if error is not self._rpc.closing:
                self.abort(error)

    # -- creating and canceling -------------------------------------------------------------------------------------

    async def _create(self, request: pb.WatchCreateRequest) -> None:
        while self._hub.token_recheck.is_pending():  # noqa: ASYNC110
            await asyncio.sleep(RECHECK_SECONDS)
        await self._consensus.wait_for_revision(self.headers.highest_revision)
        await self._take_turn()
        row = self.node.load.row_of(self._stream.flow[1], request.key)
        row.requests += 1
        if reason := self._reason_to_reject(request):
            row.errors += 1
            self._respond(NO_WATCH_ID, created=True, canceled=True, reason=reason)
            return
        watch_id = request.watch_id or self._unused_id()
        subscriber = EtcdSubscriber(self, watch_id, request)
        try:
            watcher = self._hub.watch(self._rpc.context, _watch_request(request), subscriber, self._stream)
        except WatchCompacted as error:
            subscriber.start()
            self.on_compacted(watch_id, error)
        except RequestError as error:
            if error.code not in _REJECTIONS:
                raise
            row.errors += 1
            self._respond(NO_WATCH_ID, created=True, canceled=True, reason=_status_text(error))
            return
        else:
            subscriber.revision_without_previous = request.start_revision if watcher.starts_at_floor else 0
            self._watches[watch_id] = _Watch(watcher, subscriber)
            if request.progress_notify:
                self._notified[watch_id] = self._watches[watch_id]
                self._periodic_progress = self._periodic_progress or asyncio.create_task(self._notify_periodically())
        if not request.watch_id:
            self._next_id = watch_id + 1

    def _reason_to_reject(self, request: pb.WatchCreateRequest) -> str:
        if request.start_revision < 0:
            return "etcdserver: mvcc: required revision has been compacted"
        if request.range_end not in (ONE_KEY, NO_END) and request.range_end <= request.key:
            return "mvcc: watcher range is empty"
        if request.watch_id == NO_WATCH_ID:
            return "oarlock: the watch ID -1 is reserved for responses that concern the whole stream"
        if request.watch_id and self._is_in_use(request.watch_id):
            return "mvcc: duplicate watch ID provided on the WatchStream"
        return ""

    def _is_in_use(self, watch_id: int) -> bool:
        return watch_id in self._watches or watch_id in self._compacted

    def _unused_id(self) -> int:
        while self._is_in_use(self._next_id):
            self._next_id += 1
        return self._next_id

    async def _cancel(self, watch_id: int) -> None:
        """Cancels a watcher. As in etcd, a request to cancel an unknown watcher gets no response."""
        if watch_id in self._watches:
            self._watches[watch_id].watcher.closes_after_revision = True
            await self._watches[watch_id].subscriber.complete_response()
        if self._is_in_use(watch_id):
            self._close(watch_id)
            self._compacted.pop(watch_id, None)
            self._respond(watch_id, canceled=True)

    def on_compacted(self, watch_id: int, error: WatchCompacted) -> None:
        self._close(watch_id)
        self._compacted[watch_id] = None
        if len(self._compacted) > MAX_COMPACTED_IDS:
            del self._compacted[next(iter(self._compacted))]
        self._respond(watch_id, canceled=True, compact_revision=error.first_revision)

    def _close(self, watch_id: int) -> None:
        self._notified.pop(watch_id, None)
        if watch := self._watches.pop(watch_id, None):
            self._hub.close(watch.watcher)
            watch.subscriber.close()

    def _respond(
        self, watch_id: int, *, canceled: bool, created: bool = False, reason: str = "", compact_revision: int = 0
    ) -> None:
        response = pb.WatchResponse(
            header=self.headers.of(self.node.revision),
            watch_id=watch_id,
            created=created,
            canceled=canceled,
            cancel_reason=reason,
            compact_revision=compact_revision,
        )
        self.output.send_control(response.SerializeToString())

    # -- progress ---------------------------------------------------------------------------------------------------

    async def _report_progress(self) -> None:
        """Responds to a progress request.

        If a watcher is catching up, the request gets no response, and the client has to ask again.
        """
        await self._consensus.wait_for_revision(self.headers.highest_revision)
        if not self._hub.token_recheck.is_pending():
            await self._stream.report_progress(self._send_progress)

    def _send_progress(self, revision: int) -> None:
        response = pb.WatchResponse(header=self.headers.of(revision), watch_id=NO_WATCH_ID)
        self.output.send_control(response.SerializeToString())

    async def _notify_periodically(self) -> None:
        while self._notified:
            await asyncio.sleep(self.node.settings.watch_progress_seconds)
            await self._notify_idle()
        self._periodic_progress = None

    async def _notify_idle(self) -> None:
        """Sends the periodic progress notifications.

        As in etcd, a watcher gets no notification if it received events during the last progress interval.
        """

        def was_idle(watch_id: int, subscriber: EtcdSubscriber) -> bool:
            sent_events, subscriber.sent_events = subscriber.sent_events, False
            return watch_id in self._notified and not sent_events

        await self._notify(self._notified, was_idle)

    async def _send_final_progress(self) -> None:
        """Lets idle watchers resume on another member, even if their last event has been compacted.

        Some applications expect events in every response. A watcher that did not ask for progress notifications
        therefore gets one only if its last event is compacted, or so old that it may be compacted soon.
        """
        driver = self.node.driver
        if driver is None or driver.halted or driver.state.integrity.damaged:
            return
        with driver.environment.reader() as trees:
            at_risk_revision = max(history.compact_revision(trees), self.node.revision - RECENT_REVISIONS)
        await self._notify(
            self._watches,
            lambda watch_id, subscriber: watch_id in self._notified or subscriber.delivered + 1 < at_risk_revision,
        )

    async def _notify(self, watch_ids: Iterable[int], is_due: Callable[[int, EtcdSubscriber], bool]) -> None:
        """Sends a progress notification to each watcher that is due and up to date, as fast as the client reads."""
        for watch_id in list(watch_ids):
            await self._take_turn()
            watch = self._watches.get(watch_id)
            if watch is None or not is_due(watch_id, watch.subscriber):
                continue
            await self.output.wait_for_client()
            revision = None if self._hub.token_recheck.is_pending() else self._stream.progress_of(watch.watcher)
            if revision is not None:
                watch.subscriber.send_progress(revision)


def _watch_request(request: pb.WatchCreateRequest) -> WatchRequest:
    return WatchRequest(
        key=request.key or b"\0",
        end=request.range_end,
        start_revision=request.start_revision or None,
        puts=pb.WatchCreateRequest.NOPUT not in request.filters,
        deletes=pb.WatchCreateRequest.NODELETE not in request.filters,
        heartbeats=False,
    )


def _reject(request: pb.WatchRequest, error: RpcError) -> bytes | None:
    """Responds to a client without valid credentials. jetcd logs in again only after this response.

    The header is empty, because such a client must not even learn the revision.
    """
    if not request.HasField("create_request"):
        return None
    response = pb.WatchResponse(
        header=pb.ResponseHeader(), watch_id=NO_WATCH_ID, created=True, canceled=True, cancel_reason=_status_text(error)
    )
    return response.SerializeToString()


def _status_text(error: RequestError | RpcError) -> str:
    """Formats an error as Go formats a gRPC status, because etcd's clients compare this text."""
    status = to_status(error)
    return f"rpc error: code = {status.code.name.title().replace('_', '')} desc = {status.message}"
