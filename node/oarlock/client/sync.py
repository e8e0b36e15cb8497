"""Defines `Client`, the blocking client. It performs the I/O for the requests that `calls.py` describes."""

import builtins
import contextlib
import functools
import os
import threading
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Sequence
from types import TracebackType
from typing import Any, Concatenate, Literal, Self, overload

import httpx

from oarlock.client import operations
from oarlock.client.batches import BatchSupport
from oarlock.client.bulk import Bulk
from oarlock.client.calls import TIMEOUT_SECONDS, Calls, FenceSource, conditions
from oarlock.client.cancellation import Cancellation, check_type, raise_if_canceled
from oarlock.client.credentials import Credentials
from oarlock.client.live_queries import LiveQueryState
from oarlock.client.operations import Call
from oarlock.client.pages import KeyInfoListing
from oarlock.client.pools import Pools, inherited
from oarlock.client.responses import Change, Item, Listing
from oarlock.client.retries import Steps
from oarlock.client.sync_lanes import ThreadLanes, ThreadTurn
from oarlock.client.sync_leases import Lease, Lock, Term, finish_releases
from oarlock.client.sync_steps import StepExecutor, interrupted_by
from oarlock.client.transports import Transport
from oarlock.client.txn_buffer import Storable, TxnBuffer, check_function, check_result
from oarlock.client.typed_calls import Method
from oarlock.client.waiting import Waiting
from oarlock.client.watches import Reconnect, StreamState, WatchState
from oarlock.client.with_blocks import fence_of, lease_id
from oarlock.errors import Canceled, Error

__all__ = ["Client", "Lease", "Lock", "Term", "Transaction"]


