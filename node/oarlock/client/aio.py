"""Defines `AsyncClient`, the asyncio client. It performs the I/O for the requests that `calls.py` describes."""

import asyncio
import builtins
import contextlib
import functools
import inspect
import os
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Iterable, Mapping, Sequence
from types import TracebackType
from typing import Any, Concatenate, Literal, Self, overload

import httpx

from oarlock.client import operations
from oarlock.client.aio_lanes import AsyncLanes, AsyncTurn
from oarlock.client.aio_leases import Lease, Lock, Term
from oarlock.client.aio_steps import cancellable, interrupted_by, perform
from oarlock.client.batches import BatchSupport
from oarlock.client.bulk import Bulk
from oarlock.client.calls import TIMEOUT_SECONDS, Calls, FenceSource, conditions
from oarlock.client.cancellation import Cancellation, check_type
from oarlock.client.credentials import Credentials
from oarlock.client.lease_lifecycle import INTERRUPTED_SECONDS
from oarlock.client.live_queries import LiveQueryState
from oarlock.client.operations import Call
from oarlock.client.pages import KeyInfoListing
from oarlock.client.pools import Pools, inherited
from oarlock.client.responses import Change, Item, Listing
from oarlock.client.retries import Steps
from oarlock.client.transports import AsyncTransport
from oarlock.client.txn_buffer import Storable, TxnBuffer, check_function, check_result
from oarlock.client.typed_calls import Method
from oarlock.client.waiting import AsyncWaiting
from oarlock.client.watches import Reconnect, StreamState, WatchState
from oarlock.client.with_blocks import fence_of, lease_id
from oarlock.errors import Canceled, Error

__all__ = ["AsyncClient", "Lease", "Lock", "Term", "Transaction"]


