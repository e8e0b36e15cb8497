"""Turns the procedures of etcd's API into methods that gRPC and the JSON gateway can call.

The adapter does the work that all procedures share: it parses the request, identifies the caller, waits until the store
can serve etcd's API, and converts exceptions to statuses.
"""

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from oarlock.api.counters import HttpCounts
from oarlock.api.etcd.errors import etcd_error, own_error
from oarlock.api.etcd.headers import Headers
from oarlock.api.etcd.large_txn import check_total_operations
from oarlock.api.etcd.redirects import hold_seconds
from oarlock.api.etcd.request import Procedure, Remainder, Response, Rpc
from oarlock.api.etcd.services import all_procedures
from oarlock.api.http.recording import RequestRecorder
from oarlock.api.limits import Limits
from oarlock.api.rpc import Call, Code, Method, RpcError
from oarlock.cluster.request_limits import DEFAULT_REQUEST_BYTES
from oarlock.etcd_messages import POOL
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.errors import RequestError, no_leader
from oarlock.runtime.lifecycle.client_lifecycle import Kind, Phase
from oarlock.runtime.node import Node
from oarlock.runtime.sharing.memory import REQUEST_COPIES, out_of_memory
from oarlock.runtime.sharing.usage import CALL_BYTES
from oarlock.service.auth import ANONYMOUS, Authenticator, Caller, check_certificate, unknown_certificate
from oarlock.service.consensus import Consensus
from oarlock.service.kv.first_revision import FirstRevision
from oarlock.service.long_operations import Disconnected, run_steps, share_loop
from oarlock.service.store import Store

_BEARER = b"bearer "
_FENCE: Final = b"oarlock-fence"
_IDEMPOTENCY_KEY: Final = b"idempotency-key"
_NODE_AGENT: Final = b"grpc-node-js/"
_LEADERLESS: Final = (Phase.ALONE, Phase.ELECTING, Phase.NO_LEADER)

TICK_SECONDS: Final = 0.1
FIRST_REQUEST_SECONDS: Final = 0.2  # A new stream is not closed for this long, because its request may be in transit.
STREAMS_PER_ITERATION: Final = 64  # Ending a stream wakes its tasks, whose time the scheduler cannot measure.