class Client:
    """A blocking client for an Oarlock cluster. Use it in a `with` block, or call `close` when you are done.

    Each call tries the endpoints in turn until the timeout expires, and a write is applied at most once. Any call can
    raise `Error`. The error's `outcome` is `not_applied` if nothing was changed, and `unknown` if the write may have
    been applied.

    The client stays in one cluster, and follows a restore at the same URLs. Its first call raises `Error` with the code
    `several_clusters` if the endpoints that respond within half a second belong to different clusters.

    Threads may share a client. Their overlapping calls of `get`, `put`, `delete` and `increment` then share requests,
    as in `AsyncClient`, except for the calls of the main thread. A forked child may use the client too, and gets its
    own connections.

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
        self._pools = Pools[httpx.BaseTransport](lambda: Transport(source))
        self._performer = StepExecutor(self._pools)
        self._lanes_by_pid: dict[int, ThreadLanes] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # An interrupt such as Ctrl-C may have prevented a lock's __exit__ from running.
        if kind is not None and not issubclass(kind, Exception):
            finish_releases(lambda renewer: renewer.client is self and renewer.owner == threading.get_ident())
        self.close()

    def close(self) -> None:
        """Waits up to 3 seconds for locks and leases that are being released, and then closes the connections.

        A lease or a lock that is still held is no longer renewed, so it expires. Any further call raises
        `RuntimeError`. A write that is still running raises `Error` with the code `client_closed`, and has an unknown
        outcome.
        """
        finish_releases(lambda renewer: renewer.client is self and renewer.claim.ending)
        self._pools.closed = True
        for transport in self._pools.take_expired():
            transport.close()

    # -- keys -------------------------------------------------------------------------------------------------------

    def put(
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
        return self._call(operations.put(self._calls, key, value, lease_id(lease), ttl, if_revision, fence_of(fence)))

    def get(self, key: str, *, revision: int | None = None) -> Item | None:
        """Reads a key, and returns None if it does not exist. The read is linearizable.

        With `revision`, returns the key as it was at that revision, or raises `Compacted` if the revision has been
        compacted.
        """
        return self._call(operations.get(self._calls, key, revision))

    def delete(self, key: str, *, if_revision: int | None = None, fence: FenceSource | None = None) -> bool:
        """Deletes a key. Returns True if it was deleted, and False if it did not exist.

        With `if_revision`, raises `Conflict` unless the key was last modified at that revision. `fence` takes a held
        `Lock` or `Term`. If that lock or leadership is no longer held, the call raises `Lost`.
        """
        return self._call(operations.delete(self._calls, key, if_revision, fence_of(fence)))

    def delete_prefix(self, prefix: str, *, fence: FenceSource | None = None) -> int:
        """Atomically deletes all keys that start with `prefix`, and returns how many were deleted.

        An empty prefix raises `ValueError`. `fence` takes a held `Lock` or `Term`. If that lock or leadership is no
        longer held, the call raises `Lost`. A fenced deletion is rejected if the prefix covers that lock's own key.
        """
        return self.run(self._calls.delete_below(prefix, fence_of(fence)))

    def delete_all(self) -> int:
        """Atomically deletes every key, including the keys of all locks, and returns how many were deleted."""
        return self.run(self._calls.delete_all())

    def increment(self, key: str, by: int = 1, *, ttl: float | None = None, fence: FenceSource | None = None) -> int:
        """Atomically adds `by` to a key's value, and returns the sum. Concurrent increments never conflict.

        The value is a signed 64-bit integer in decimal, and a missing key counts as 0. `ttl` applies only if this call
        creates the key. An existing key keeps its lease or TTL. `fence` works as for `put`.

        Raises `Error` with the code `not_an_integer` or `integer_overflow`, and leaves the value unchanged, if the
        value or the sum is not such an integer.
        """
        return self._call(operations.increment(self._calls, key, by, ttl, fence_of(fence)))

    def get_many(self, keys: Iterable[str]) -> builtins.list[Item | None]:
        """Reads any number of keys at one revision, and returns their items in order, with None for a missing key.

        The read is linearizable. The client's timeout applies to each batch of up to 1,000 keys. Raises `Compacted` if
        the revision is compacted before the last batch has been read.
        """
        return self.run(self._bulk.get(keys))

    def put_many(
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
        return self.run(self._bulk.put(items, lease_id(lease), ttl, fence_of(fence)))

    def delete_many(self, keys: Iterable[str], *, fence: FenceSource | None = None) -> int:
        """Deletes any number of keys, and returns how many of them existed. It otherwise works like `put_many`."""
        return self.run(self._bulk.delete(keys, fence_of(fence)))

    @overload
    def list(self, prefix: str = "", *, revision: int | None = None, keys_only: Literal[False] = False) -> Listing: ...
    @overload
    def list(self, prefix: str = "", *, revision: int | None = None, keys_only: Literal[True]) -> KeyInfoListing: ...
    @overload
    def list(self, prefix: str = "", *, revision: int | None = None, keys_only: bool) -> Listing | KeyInfoListing: ...
    def list(
        self, prefix: str = "", *, revision: int | None = None, keys_only: bool = False
    ) -> Listing | KeyInfoListing:
        """Returns all keys that start with `prefix`, with their values, in the byte order of the keys.

        All items are read at `revision`, which defaults to the current revision. The list has that revision in its
        attribute `revision`. The client's timeout applies to each page of up to 1,000 keys. Raises `Compacted` if the
        revision is compacted before the last page has been read.

        With `keys_only`, the values are not transferred, and each key is a `KeyInfo`, which has no value.
        """
        if keys_only:
            keys, listed_at, _ = self.run(self._calls.key_infos(prefix, revision))
            return KeyInfoListing(keys, listed_at)
        listing = self.run(self._calls.listing(prefix, revision))
        return Listing(listing.items, listing.revision)

    def watch(
        self,
        key: str | None = None,
        *,
        prefix: str | None = None,
        since: int | None = None,
        current: bool = False,
        previous: bool = False,
        cancel: Cancellation | None = None,
    ) -> Generator[Change]:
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
        with contextlib.closing(self._follow(watch, check_type(cancel))) as changes, contextlib.suppress(Canceled):
            is_within_revision = False
            for change in changes:
                if not is_within_revision:
                    raise_if_canceled(cancel)
                is_within_revision = watch.continues_after(change)
                yield change

    @overload
    def watch_query(self, query: str, /, **named: Any) -> Generator[Any]: ...
    @overload
    def watch_query[T, **P](
        self, query: Callable[Concatenate[Any, P], T], /, *arguments: P.args, **named: P.kwargs
    ) -> Generator[T]: ...
    def watch_query(self, query: str | Callable[..., Any], /, *arguments: Any, **named: Any) -> Generator[Any]:
        """Yields the current result of a query, and then each new result. The iteration never ends by itself.

            for flag in client.watch_query(Flags.get, "dark-mode"): ...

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

    def _follow[T](self, watch: StreamState[T], cancel: Cancellation | None = None) -> Generator[T]:
        while True:
            try:
                yield from self.run(watch.prepare(), cancel)
                yield from self._stream(watch, cancel)
            except (httpx.HTTPError, Error, Reconnect) as error:
                raise_if_canceled(cancel)
                watch.ended(error)
            else:
                raise_if_canceled(cancel)
                watch.ended(None)

    def _stream[T](self, watch: StreamState[T], cancel: Cancellation | None) -> Iterator[T]:
        pid, transport, step = os.getpid(), self._pools.create(), watch.request()
        response = pieces = None
        try:
            with interrupted_by(cancel, request := step.build(step.seconds)):
                response = transport.handle_request(request)
                response.request = request
                if not response.is_success:
                    response.read()
                watch.opened(response)
                for data in (pieces := response.iter_bytes()):
                    yield from watch.take(data)
                    if os.getpid() != pid or self._pools.closed:
                        raise Reconnect
        finally:
            if os.getpid() == pid:
                transport.close()
            else:
                inherited.append((transport, response, pieces))

    @overload
    def transaction[T, **P](
        self, work: Callable[Concatenate[Transaction, P], T], *, fence: FenceSource | None = None
    ) -> Callable[P, T]: ...
    @overload
    def transaction[**P, T](
        self, *, fence: FenceSource | None = None
    ) -> Callable[[Callable[Concatenate[Transaction, P], T]], Callable[P, T]]: ...
    def transaction(
        self, work: Callable[..., Any] | None = None, *, fence: FenceSource | None = None
    ) -> Callable[..., Any]:
        """Decorates a function so that it runs as an optimistic transaction.

        `work` receives a `Transaction` as its first argument. The returned function takes the remaining arguments, and
        returns the result of `work`. All reads see the same revision, and all writes are committed atomically when
        `work` returns. If `work` raises an exception, nothing is written.

        If the transaction reads a key and that key changes before the commit, `work` runs again, as often as necessary.
        `work` must therefore have no other side effects. A transaction that writes is limited to 128 written keys and
        128 keys that it reads or assigns, or to the members' `--max-txn-ops`. A read-only transaction can read any
        number of keys. Raises `TypeError` if `work` is a generator or an async function.

        After a conflict, this client's transactions on the same keys take turns, each for at most a second. After
        further conflicts, a transaction also pauses for up to half a second.

        `fence` takes a `Lock` or a `Term`, as in `transaction(work, fence=lock)` or `@transaction(fence=lock)`. If it
        is no longer held at the commit, the call writes nothing and raises `Lost`, even if `work` has only read.
        """
        if work is None:
            return functools.partial(self.transaction, fence=fence)
        check_function(work, is_async=False)

        @functools.wraps(work)
        def committed(*arguments: Any, **named: Any) -> Any:
            fence_headers = conditions(None, fence_of(fence))
            with ThreadTurn(self._lanes().turns) as turn:
                while True:
                    transaction = Transaction(self)
                    with transaction.draft:
                        result = check_result(work(transaction, *arguments, **named))
                    for seconds in turn.before_commit(transaction.draft):
                        turn.wait(seconds)
                    if self.run(self._calls.commit(transaction.draft, fence_headers)):
                        return result
                    for seconds in turn.after_conflict(transaction.draft):
                        turn.wait(seconds)

        return committed

    # -- leases, locks, elections -----------------------------------------------------------------------------------

    def lease(self, ttl: float = 10.0) -> Lease:
        """Returns a `Lease` to use in a `with` block. Entering the block grants the lease.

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
        """Returns a `Lock` to use in a `with` block. Entering the block acquires the lock `name`.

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
        """Returns a `Term` for a `with` block. The block starts when this client wins the election `name`.

        While this client is the leader, any client can read `value` with the method `leader`. A typical value is this
        program's address. `ttl`, `wait` and `cancel` work as for `lock`. Entering the block raises `Held` if another
        client still leads after `wait` seconds. Leaving the block resigns the leadership.
        """
        return Term(self, "elections", name, {"value": value}, ttl, wait, cancel)

    def leader(self, name: str) -> str | None:
        """Returns the value that the leader of the election `name` has published, or None if there is no leader."""
        return self.run(self._calls.leader(name))

    # -- state machines ---------------------------------------------------------------------------------------------

    @overload
    def do(self, command: str, /, **named: Any) -> Any: ...
    @overload
    def do[T, **P](self, command: Callable[Concatenate[Any, P], T], /, *arguments: P.args, **named: P.kwargs) -> T: ...
    def do(self, command: Method, /, *arguments: Any, **named: Any) -> Any:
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
        return self.run(self._calls.do(command, named, arguments))

    def waiting(self, seconds: float) -> Waiting:
        """Returns an object whose `do` method waits for up to `seconds` while the command raises `NotYet`.

            job = client.waiting(30).do(Jobs.take, "w1")

        The command is executed again after each change to the data that it has read. If several calls are waiting, the
        oldest call is executed first. The wait continues during an outage. The time limit of the call is `seconds` plus
        the client's timeout. If a response was lost, the client sends one more request to learn the outcome. That
        request can extend the call by up to one more timeout.

        `seconds` may be `math.inf`. Raises `ValueError` if `seconds` is negative or not a number.
        """
        return Waiting(self.run, self._calls, seconds)

    @overload
    def query(self, query: str, /, **named: Any) -> Any: ...
    @overload
    def query[T, **P](self, query: Callable[Concatenate[Any, P], T], /, *arguments: P.args, **named: P.kwargs) -> T: ...
    def query(self, query: Method, /, *arguments: Any, **named: Any) -> Any:
        """Runs a query of a custom state machine, and returns its result. The read is linearizable.

        `query` is a `@query` method or its name. The arguments, the result and the errors work as in `do`. If the class
        has no such query, the error code is `no_such_query`.
        """
        return self.run(self._calls.query(query, named, arguments))

    def run[T](self, steps: Steps[T], cancel: Cancellation | None = None) -> T:
        """Runs a client call that is written as a generator of requests and pauses, and returns the call's result.

        This method is for internal use.
        """
        return self._performer.run(steps, self._pools.check_open, cancel)

    def _call[T](self, call: Call[T]) -> T:
        return self._lanes().run(call, self.run)

    def _lanes(self) -> ThreadLanes:
        """A forked child must not send its parent's calls, and may have inherited a locked mutex."""
        if (lanes := self._lanes_by_pid.get(pid := os.getpid())) is None:
            lanes = self._lanes_by_pid.setdefault(pid, ThreadLanes(self._calls, self._support))
        return lanes

    def _run_even_if_closed[T](self, steps: Steps[T]) -> T:
        return self._performer.run(steps, lambda: None)