class AsyncClient:
    """An asyncio client for an Oarlock cluster. Use it in an `async with` block, or call `close` when you are done.

    Each call tries the endpoints in turn until the timeout expires, and a write is applied at most once. Any call can
    raise `Error`. The error's `outcome` is `not_applied` if nothing was changed, and `unknown` if the write may have
    been applied.

    The client stays in one cluster, and follows a restore at the same URLs. Its first call raises `Error` with the code
    `several_clusters` if the endpoints that respond within half a second belong to different clusters.

    This class has the same methods as `Client`. Each process and event loop gets its own connections.

    Overlapping calls of `get`, `put`, `delete` and `increment` share requests, and each call keeps its own result and
    error. Reads, writes and other calls each have up to 16 running requests, and further calls wait in a queue. Leases,
    locks, elections, watches and `waiting` bypass the queues. A call's timeout starts when it leaves its queue. During
    an outage, a queued call fails within twice the timeout. If it was never sent, its error has the code `unreachable`
    and the outcome `not_applied`.

    A call that is canceled in the queue is never sent. A write that is canceled later may still be applied.

    The constructor takes these arguments:

    * `endpoints`: the members' client URLs, as separate arguments, in a list, or separated by commas. The default
      is `OARLOCK_ENDPOINTS`, then the credentials directory, and then `http://127.0.0.1:2379`.
    * `timeout`: the time in seconds for all attempts of one call.
    * `credentials`: a directory with the files `endpoint`, `ca.crt`, `token`, `tls.crt` and `tls.key`, each of which is
      optional. The default is `OARLOCK_CREDENTIALS`, or else `/var/run/secrets/oarlock` if that exists. An empty string
      selects no directory. The other arguments and their variables override single files. The directory's token and
      certificate go only to its own endpoints, or to a server that its `ca.crt` verifies.
    * `token`: the client token, if authentication is enabled. The default is `OARLOCK_CLIENT_TOKEN`.
    * `ca_file`: the path of the CA certificate that signs the members' certificates. The default is
      `OARLOCK_CA_FILE`, then the credentials directory, and then the system's CAs.
    * `cert_file` and `key_file`: the paths of a client certificate and its key. The defaults are `OARLOCK_CERT_FILE`
      and `OARLOCK_KEY_FILE`. One file may contain both.

    The client follows changes to all these files. The constructor raises `ValueError` for an unusable URL, timeout,
    token or directory, and `oarlock.tls.TlsError` for an unusable CA, certificate or key.
    """

    def __init__(
        self,
        *endpoints: str | Sequence[str],
        timeout: float = TIMEOUT_SECONDS,
        credentials: str | os.PathLike[str] | None = None,
        token: str | None = None,
        ca_file: str | None = None,
        cert_file: str | None = None,
        key_file: str | None = None,
    ) -> None:
        """Creates a client. No connection is opened before the first call."""
        self._credentials = source = Credentials(endpoints, credentials, token, ca_file, cert_file, key_file)
        self._calls = Calls(source.urls, timeout, surveys=True)
        self._support = BatchSupport()
        self._bulk = Bulk(self._calls, self._support)
        self._pools = Pools[httpx.AsyncBaseTransport](lambda: AsyncTransport(source))
        self._background: set[asyncio.Task[Any]] = set()  # releases and abandoned attempts, for which `close` waits
        self._lanes_by_loop: dict[tuple[int, asyncio.AbstractEventLoop], AsyncLanes] = {}  # The key also has the PID.

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    async def close(self) -> None:
        """Waits up to 3 seconds for locks and leases that are being released, and then closes the connections.

        A lease or a lock that is still held is no longer renewed, so it expires. Any queued or further call raises
        `RuntimeError`. A write that is still running raises `Error` with the code `client_closed`, and has an unknown
        outcome.
        """
        loop = asyncio.get_running_loop()
        self._pools.closed = True
        try:
            if tasks := [task for task in self._background.copy() if task.get_loop() is loop]:
                await asyncio.wait(tasks, timeout=INTERRUPTED_SECONDS)
        finally:
            for transport in self._pools.take_expired(loop):
                await transport.aclose()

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
        """Writes a key, and returns the revision of the write. A `str` value is stored as UTF-8.

        * `lease`: a `Lease` or a lease ID. The key is deleted when that lease expires or is revoked.
        * `ttl`: the number of seconds after which the key expires. Use either `lease` or `ttl`.
        * `if_revision`: writes only if the key was last modified at this revision. With 0, the key must not exist.
        * `fence`: a held `Lock`, or the `Term` of a won election. The write is applied only if that lock or leadership
          is still held.

        Raises `Conflict` if `if_revision` does not match, and `Lost` if `lease` or `fence` has been lost. Enter the
        `with` block of a `Lease`, `Lock` or `Term` before you pass it. Otherwise, the call raises `ValueError` (for
        `lease`) or `TypeError` (for `fence`).
        """
        return await self._call(
            operations.put(self._calls, key, value, lease_id(lease), ttl, if_revision, fence_of(fence))
        )

    async def get(self, key: str, *, revision: int | None = None) -> Item | None:
        """Reads a key, and returns None if it does not exist. The read is linearizable.

        With `revision`, returns the key as it was at that revision, or raises `Compacted` if the revision has been
        compacted.
        """
        return await self._call(operations.get(self._calls, key, revision))

    async def delete(self, key: str, *, if_revision: int | None = None, fence: FenceSource | None = None) -> bool:
        """Deletes a key. Returns True if it was deleted, and False if it did not exist.

        With `if_revision`, raises `Conflict` unless the key was last modified at that revision. `fence` takes a held
        `Lock` or `Term`. If that lock or leadership is no longer held, the call raises `Lost`.
        """
        return await self._call(operations.delete(self._calls, key, if_revision, fence_of(fence)))

    async def delete_prefix(self, prefix: str, *, fence: FenceSource | None = None) -> int:
        """Atomically deletes all keys that start with `prefix`, and returns how many were deleted.

        An empty prefix raises `ValueError`. `fence` takes a held `Lock` or `Term`. If that lock or leadership is no
        longer held, the call raises `Lost`. A fenced deletion is rejected if the prefix covers that lock's own key.
        """
        return await self._run_queued(self._calls.delete_below(prefix, fence_of(fence)))

    async def delete_all(self) -> int:
        """Atomically deletes every key, including the keys of all locks, and returns how many were deleted."""
        return await self._run_queued(self._calls.delete_all())

    async def increment(
        self, key: str, by: int = 1, *, ttl: float | None = None, fence: FenceSource | None = None
    ) -> int:
        """Atomically adds `by` to a key's value, and returns the sum. Concurrent increments never conflict.

        The value is a signed 64-bit integer in decimal, and a missing key counts as 0. `ttl` applies only if this call
        creates the key. An existing key keeps its lease or TTL. `fence` works as for `put`.

        Raises `Error` with the code `not_an_integer` or `integer_overflow`, and leaves the value unchanged, if the
        value or the sum is not such an integer.
        """
        return await self._call(operations.increment(self._calls, key, by, ttl, fence_of(fence)))

    async def get_many(self, keys: Iterable[str]) -> builtins.list[Item | None]:
        """Reads any number of keys at one revision, and returns their items in order, with None for a missing key.

        The read is linearizable. The client's timeout applies to each batch of up to 1,000 keys. Raises `Compacted` if
        the revision is compacted before the last batch has been read.
        """
        return await self._run_queued(self._bulk.get(keys))

    async def put_many(
        self,
        items: Mapping[str, str | bytes],
        *,
        lease: Lease | str | None = None,
        ttl: float | None = None,
        fence: FenceSource | None = None,
    ) -> int:
        """Writes any number of keys, and returns the highest revision of these writes, or 0 if there are none.

        The writes are not atomic, and each has its own revision. `lease`, `ttl` and `fence` apply to each write, as in
        `put`. The client's timeout applies to each batch of up to 1,000 keys.

        Raises `BulkError` if any write fails. A rejected key does not affect the others. After an outage, or the loss
        of the lease or the fence, the remaining keys are not sent, and count as failed.
        """
        return await self._run_queued(self._bulk.put(items, lease_id(lease), ttl, fence_of(fence)))

    async def delete_many(self, keys: Iterable[str], *, fence: FenceSource | None = None) -> int:
        """Deletes any number of keys, and returns how many of them existed. It otherwise works like `put_many`."""
        return await self._run_queued(self._bulk.delete(keys, fence_of(fence)))

    @overload
    async def list(
        self, prefix: str = "", *, revision: int | None = None, keys_only: Literal[False] = False
    ) -> Listing: ...
    @overload
    async def list(
        self, prefix: str = "", *, revision: int | None = None, keys_only: Literal[True]
    ) -> KeyInfoListing: ...
    @overload
    async def list(
        self, prefix: str = "", *, revision: int | None = None, keys_only: bool
    ) -> Listing | KeyInfoListing: ...
    async def list(
        self, prefix: str = "", *, revision: int | None = None, keys_only: bool = False
    ) -> Listing | KeyInfoListing:
        """Returns all keys that start with `prefix`, with their values, in the byte order of the keys.

        All items are read at `revision`, which defaults to the current revision. The list has that revision in its
        attribute `revision`. The client's timeout applies to each page of up to 1,000 keys. Raises `Compacted` if the
        revision is compacted before the last page has been read.

        With `keys_only`, the values are not transferred, and each key is a `KeyInfo`, which has no value.
        """
        if keys_only:
            keys, listed_at, _ = await self._run_queued(self._calls.key_infos(prefix, revision))
            return KeyInfoListing(keys, listed_at)
        listing = await self._run_queued(self._calls.listing(prefix, revision))
        return Listing(listing.items, listing.revision)

    async def watch(
        self,
        key: str | None = None,
        *,
        prefix: str | None = None,
        since: int | None = None,
        current: bool = False,
        previous: bool = False,
        cancel: Cancellation | None = None,
    ) -> AsyncGenerator[Change]:
        """Yields every change to `key`, or to the keys that start with `prefix`, until the watch is canceled.

        The changes arrive in revision order. No change is skipped or repeated, even if the client has to reconnect to a
        different member. The watch starts when the iteration starts.

        * `since`: the first revision to report. By default, the watch starts with the next change. To resume a watch,
          pass the revision of the last change that you processed, because one revision can have several changes.
        * `current`: first reports each existing key as a put. This option also lets the watch recover if the history
          that it needs has been compacted, or if the cluster has been replaced. In both cases, the watch reads the keys
          again and reports what has changed. Such a watch cannot be resumed, because it reads keys in their own order.
        * `previous`: sets `Change.previous` to the value that the key had before the change.
        * `cancel`: a `Cancellation`, which ends the iteration without an exception, after the last change of a
          revision.

        Raises `TypeError` unless exactly one of `key` and `prefix` is given, or if `since` is combined with `current`.
        Without `current`, the watch raises `Compacted` if the history that it needs has been compacted. It raises the
        same error if the cluster has been replaced, for example by a restore, if `since` is beyond the cluster's next
        revision, or if the watch's member finds damage in its state.

        If no member has ever responded to this client, the watch raises `Error` after the client's timeout. Once any
        member has responded, the client keeps retrying for as long as an outage lasts.
        """
        watch = WatchState(self._calls, key, prefix, since, previous, current)
        check_type(cancel)
        async with contextlib.aclosing(self._follow(watch)) as changes:
            with contextlib.suppress(Canceled):
                is_within_revision = False
                while True:
                    async with interrupted_by(None if is_within_revision else cancel):
                        change = await anext(changes)
                    is_within_revision = watch.continues_after(change)
                    yield change

    @overload
    def watch_query(self, query: str, /, **named: Any) -> AsyncGenerator[Any]: ...
    @overload
    def watch_query[T, **P](
        self, query: Callable[Concatenate[Any, P], T], /, *arguments: P.args, **named: P.kwargs
    ) -> AsyncGenerator[T]: ...
    def watch_query(self, query: str | Callable[..., Any], /, *arguments: Any, **named: Any) -> AsyncGenerator[Any]:
        """Yields the current result of a query, and then each new result. The iteration never ends by itself.

            async for flag in client.watch_query(Flags.get, "dark-mode"): ...

        `query` is a `@query` method, or its name. If you pass a name, the arguments must be keyword arguments, and the
        results are decoded from JSON. The live query starts when the iteration starts, and its first result is
        linearizable. Intermediate results may be skipped. Each result is newer than the previous result and differs
        from it, even if the client has to reconnect to a different member. After a restore, the live query continues
        with the results of the restored cluster.

        Raises the same errors as `query`. If the query raises an exception when it runs again after a change, the
        iteration ends with that error. If no member has ever responded to this client, the live query raises `Error`
        after the client's timeout. Once any member has responded, the client keeps retrying for as long as an outage
        lasts.
        """
        return self._follow(LiveQueryState(self._calls, query, arguments, named))

    async def _follow[T](self, watch: StreamState[T]) -> AsyncGenerator[T]:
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

    async def _stream[T](self, watch: StreamState[T]) -> AsyncGenerator[T]:
        pid, transport, step = os.getpid(), self._pools.create(), watch.request()
        response = pieces = None
        try:
            response = await cancellable(transport.handle_async_request(request := step.build(step.seconds)))
            response.request = request
            if not response.is_success:
                await response.aread()
            watch.opened(response)
            pieces = response.aiter_bytes()
            while (data := await cancellable(anext(pieces, None))) is not None:
                for change in watch.take(data):
                    yield change
                if os.getpid() != pid or self._pools.closed:
                    raise Reconnect
        finally:
            if os.getpid() == pid:
                await transport.aclose()
            else:
                inherited.append((transport, response, pieces))

    @overload
    def transaction[T, **P](
        self, work: Callable[Concatenate[Transaction, P], Awaitable[T]], *, fence: FenceSource | None = None
    ) -> Callable[P, Coroutine[Any, Any, T]]: ...
    @overload
    def transaction[**P, T](
        self, *, fence: FenceSource | None = None
    ) -> Callable[[Callable[Concatenate[Transaction, P], Awaitable[T]]], Callable[P, Coroutine[Any, Any, T]]]: ...
    def transaction(
        self, work: Callable[..., Any] | None = None, *, fence: FenceSource | None = None
    ) -> Callable[..., Any]:
        """Decorates an async function so that it runs as an optimistic transaction.

        `work` receives a `Transaction` as its first argument. The returned function takes the remaining arguments, and
        returns the result of `work`. All reads see the same revision, and all writes are committed atomically when
        `work` returns. If `work` raises an exception, nothing is written.

        If the transaction reads a key and that key changes before the commit, `work` runs again, as often as necessary.
        `work` must therefore have no other side effects. A transaction that writes is limited to 128 written keys and
        128 keys that it reads or assigns, or to the members' `--max-txn-ops`. A read-only transaction can read any
        number of keys. Raises `TypeError` if `work` is a generator or is not an async function.

        After a conflict, this client's transactions on the same keys take turns, each for at most a second. After
        further conflicts, a transaction also pauses for up to half a second.

        `fence` takes a `Lock` or a `Term`, as in `transaction(work, fence=lock)` or `@transaction(fence=lock)`. If it
        is no longer held at the commit, the call writes nothing and raises `Lost`, even if `work` has only read.
        """
        if work is None:
            return functools.partial(self.transaction, fence=fence)
        check_function(work, is_async=True)

        @functools.wraps(work)
        async def committed(*arguments: Any, **named: Any) -> Any:
            fence_headers = conditions(None, fence_of(fence))
            with AsyncTurn(self._lanes().turns) as turn:
                while True:
                    transaction = Transaction(self)
                    with transaction.draft:
                        if not inspect.isawaitable(running := work(transaction, *arguments, **named)):
                            raise TypeError("AsyncClient runs only an async function as a transaction; use `async def`")
                        result = check_result(await running)
                    for seconds in turn.before_commit(transaction.draft):
                        await turn.wait(seconds)
                    if await self._run_queued(self._calls.commit(transaction.draft, fence_headers)):
                        return result
                    for seconds in turn.after_conflict(transaction.draft):
                        await turn.wait(seconds)

        return committed

    # -- leases, locks, elections -----------------------------------------------------------------------------------

    def lease(self, ttl: float = 10.0) -> Lease:
        """Returns a `Lease` to use in an `async with` block. Entering the block grants the lease.

        `ttl` is in seconds, from one second to 366 days. Attach a key to the lease with `put(..., lease=lease)`. The
        key is deleted when the block ends. If the program dies, the key is deleted about `ttl` seconds after the last
        keepalive.
        """
        return Lease(self, ttl)

    def lock(
        self,
        name: str,
        ttl: float = 10.0,
        wait: float | None = None,
        owner: str = "",
        *,
        cancel: Cancellation | None = None,
    ) -> Lock:
        """Returns a `Lock` to use in an `async with` block. Entering the block acquires the lock `name`.

        Waiters get the lock in the order of their arrival. Locks are not reentrant. The holder and each waiter are
        stored as a key below `name/`, so choose a name outside your data, such as `locks/billing`.

        * `ttl`: the time to live in seconds. If the program dies, the lock expires this long after the last keepalive.
        * `wait`: the number of seconds to wait for the lock. None waits indefinitely, and 0 does not wait.
        * `owner`: the name under which other clients see the holder. The default is `HOSTNAME:PID`.
        * `cancel`: a `Cancellation`, which ends the wait with `Canceled`. It does not affect a lock that is held.

        Entering the block raises `Held` if another client still holds the lock after `wait` seconds.
        """
        return Lock(self, "locks", name, {"owner": owner}, ttl, wait, cancel)

    def election(
        self, name: str, value: str, ttl: float = 10.0, wait: float | None = None, *, cancel: Cancellation | None = None
    ) -> Term:
        """Returns a `Term` for an `async with` block. The block starts when this client wins the election `name`.

        While this client is the leader, any client can read `value` with the method `leader`. A typical value is this
        program's address. `ttl`, `wait` and `cancel` work as for `lock`. Entering the block raises `Held` if another
        client still leads after `wait` seconds. Leaving the block resigns the leadership.
        """
        return Term(self, "elections", name, {"value": value}, ttl, wait, cancel)

    async def leader(self, name: str) -> str | None:
        """Returns the value that the leader of the election `name` has published, or None if there is no leader."""
        return await self._run_queued(self._calls.leader(name))

    # -- state machines ---------------------------------------------------------------------------------------------

    @overload
    async def do(self, command: str, /, **named: Any) -> Any: ...
    @overload
    async def do[T, **P](
        self, command: Callable[Concatenate[Any, P], T], /, *arguments: P.args, **named: P.kwargs
    ) -> T: ...
    async def do(self, command: Method, /, *arguments: Any, **named: Any) -> Any:
        """Runs a command of a custom state machine, and returns its result. The command is applied at most once.

        `command` is a `@command` method, as in `do(Bank.open, "ann", 100)`. The arguments are checked against the
        method's parameters, and the result has the method's return type. `command` may also be the method's name, as in
        `do("open", who="ann", amount=100)`. The arguments must then be encodable as JSON, and the result is plain JSON.

        Raises:

        * `Rejected` if the command rejects the call. This includes `NotYet`, which is a subclass of `Rejected`.
        * `MachineError` if the command raises any other exception, or exceeds its time limit (`command_timeout`).
        * `TypeError` if the arguments do not match the parameters of the method that was passed.
        * `Error` with the code `no_such_command` or `invalid_argument` if the cluster's version of the class has no
          such command, or rejects the arguments.
        """
        return await self._run_queued(self._calls.do(command, named, arguments))

    def waiting(self, seconds: float) -> AsyncWaiting:
        """Returns an object whose `do` method waits for up to `seconds` while the command raises `NotYet`.

            job = await client.waiting(30).do(Jobs.take, "w1")

        The command is executed again after each change to the data that it has read. If several calls are waiting, the
        oldest call is executed first. The wait continues during an outage. The time limit of the call is `seconds` plus
        the client's timeout. If a response was lost, the client sends one more request to learn the outcome. That
        request can extend the call by up to one more timeout.

        `seconds` may be `math.inf`. Raises `ValueError` if `seconds` is negative or not a number.
        """
        return AsyncWaiting(self.run, self._calls, seconds)

    @overload
    async def query(self, query: str, /, **named: Any) -> Any: ...
    @overload
    async def query[T, **P](
        self, query: Callable[Concatenate[Any, P], T], /, *arguments: P.args, **named: P.kwargs
    ) -> T: ...
    async def query(self, query: Method, /, *arguments: Any, **named: Any) -> Any:
        """Runs a query of a custom state machine, and returns its result. The read is linearizable.

        `query` is a `@query` method or its name. The arguments, the result and the errors work as in `do`. If the class
        has no such query, the error code is `no_such_query`.
        """
        return await self._run_queued(self._calls.query(query, named, arguments))

    async def run[T](self, steps: Steps[T], cancel: Cancellation | None = None) -> T:
        """Runs a client call that is written as a generator of requests and pauses, and returns the call's result.

        This method is for internal use.
        """
        async with interrupted_by(cancel):
            return await perform(steps, self._pools, self._background, self._pools.check_open)

    def _run_queued[T](self, steps: Steps[T]) -> Awaitable[T]:
        return self._call(Call(lambda: steps))

    def _call[T](self, call: Call[T]) -> Awaitable[T]:
        self._pools.check_open()
        return self._lanes().run(call)

    def _lanes(self) -> AsyncLanes:
        key = os.getpid(), asyncio.get_running_loop()
        if (lanes := self._lanes_by_loop.get(key)) is None:
            for pid, loop in self._lanes_by_loop.copy():  # A forked child keeps what it has inherited (`pools.py`).
                if pid == key[0] and loop.is_closed():
                    self._lanes_by_loop.pop((pid, loop), None)
            lanes = self._lanes_by_loop[key] = AsyncLanes(self._calls, self._support, self._pools, self._background)
        return lanes

    async def _run_even_if_closed[T](self, steps: Steps[T]) -> T:
        return await perform(steps, self._pools, self._background, lambda: None)


