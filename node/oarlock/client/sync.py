"""The client for programs with threads. What it asks is in `calls.py`."""

from __future__ import annotations

import functools
import os
import threading
from collections.abc import Callable, Iterator, Sequence
from types import TracebackType
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

import httpx

from oarlock.client.calls import TIMEOUT_SECONDS, Calls, FenceSource
from oarlock.client.pools import Pools, default_headers, inherited
from oarlock.client.responses import Change, Item
from oarlock.client.retries import Steps
from oarlock.client.sync_leases import Lease, Lock, Term, finish_releases
from oarlock.client.sync_steps import StepExecutor
from oarlock.client.txn_buffer import TxnBuffer
from oarlock.client.watches import Reconnect, WatchState
from oarlock.client.with_blocks import fence_of, lease_id
from oarlock.errors import Error
from oarlock.tls import trusted

__all__ = ["Client", "Lease", "Lock", "Term", "Transaction"]

T = TypeVar("T")
P = ParamSpec("P")


class Client:
    """Threads may share a client. A forked child may use it too, and gets its own connections."""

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
        self._pools = Pools(lambda: httpx.Client(headers=headers, verify=context, trust_env=False))
        self._performer = StepExecutor(self._pools)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if kind is not None and not issubclass(kind, Exception):  # the interrupt may have prevented a lock's __exit__
            finish_releases(lambda keeper: keeper.client is self and keeper.owner == threading.get_ident())
        self.close()

    def close(self) -> None:
        """Closes the connections. Leases and locks that are still held are no longer renewed."""
        finish_releases(lambda keeper: keeper.client is self and keeper.claim.ending)
        self._pools.closed = True
        for http in self._pools.unused():
            http.close()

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
        """The new revision. `lease`: the key goes with it; `ttl`: the key ends after so many seconds. `if_revision`:
        only if the key is at that one, 0 if there is none, or Conflict. `fence`: only while that lock is held, or Lost.
        """
        return self.run(self._calls.put(key, value, lease_id(lease), ttl, if_revision, fence_of(fence)))

    def get(self, key: str, *, revision: int | None = None) -> Item | None:
        """`revision`: as it was then."""
        return self.run(self._calls.get(key, revision))

    def delete(self, key: str, *, if_revision: int | None = None, fence: FenceSource | None = None) -> bool:
        """Whether there was one."""
        return self.run(self._calls.delete(key, if_revision, fence_of(fence)))

    def delete_prefix(self, prefix: str, *, fence: FenceSource | None = None) -> int:
        """Deletes all keys below it at once; how many there were."""
        return self.run(self._calls.delete_below(prefix, fence_of(fence)))

    def list(self, prefix: str = "", *, revision: int | None = None) -> list[Item]:
        """All keys below it, as they were at one moment."""
        return self.run(self._calls.listing(prefix, revision)).items

    def watch(
        self,
        key: str | None = None,
        *,
        prefix: str | None = None,
        since: int | None = None,
        current: bool = False,
        previous: bool = False,
    ) -> Iterator[Change]:
        """Changes of a key, or of all keys below a prefix, without end: in order, none missing, none twice, whichever
        member answers. `since`: from this revision on, or Compacted. `current`: first what there is. `previous`: with
        what was there before."""
        watch = WatchState(self._calls, key, prefix, since, previous, current)
        while True:
            try:
                yield from self.run(watch.prepare())
                yield from self._stream(watch)
            except (httpx.HTTPError, Error, Reconnect) as error:
                watch.ended(error)
            else:
                watch.ended(None)

    def _stream(self, watch: WatchState) -> Iterator[Change]:
        pid, http, request = os.getpid(), self._pools.create(), watch.request()
        answer = pieces = None
        try:
            answer = http.send(request.build(http, request.seconds), stream=True)
            if not answer.is_success:
                answer.read()
            watch.opened(answer)
            for data in (pieces := answer.iter_bytes()):
                yield from watch.take(data)
                if os.getpid() != pid or self._pools.closed:
                    raise Reconnect
        finally:
            if os.getpid() == pid:
                http.close()
            else:
                inherited.append((http, answer, pieces))

    def transaction(self, work: Callable[Concatenate[Transaction, P], T]) -> Callable[P, T]:
        """Makes a function a transaction: what it reads is of one moment, what it writes is written at once, and it
        runs again if somebody has changed what it has read. So it must do nothing else."""

        @functools.wraps(work)
        def committed(*arguments: P.args, **named: P.kwargs) -> T:
            while True:
                transaction = Transaction(self)
                result = work(transaction, *arguments, **named)
                draft = transaction.draft
                if not draft.written or self.run(self._calls.transact(draft.body()))["succeeded"]:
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

    def leader(self, name: str) -> str | None:
        """What the leader of an election says; None if nobody leads."""
        return self.run(self._calls.leader(name))

    # -- machines ---------------------------------------------------------------------------------------------------

    def do(self, command: str, /, **arguments: Any) -> Any:
        """Runs a machine's command, and returns its result. Raises Rejected, and Error."""
        return self.run(self._calls.do(command, arguments))

    def query(self, query: str, /, **arguments: Any) -> Any:
        return self.run(self._calls.query(query, arguments))

    def run(self, steps: Steps[T]) -> T:
        return self._performer.run(steps, self._pools.check_open)

    def _run_even_if_closed(self, steps: Steps[T]) -> T:
        return self._performer.run(steps, lambda: None)


class Transaction:
    """Keys as a dictionary of texts. `t[key]` raises KeyError where there is none."""

    def __init__(self, client: Client) -> None:
        self._client, self.draft = client, TxnBuffer()

    def get(self, key: str, default: str | None = None) -> str | None:
        draft = self.draft
        if not draft.known(key):
            steps = self._client._calls.snapshot_of(key, draft.revision)
            draft.read[key], draft.revision = self._client.run(steps)
        text = draft.text(key)
        return default if text is None else text

    def __getitem__(self, key: str) -> str:
        text = self.get(key)
        if text is None:
            raise KeyError(key)
        return text

    def __contains__(self, key: str) -> bool:
        return self.get(key) is not None

    def __setitem__(self, key: str, value: object) -> None:
        self.draft.write(key, value)

    def __delitem__(self, key: str) -> None:
        self.draft.written[key] = None
