"""Calls the unary methods of etcd's API on an in-process member, so that a test controls the order of events."""

import asyncio
from typing import Any

from google.protobuf.message_factory import GetMessageClass
from tests.support.in_process_member import PATIENCE_SECONDS, RunningMember

from oarlock.api.client_port import ClientApp
from oarlock.api.rpc import Listener, RpcError
from oarlock.etcd_messages import POOL
from oarlock.runtime.replica.types import NO_CLIENT
from oarlock.runtime.sharing.usage import NO_CONNECTION

KV = POOL.FindServiceByName("etcdserverpb.KV")


class UnaryCall:
    """Implements `api.rpc.Call`. With `slow`, the client stops reading after the first part until `resume`."""

    certificate_name = None
    account, client = NO_CONNECTION, NO_CLIENT

    def __init__(self, method: str, *, slow: bool) -> None:
        self.listener: Listener | None = None
        self.metadata: dict[bytes, bytes] = {}
        self.ended = False
        self.parts: list[bytes] = []
        self.stalled = asyncio.Event()
        self._slow, self._size = slow, 0
        self._type = GetMessageClass(KV.methods_by_name[method].output_type)
        self._error: RpcError | None = None
        self._finished = asyncio.Event()

    @property
    def is_writable(self) -> bool:
        if self._slow and self.parts:
            self.stalled.set()
        return not (self._slow and self.parts)

    def reply(self, message: bytes) -> None:
        self.begin_response(len(message))
        self.send_part(message)
        self.finish()

    def begin_response(self, size: int) -> None:
        self._size = size

    def send_part(self, part: bytes) -> None:
        self.parts.append(part)

    def finish(self, error: RpcError | None = None) -> None:
        if not self.ended:
            self.ended, self._error = True, error
            self._finished.set()

    def resume(self) -> None:
        self._slow = False
        self.listener.on_writable()

    def disconnect(self) -> None:
        self.ended = True
        self.listener.on_cancel()

    async def response(self) -> Any:
        await asyncio.wait_for(self._finished.wait(), 3 * PATIENCE_SECONDS)
        if self._error is not None:
            raise self._error
        message = b"".join(self.parts)
        assert len(message) == self._size
        return self._type.FromString(message)

    async def status(self) -> tuple[str, str, str]:
        """Returns the code, the message and the outcome of a call that must fail."""
        try:
            await self.response()
        except RpcError as error:
            return error.code.name, error.message, dict(error.trailers)[b"oarlock-outcome"].decode()
        raise AssertionError("the call succeeded")


class KvCaller:
    def __init__(self, member: RunningMember) -> None:
        self.member, self.node = member, member.node
        self._methods = ClientApp(member.node, member.limits, member.counts).etcd.methods

    def start(
        self, method: str, *, slow: bool = False, token: bytes = b"", account=NO_CONNECTION, **fields: Any
    ) -> UnaryCall:
        call = UnaryCall(method, slow=slow)
        call.metadata[b"token"], call.account = token, account
        request = GetMessageClass(KV.methods_by_name[method].input_type)(**fields)
        self._methods[f"/{KV.full_name}/{method}"].start(call, request.SerializeToString())
        return call

    async def call(self, method: str, **fields: Any) -> Any:
        return await self.start(method, **fields).response()


def put(key: bytes, value: bytes = b"", **fields: Any) -> dict[str, Any]:
    return {"request_put": {"key": key, "value": value, **fields}}


def get(key: bytes, **fields: Any) -> dict[str, Any]:
    return {"request_range": {"key": key, **fields}}


def values(items: Any) -> list[bytes]:
    return [item.value for item in items]
