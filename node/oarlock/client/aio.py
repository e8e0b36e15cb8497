"""The client for programs with asyncio: as that in `sync.py`, with `await`."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

import httpx

from oarlock.client.aio_leases import Lease, Lock, Term
from oarlock.client.aio_steps import cancellable, perform
from oarlock.client.calls import TIMEOUT_SECONDS, Calls, FenceSource
from oarlock.client.lease_lifecycle import INTERRUPTED_SECONDS
from oarlock.client.pools import Pools, default_headers, inherited
from oarlock.client.responses import Change, Item
from oarlock.client.retries import Steps
from oarlock.client.txn_buffer import TxnBuffer
from oarlock.client.watches import Reconnect, WatchState
from oarlock.client.with_blocks import fence_of, lease_id
from oarlock.errors import Error
from oarlock.tls import trusted

__all__ = ["AsyncClient", "Lease", "Lock", "Term", "Transaction"]

T = TypeVar("T")
P = ParamSpec("P")


class AsyncClient:
    """Works like `Client`, with `await`. Each process and event loop gets its own connections."""

    def __init__(
        self,
        *endpoints: str | Sequence[str],
        timeout: float = TIMEOUT_SECONDS,
        token: str | None = None,
        ca_file: str | None = None,
    ) -> None:
        """`endpoints` are the members' client URLs; the default is `OARLOCK_ENDPOINTS`. `timeout` is the time in
        seconds for all attempts of a call. `token` defaults to `OARLOCK_CLIENT_TOKEN`. `ca_file` holds the CA that
        signs the members' certificates; the default is `OARLOCK_CA_FILE`, or else the system's CAs.

        Raises ValueError for an unusable URL, timeout or token.
        """
        self._calls = Calls(endpoints, timeout)
        headers, context = default_headers(token), trusted(ca_file)
        self._pools = Pools(lambda: httpx.AsyncClient(headers=headers, verify=context, trust_env=False))
        self._background: set[asyncio.Task[Any]] = set()  # releases and abandoned attempts, for which `close` waits

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the connections. Leases and locks that are still held are no longer renewed."""
        loop = asyncio.get_running_loop()
        self._pools.closed = True
        try:
            if tasks := [task for task in self._background.copy() if task.get_loop() is loop]:
                await asyncio.wait(tasks, timeout=INTERRUPTED_SECONDS)
        finally:
            for http in self._pools.unused(loop):
                await http.aclose()

    # -- keys -------------------------------------------------------------------------------------------------------

    async def put(
        self,
        key: str,
        value: str | bytes,
        *,
        lease: Lease | str | None = None,
        ttl: float | None = None,
        if_revision: int | None = None,
        fence: FenceSource | None = None,
    ) -> int:
        """The new revision. `lease`: the key goes with it; `ttl`: the key ends after so many seconds. `if_revision`:
        only if the key is at that one, 0 if there is none, or Conflict. `fence`: only while that lock is held, or Lost.
        """
        return await self.run(self._calls.put(key, value, lease_id(lease), ttl, if_revision, fence_of(fence)))

    async def get(self, key: str, *, revision: int | None = None) -> Item | None:
        """`revision`: as it was then."""
        return await self.run(self._calls.get(key, revision))

    async def delete(self, key: str, *, if_revision: int | None = None, fence: FenceSource | None = None) -> bool:
        """Whether there was one."""
        return await self.run(self._calls.delete(key, if_revision, fence_of(fence)))

    async def delete_prefix(self, prefix: str, *, fence: FenceSource | None = None) -> int:
        """Deletes all keys below it at once; how many there were."""
        return await self.run(self._calls.delete_below(prefix, fence_of(fence)))

    async def list(self, prefix: str = "", *, revision: int | None = None) -> list[Item]:
        """All keys below it, as they were at one moment."""
        return (await self.run(self._calls.listing(prefix, revision))).items

    async def watch(
        self,
        key: str | None = None,
        *,
        prefix: str | None = None,
        since: int | None = None,
        current: bool = False,
        previous: bool = False,
    ) -> AsyncIterator[Change]:
        """Changes of a key, or of all keys below a prefix, without end: in order, none missing, none twice, whichever
        member answers. `since`: from this revision on, or Compacted. `current`: first what there is. `previous`: with
        what was there before."""
        watch = WatchState(self._calls, key, prefix, since, previous, current)
        while True:
            try:
                for change in await self.run(watch.prepare()):
                    yield change
                async with contextlib.aclosing(self._stream(watch)) as changes:
                    async for change in changes:
                        yield change
            except (httpx.HTTPError, Error, Reconnect) as error:
                watch.ended(error)
            else:
                watch.ended(None)

    async def _stream(self, watch: WatchState) -> AsyncGenerator[Change, None]:
        pid, http, request = os.getpid(), self._pools.create(), watch.request()
        answer = pieces = None
        try:
            answer = await cancellable(http.send(request.build(http, request.seconds), stream=True))
            if not answer.is_success:
                await answer.aread()
            watch.opened(answer)
            pieces = answer.aiter_bytes()
            while (data := await cancellable(anext(pieces, None))) is not None:
                for change in watch.take(data):
                    yield change
                if os.getpid() != pid or self._pools.closed:
                    raise Reconnect
        finally:
            if os.getpid() == pid:
                await http.aclose()
            else:
                inherited.append((http, answer, pieces))

    def transaction(self, work: Callable[Concatenate[Transaction, P], Awaitable[T]]) -> Callable[P, Awaitable[T]]:
        """Makes a function a transaction: what it reads is of one moment, what it writes is written at once, and it
        runs again if somebody has changed what it has read. So it must do nothing else."""

        @functools.wraps(work)
        async def committed(*arguments: P.args, **named: P.kwargs) -> T:
            while True:
                transaction = Transaction(self)
                result = await work(transaction, *arguments, **named)
                draft = transaction.draft
                if not draft.written or (await self.run(self._calls.transact(draft.body())))["succeeded"]:
                    return result

        return committed

    # -- leases, locks, elections -----------------------------------------------------------------------------------

    def lease(self, ttl: float = 10.0) -> Lease:
        """Keys that go with it are deleted at the end of its block, or `ttl` seconds after this program."""
        return Lease(self, ttl)

    def lock(self, name: str, ttl: float = 10.0, wait: float | None = None, owner: str = "") -> Lock:
        """`wait`: so many seconds at most, or Held; None: without end. `owner`: what others are told; else host and
        process."""
        return Lock(self, "locks", name, {"owner": owner}, ttl, wait)

    def election(self, name: str, value: str, ttl: float = 10.0, wait: float | None = None) -> Term:
        """The block begins when this program leads."""
        return Term(self, "elections", name, {"value": value}, ttl, wait)

    async def leader(self, name: str) -> str | None:
        """What the leader of an election says; None if nobody leads."""
        return await self.run(self._calls.leader(name))

    # -- machines ---------------------------------------------------------------------------------------------------

    async def do(self, command: str, /, **arguments: Any) -> Any:
        """Runs a machine's command, and returns its result. Raises Rejected, and Error."""
        return await self.run(self._calls.do(command, arguments))

    async def query(self, query: str, /, **arguments: Any) -> Any:
        return await self.run(self._calls.query(query, arguments))

    async def run(self, steps: Steps[T]) -> T:
        return await perform(steps, self._pools, self._background, self._pools.check_open)

    async def _run_even_if_closed(self, steps: Steps[T]) -> T:
        return await perform(steps, self._pools, self._background, lambda: None)


class Transaction:
    """Keys as a dictionary of texts. `await t[key]` raises KeyError where there is none."""

    def __init__(self, client: AsyncClient) -> None:
        self._client, self.draft = client, TxnBuffer()

    async def get(self, key: str, default: str | None = None) -> str | None:
        draft = self.draft
        if not draft.known(key):
            steps = self._client._calls.snapshot_of(key, draft.revision)
            draft.read[key], draft.revision = await self._client.run(steps)
        text = draft.text(key)
        return default if text is None else text

    async def __getitem__(self, key: str) -> str:
        text = await self.get(key)
        if text is None:
            raise KeyError(key)
        return text

    def __setitem__(self, key: str, value: object) -> None:
        self.draft.write(key, value)

    def __delitem__(self, key: str) -> None:
        self.draft.written[key] = None