class Transaction:
    """A transaction's view of the store. A function decorated with `AsyncClient.transaction` receives this view.

    It works like a dictionary of strings, and its reads see the transaction's own writes:

    * `await t[key]` returns the value as UTF-8 text, and raises `KeyError` if the key does not exist.
      To test whether a key exists, use `get`, because the `in` operator is not supported.
    * `t[key] = value` buffers a write. The value is text, bytes or a number, and anything else raises `TypeError`.
      An existing key keeps its lease or TTL, which is not renewed. The assignment needs permission to read the key.
    * `del t[key]` buffers a deletion. The key does not have to exist.

    Once the function has returned, any use of the view raises `RuntimeError`.
    """

    def __init__(self, client: AsyncClient) -> None:
        self._client, self.draft = client, TxnBuffer()

    @overload
    async def get(self, key: str, default: str) -> str: ...
    @overload
    async def get(self, key: str, default: None = None) -> str | None: ...
    async def get(self, key: str, default: str | None = None) -> str | None:
        """Returns the value of a key as UTF-8 text, or `default` if the key does not exist.

        The first read determines the revision at which the transaction reads. A later read raises `Compacted` if that
        revision has been compacted in the meantime.
        """
        draft = self.draft
        if not draft.known(key):
            await self._client._call(operations.read_into(self._client._calls, draft, key))
        text = draft.text(key)
        return default if text is None else text

    def put(
        self,
        key: str,
        value: Storable,
        *,
        lease: Lease | str | None = None,
        ttl: float | None = None,
        keep_lease: bool = False,
    ) -> None:
        """Buffers a write like `t[key] = value`, and determines the key's lease. Do not await this method.

        * `lease`: a `Lease` or a lease ID. The commit raises `Lost` if that lease has ended.
        * `ttl`: the number of seconds after the commit at which the key expires.
        * `keep_lease`: keeps the key's lease or TTL, without renewing it. This counts as a read. If the key does not
          exist, the transaction raises `KeyError` and writes nothing.

        With none of these arguments, the key is detached from its lease.
        """
        self.draft.put(key, value, lease_id(lease), ttl, keep_lease=keep_lease)

    async def __getitem__(self, key: str) -> str:
        text = await self.get(key)
        if text is None:
            raise KeyError(key)
        return text

    def __contains__(self, key: str) -> bool:
        # Without this method, `in` would call `__getitem__` with 0, 1, 2 and so on forever.
        raise TypeError("the `in` operator cannot be awaited; use `await transaction.get(key) is not None` instead")

    def __setitem__(self, key: str, value: Storable) -> None:
        self.draft.assign(key, value)

    def __delitem__(self, key: str) -> None:
        self.draft.delete(key)