class EtcdAdapter:
    """The methods of etcd's API on one member. `store` is None if the cluster runs a custom state machine."""

    def __init__(self, consensus: Consensus, store: Store | None, limits: Limits, counts: HttpCounts) -> None:
        self.node, self.deadlines = consensus.node, consensus.deadlines
        errors = frozenset(Code) - {Code.OK}
        self.recorder = RequestRecorder(self.node, counts.rpcs, counts.rpc_seconds, errors, Code.CANCELED)
        self.headers = Headers(self.node)
        self._consensus, self._limits = consensus, limits
        self._callers = Callers(consensus)
        self._first_revision = FirstRevision(consensus)
        self._streams = OpenStreams(self.node)
        counts.open_streams = self._streams.paths
        self._tasks: set[asyncio.Task[None]] = set()
        procedures = all_procedures(consensus, store, self.headers, limits, self._first_revision)
        self.methods: dict[str, Method] = {procedure.path: self._method(procedure) for procedure in procedures}

    def _method(self, procedure: Procedure) -> Method:
        _, service, name = procedure.path.split("/")
        method = POOL.FindServiceByName(service).methods_by_name[name]
        start = partial(self._start, procedure, method.client_streaming or method.server_streaming)
        token_name, expands = self._callers.token_name, procedure.request_type is pb.TxnRequest
        return Method(procedure.path, method.client_streaming, method.server_streaming, start, token_name, expands)

    def _start(self, procedure: Procedure, streams: bool, call: Call, message: bytes) -> None:
        rpc = call.listener = Rpc(self, procedure, call, streams=streams)
        usage = rpc.usage
        usage.request_bytes = len(message)
        try:
            if self.node.auth.has_client_ca:  # Public methods need no token, but they do need a required certificate.
                check_certificate(self.node, call.certificate_name)
            if procedure.writes and usage.request_bytes > self._limits.max_body_bytes:
                raise etcd_error(Code.INVALID_ARGUMENT, "request is too large")
            if procedure.writes and (_FENCE in call.metadata or _IDEMPOTENCY_KEY in call.metadata):
                name = _FENCE if _FENCE in call.metadata else _IDEMPOTENCY_KEY
                reason = f"oarlock: etcd's API does not support the metadata {name.decode()}; use a comparison instead"
                raise own_error(Code.INVALID_ARGUMENT, reason)
            if not usage.account.reserve(needed_bytes := CALL_BYTES + REQUEST_COPIES * usage.request_bytes):
                raise out_of_memory()
            usage.reserved_bytes = needed_bytes
            if usage.request_bytes > DEFAULT_REQUEST_BYTES and procedure.writes:
                self.finish_in_task(rpc, partial(self._handle_large, message))
                return
            request = rpc.parse(message)
            gate = self.node.clients
            is_admitted = gate.is_open or gate.phase() is Phase.SERVING
            if procedure.prepare is not None and is_admitted and self._first_revision.exists:
                caller = self._callers.find(call)
                if caller is not None:
                    rpc.context.caller = caller
                    if caller.name != usage.account.token_name:
                        usage.identify(caller.name)
                    operation = procedure.prepare(rpc, request)
                    if isinstance(operation, bytes):
                        rpc.respond(operation)
                        return
                    if operation is not None:
                        rpc.finish = operation.finish
                        self._consensus.start(operation, rpc)
                        return
        except Exception as error:
            rpc.set_exception(error)
            return
        task = self.finish_in_task(rpc, partial(self._handle, request))
        if streams:
            self._streams.add(rpc)
            task.add_done_callback(lambda _: self._streams.discard(rpc))

    def finish_in_task(self, rpc: Rpc, remainder: Remainder) -> asyncio.Task[None]:
        rpc.has_task, rpc.usage.is_prepared = True, False
        task = self.node.loop.create_task(_finish(rpc, remainder))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    async def _handle_large(self, message: bytes, rpc: Rpc) -> Response | None:
        if rpc.procedure.request_type is pb.TxnRequest:
            await run_steps(self.node.scheduler, rpc.usage, check_total_operations(message))
        await share_loop(self.node.scheduler, rpc.usage)
        if rpc.call.ended:
            raise Disconnected
        return await self._handle(rpc.parse(message), rpc)

    async def _handle(self, request: Any, rpc: Rpc) -> Response | None:
        procedure = rpc.procedure
        if not self.node.clients.is_open:
            await self._admit(rpc, request)
        check_certificate(self.node, rpc.call.certificate_name)  # The permissions may have been unknown at the start.
        rpc.usage.flow = rpc.usage.account.anonymous_flow  # This applies until the client is authenticated.
        if not procedure.public:
            try:
                rpc.context.caller = await self._callers.authenticate(rpc.call)
            except RpcError as error:
                if procedure.reject is None or _needs_stream_error(rpc.call, error):
                    raise
                await self._reject_requests(rpc, procedure.reject, error)
                return None
            rpc.usage.identify(rpc.context.caller.name)
        if procedure.uses_store and not self._first_revision.exists:
            if not self.node.leader and _kind_of(procedure, request) is Kind.STALE_READ:
                raise no_leader()  # The state may be older than a revision that this member has already reported.
            await self._first_revision.create()
        rpc.has_handler = True
        return await procedure.handler(rpc, request)

    async def _reject_requests(
        self, rpc: Rpc, reject: Callable[[Any, RpcError], bytes | None], error: RpcError
    ) -> None:
        """Serves a stream without valid credentials, which keeps its memory and its place on the connection."""
        async for request in rpc.requests(has_caller=False):
            response = reject(request, error)
            del request  # An idle stream must not keep a request with a huge key.
            await share_loop(self.node.scheduler, rpc.usage)
            if self._callers.find(rpc.call) is not None:  # For example, authentication has been disabled.
                raise own_error(Code.UNAVAILABLE, "oarlock: the credentials are accepted now; open a new stream")
            if response is not None:
                await rpc.wait_until_writable()
                rpc.call.send(response)
        await rpc.until_closing()  # If the stream ended now, jetcd would close the watcher that it is resuming.
        if rpc.closing is not None:
            raise rpc.closing

    async def _admit(self, rpc: Rpc, request: Any) -> None:
        """Waits until the member's phase allows the call, for at most the request timeout. Raises RequestError."""
        gate, kind = self.node.clients, _kind_of(rpc.procedure, request)
        if rpc.requires_leader:
            kind = Kind.LEADER_STREAM if kind is Kind.STREAM else Kind.LEADER_CALL
        elif gate.phase() in _LEADERLESS and (kind is Kind.CALL or self._has_unknown_credentials(rpc)):
            await self._hold(rpc)
        await gate.wait(kind, self.deadlines.seconds)
        gate.check(kind)
        if rpc.call.ended:  # A write must not take effect long after its client has given up.
            raise Disconnected

    def _has_unknown_credentials(self, rpc: Rpc) -> bool:
        """Returns True if only a leader can tell whether the call's token or certificate is new or invalid."""
        call = rpc.call
        if rpc.procedure.public or (_credentials(call.metadata) is None and call.certificate_name is None):
            return False
        try:
            return self._callers.find(call) is None
        except RequestError:  # The call reports this error when it is authenticated.
            return False

    async def _hold(self, rpc: Rpc) -> None:
        """Lets a call of etcd's Go client wait briefly for a leader, and then raises the error that redirects it."""
        gate, seconds_left = self.node.clients, rpc.seconds_to_move
        if seconds_left is None or (seconds := hold_seconds(rpc.procedure.path, seconds_left)) is None:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(min(seconds, self.deadlines.seconds)):
                while gate.phase() in _LEADERLESS:
                    await self.node.changed.wait()
        if gate.phase() in _LEADERLESS:
            raise no_leader()