class Transaction:
    """A transaction's view of the store. A function decorated with `Client.transaction` receives this view.

    It works like a dictionary of strings, and its reads see the transaction's own writes:

    * `t[key]` returns the value as UTF-8 text, and raises `KeyError` if the key does not exist.
    * `key in t` tests whether the key exists.
    * `t[key] = value` buffers a write. The value is text, bytes or a number, and anything else raises `TypeError`.
      An existing key keeps its lease or TTL, which is not renewed. The assignment needs permission to read the key.
    * `del t[key]` buffers a deletion. The key does not have to exist.

    Once the function has returned, any use of the view raises `RuntimeError`.
    """

    def __init__(self, client: Client) -> None:
        self._client, self.draft = client, TxnBuffer()

    @overload
    def get(self, key: str, default: str) -> str: ...
    @overload
    def get(self, key: str, default: None = None) -> str | None: ...
    def get(self, key: str, default: str | None = None) -> str | None:
        """Returns the value of a key as UTF-8 text, or `default` if the key does not exist.

        The first read determines the revision at which the transaction reads. A later read raises `Compacted` if that
        revision has been compacted in the meantime.
        """
        draft = self.draft
        if not draft.known(key):
            self._client._call(operations.read_into(self._client._calls, draft, key))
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
        """Buffers a write like `t[key] = value`, and determines the key's lease.

        * `lease`: a `Lease` or a lease ID. The commit raises `Lost` if that lease has ended.
        * `ttl`: the number of seconds after the commit at which the key expires.
        * `keep_lease`: keeps the key's lease or TTL, without renewing it. This counts as a read. If the key does not
          exist, the transaction raises `KeyError` and writes nothing.

        With none of these arguments, the key is detached from its lease.
        """
        self.draft.put(key, value, lease_id(lease), ttl, keep_lease=keep_lease)

    def __getitem__(self, key: str) -> str:
        text = self.get(key)
        if text is None:
            raise KeyError(key)
        return text

    def __contains__(self, key: str) -> bool:
        return self.get(key) is not None

    def __setitem__(self, key: str, value: Storable) -> None:
        self.draft.assign(key, value)

    def __delitem__(self, key: str) -> None:
        self.draft.delete(key)