def _needs_stream_error(call: Call, error: RpcError) -> bool:
    """Returns True if the client recovers from an outdated token only if its whole stream fails.

    The npm package etcd3 gives a rejected watcher up. It reopens a failed stream until one of its other calls has made
    it log in again. It needs that after a password reset, which ends streams in Oarlock but not in etcd.
    """
    return error.code is Code.UNAUTHENTICATED and _NODE_AGENT in call.metadata.get(b"user-agent", b"")


def _kind_of(procedure: Procedure, request: Any) -> Kind:
    return procedure.kind if isinstance(procedure.kind, Kind) else procedure.kind(request)


async def _finish(rpc: Rpc, remainder: Remainder) -> None:
    try:
        rpc.respond(await remainder(rpc))
    except Exception as error:
        rpc.set_exception(error)
        error.__traceback__ = None  # A reference cycle through a future would keep the request in memory.
    finally:
        rpc.usage.release()


class Callers:
    """Identifies the client of a call from the token in its metadata, or else from its certificate."""

    def __init__(self, consensus: Consensus) -> None:
        self._consensus, self._node = consensus, consensus.node
        self._authenticator = Authenticator(consensus.node, _secret_of)

    def find(self, call: Call) -> Caller | None:
        """Returns the caller, or None for unknown credentials. Raises RequestError if they cannot be checked."""
        auth = self._node.auth
        if not auth.state.on and not auth.has_client_ca:
            return ANONYMOUS
        return self._authenticator.find(_credentials(call.metadata), call.certificate_name)

    def token_name(self, metadata: Mapping[bytes, bytes], certificate_name: str | None) -> str:
        try:
            return (self._authenticator.find(_credentials(metadata), certificate_name) or ANONYMOUS).name
        except RequestError:  # The call reports this error when it starts.
            return ANONYMOUS.name

    async def authenticate(self, call: Call) -> Caller:
        """Returns the caller, or raises the error that etcd returns for missing or unknown credentials."""
        caller, certificate_name = self.find(call), call.certificate_name
        if caller is None and _credentials(call.metadata) is None and certificate_name is None:
            raise etcd_error(Code.INVALID_ARGUMENT, "user name is empty")
        if caller is None:  # The token may have been issued a moment ago.
            await self._consensus.read_barrier()
            caller = self.find(call)
        if caller is None and _credentials(call.metadata) is None and certificate_name is not None:
            raise own_error(Code.UNAUTHENTICATED, f"oarlock: {unknown_certificate(certificate_name)}")
        if caller is None:
            raise etcd_error(Code.UNAUTHENTICATED, "invalid auth token")
        return caller


def _credentials(metadata: Mapping[bytes, bytes]) -> bytes | None:
    return metadata.get(b"token") or metadata.get(b"authorization") or None


def _secret_of(credentials: bytes) -> bytes:
    return credentials[len(_BEARER) :].strip() if credentials[: len(_BEARER)].lower() == _BEARER else credentials


class OpenStreams:
    """Ends the open streams of etcd's API when the lifecycle table rejects them (`client_lifecycle.py`).

    Without this class, an idle stream would not notice that the member is stopping or has no leader. Examples of idle
    streams are a watch stream without watchers, and a keepalive stream between two requests.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._opened_at: dict[Rpc, float] = {}
        self._requiring_leader: dict[Rpc, None] = {}
        self._tick: asyncio.Handle | None = None

    def add(self, rpc: Rpc) -> None:
        self._opened_at[rpc] = self._node.loop.time()
        if rpc.requires_leader:
            self._requiring_leader[rpc] = None
        if self._tick is None:
            self._tick = self._node.loop.call_later(TICK_SECONDS, self._on_tick)

    def discard(self, rpc: Rpc) -> None:
        self._opened_at.pop(rpc, None)
        self._requiring_leader.pop(rpc, None)

    def paths(self) -> list[str]:
        return [rpc.procedure.path for rpc in self._opened_at if not rpc.done()]

    def _on_tick(self) -> None:
        clients = self._node.clients
        if clients.rejection(Kind.STREAM) is not None:
            self._check_streams(deque(self._opened_at))
        else:
            self._check_streams(deque(() if clients.rejection(Kind.LEADER_STREAM) is None else self._requiring_leader))

    def _check_streams(self, streams: deque[Rpc]) -> None:
        loop = self._node.loop
        if len(streams) > STREAMS_PER_ITERATION:
            self._tick = loop.call_soon(self._check_streams, streams)
        else:
            self._tick = loop.call_later(TICK_SECONDS, self._on_tick) if self._opened_at else None
        for _ in range(min(len(streams), STREAMS_PER_ITERATION)):
            if (rpc := streams.popleft()) in self._opened_at:
                self._end_if_rejected(rpc)

    def _end_if_rejected(self, rpc: Rpc) -> None:
        node = self._node
        if (error := node.clients.rejection(Kind.STREAM)) is not None:
            if node.stopping:
                rpc.set_exception(error)
            elif rpc.closing is None and self._opened_at[rpc] <= node.loop.time() - FIRST_REQUEST_SECONDS:
                rpc.close_soon(error)
        elif rpc.requires_leader and (error := node.clients.rejection(Kind.LEADER_STREAM)) is not None:
            rpc.set_exception(error)
