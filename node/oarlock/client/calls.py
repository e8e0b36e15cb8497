"""Builds the requests for each client call, and interprets the responses. This module does no I/O."""

import time
from collections.abc import Callable
from functools import cached_property
from math import inf
from typing import Any, NamedTuple, Protocol

import httpx

from oarlock.client.cluster_identity import CLUSTER_HEADER, only_in
from oarlock.client.commands import CommandCall
from oarlock.client.encoding import (
    key_path,
    lease_path,
    lock_path,
    query_of,
    quoted_name,
    to_base64,
    to_bytes,
    to_json,
)
from oarlock.client.endpoints import Endpoints
from oarlock.client.pages import KeyInfo, Page, items_of, key_infos_of, page_of
from oarlock.client.responses import (
    Item,
    check_response,
    item_of,
    result_of,
    text_in,
    was_found,
)
from oarlock.client.retries import (
    QUICK_SECONDS,
    Retrier,
    Steps,
    WriteIdentity,
    is_undecided,
    sent_at,
    uuid7,
    wait_while_responsive,
)
from oarlock.client.txn_buffer import TxnBuffer
from oarlock.client.typed_calls import Method, encode_call
from oarlock.errors import Error, Lost

__all__ = ["JSON", "TIMEOUT_SECONDS", "Calls", "FenceSource", "KeyListing", "LockEntry", "uuid7"]


TIMEOUT_SECONDS = 10.0
# A keepalive or a release gets this many attempts per TTL, so that it reaches a healthy member before the lease
# expires.
ATTEMPTS_PER_TTL = 8
# A keepalive is retried for the duration of a Raft election, even if the TTL is shorter. The retry can still succeed,
# because a new leader restarts the TTL.
ELECTION_SECONDS = 4.0
JSON = {"content-type": "application/json"}


class FenceSource(Protocol):
    """The part of a held lock or a won election that a fenced write needs: the name and the fencing token."""

    @property
    def name(self) -> str: ...
    @property
    def token(self) -> int: ...


class LockEntry(NamedTuple):
    """An entry in the queue of a lock or an election. The first entry is the holder's."""

    name: str
    token: int
    lease: str
    cluster: str = ""  # A different cluster may have given the same token to a different holder.


class KeyListing(NamedTuple):
    items: list[Item]
    revision: int
    cluster: str


class Calls:
    def __init__(self, urls: list[str] | Callable[[], list[str]], timeout: float, *, surveys: bool = False) -> None:
        self.endpoints, self.timeout = Endpoints(urls), timeout
        self.waiters: set[object] = set()  # this client's lock acquisitions (`LockLifecycle`) that are still waiting
        self._retrier = Retrier(self.endpoints, timeout, surveys=surveys)
        self.send, self.survey = self._retrier.send, self._retrier.survey

    # -- keys -------------------------------------------------------------------------------------------------------

    def put(
        self,
        key: str,
        value: str | bytes,
        lease: str,
        ttl: float | None,
        if_revision: int | None,
        fence: FenceSource | None,
        timeout: float | None = None,
    ) -> Steps[int]:
        parameters = {"lease": lease} if lease else {}
        if ttl is not None:
            parameters["ttl_seconds"] = str(ttl)
        headers = conditions(if_revision, fence)
        response = yield from self.send(
            "PUT", key_path(key, parameters), to_bytes(value), headers, write=WriteIdentity(), timeout=timeout
        )
        revision: int = check_response(response).json()["revision"]
        return revision

    def get(self, key: str, revision: int | None, timeout: float | None = None) -> Steps[Item | None]:
        path = key_path(key, _revision_parameters(revision))
        return item_of(key, (yield from self.send("GET", path, timeout=timeout)))

    def delete(
        self, key: str, if_revision: int | None, fence: FenceSource | None, timeout: float | None = None
    ) -> Steps[bool]:
        headers = conditions(if_revision, fence)
        if if_revision == 0:
            reason = (
                "delete does not accept if_revision=0, which means that the key must not exist; pass the key's"
                " revision, or omit if_revision"
            )
            raise Error(reason, code="invalid_argument", outcome="not_applied", status=400)
        response = yield from self.send("DELETE", key_path(key), b"", headers, write=WriteIdentity(), timeout=timeout)
        return was_found(response, "key_not_found")

    def increment(
        self, key: str, by: int, ttl: float | None, fence: FenceSource | None, timeout: float | None = None
    ) -> Steps[int]:
        body = to_json({"key_b64": to_bytes(key), "by": by} | ({} if ttl is None else {"ttl_seconds": ttl}))
        headers = JSON | conditions(None, fence)
        steps = self.send("POST", "/v1/increment", body, headers, write=WriteIdentity(), timeout=timeout)
        try:
            value: int = check_response((yield from steps)).json()["value"]
        except Error as error:
            if error.code != "no_such_route":
                raise
            reason = f"{error}. If the URL is right, upgrade the cluster, because release 0.7 cannot increment keys"
            raise Error(reason, code=error.code, outcome=error.outcome, status=error.status) from None
        return value

    def delete_below(self, prefix: str, fence: FenceSource | None) -> Steps[int]:
        if not to_bytes(prefix):  # It usually comes from a setting that is not set.
            raise ValueError("the prefix is empty, so it would match every key; to delete them all, call delete_all()")
        return self._delete_many({"prefix": prefix}, fence)

    def delete_all(self) -> Steps[int]:
        return self._delete_many({"all": "true"}, None)

    def _delete_many(self, parameters: dict[str, str], fence: FenceSource | None) -> Steps[int]:
        path = "/v1/kv" + query_of(parameters)
        response = yield from self.send("DELETE", path, b"", conditions(None, fence), write=WriteIdentity())
        count: int = check_response(response).json()["deleted"]
        return count

    def listing(self, prefix: str, revision: int | None = None, *, only_first: bool = False) -> Steps[KeyListing]:
        """Reads the keys that start with a prefix, at one revision. The timeout applies to each page separately."""
        parameters = {"prefix": prefix, **_revision_parameters(revision), **({"limit": "1"} if only_first else {})}
        return KeyListing(*(yield from self._pages(parameters, items_of, only_first=only_first)))

    def key_infos(self, prefix: str, revision: int | None) -> Steps[tuple[list[KeyInfo], int, str]]:
        """Works like `listing`, but reads no values."""
        return self._pages({"prefix": prefix, "keys_only": "true", **_revision_parameters(revision)}, key_infos_of)

    def _pages[T](
        self, parameters: dict[str, str], convert: Callable[[Page], list[T]], *, only_first: bool = False
    ) -> Steps[tuple[list[T], int, str]]:
        items: list[T] = []
        path, cluster = "/v1/kv" + query_of(parameters), ""
        while True:
            response = check_response((yield from self.send("GET", path, b"", only_in(cluster))))
            page, cluster = page_of(response), response.headers.get(CLUSTER_HEADER, "")
            items += convert(page)
            path = page.next
            if only_first or not path:
                return items, page.revision, cluster

    def read_into(self, draft: TxnBuffer, key: str, timeout: float | None = None) -> Steps[None]:
        """Reads a key for a transaction. The first read determines the revision and the cluster of the others."""
        while draft.revision != 0:
            revision = draft.revision
            path = key_path(key, _revision_parameters(revision))
            response = yield from self.send("GET", path, b"", only_in(draft.cluster), timeout=timeout)
            item, cluster = item_of(key, response), response.headers.get(CLUSTER_HEADER, "")
            if draft.record_read(key, item, revision or int(response.headers["oarlock-revision"]), cluster):
                return
        draft.read[key] = None  # The store is empty at revision 0, which a request cannot name.

    def transact(self, body: dict[str, Any] | bytes, headers: dict[str, str] | None = None) -> Steps[dict[str, Any]]:
        """Sends a transaction to `/v1/txn`, and returns the decoded response.

        A dict is encoded as JSON. If `body` is bytes, it must already be JSON, and is sent unchanged.
        """
        result: dict[str, Any] = check_response((yield from self._send_transaction(body, headers or {}))).json()
        return result

    def _send_transaction(self, body: dict[str, Any] | bytes, headers: dict[str, str]) -> Steps[httpx.Response]:
        content = body if isinstance(body, bytes) else to_json(body)
        return self.send("POST", "/v1/txn", content, JSON | headers, write=WriteIdentity())

    def commit(self, draft: TxnBuffer, fence_headers: dict[str, str]) -> Steps[bool]:
        """Commits a client-side transaction. Returns False if a key that it has read, or the cluster, has changed."""
        if not draft.written and not fence_headers:
            return True
        for key in draft.keys_to_read():
            yield from self.read_into(draft, key)
        draft.check_kept_leases()
        try:
            while not (yield from self._try_commit(draft, only_in(draft.cluster) | fence_headers)):
                if not (yield from self._correct_assumed_leases(draft)):
                    return False
        except Lost as error:
            if fence_headers or error.code != "cluster_changed":
                raise
            return False
        return True

    def _try_commit(self, draft: TxnBuffer, headers: dict[str, str]) -> Steps[bool]:
        response = yield from self._send_transaction(draft.body({}), headers)
        if response.status_code == 400 and "unknown field `ttl_seconds`" in response.text:
            return (yield from self._commit_with_leases(draft, headers, response))
        succeeded: bool = check_response(response).json()["succeeded"]
        return succeeded

    def _correct_assumed_leases(self, draft: TxnBuffer) -> Steps[bool]:
        """Reads the leases of the keys that were assigned but not read. Returns True if an assumption was wrong."""
        if not (assumed := draft.unread_assignments()):
            return False
        reads = to_json({"then": [{"get_b64": to_base64(to_bytes(key))} for key in assumed]})
        results = check_response((yield from self.send("POST", "/v1/txn", reads, JSON))).json()["results"]
        leases = [(result["item"] or {}).get("lease", "") for result in results]
        draft.assumed_leases = dict(zip(assumed, leases, strict=True))
        return draft.assumed_leases != assumed

    def _commit_with_leases(self, draft: TxnBuffer, headers: dict[str, str], rejection: httpx.Response) -> Steps[bool]:
        """Commits with a granted lease for each TTL, because a member of release 0.7 has rejected `ttl_seconds`."""
        if is_undecided(rejection):
            reason = (
                "the commit is unconfirmed, and then reached a member that has not been upgraded; read the current"
                " state before you retry"
            )
            raise Error(reason, code="version_not_in_force", outcome="unknown", status=503)
        granted = {}
        for key, write in draft.written.items():
            if write.ttl is not None:
                granted[key] = yield from self.grant(write.ttl)
        succeeded: bool = (yield from self.transact(draft.body(granted), headers))["succeeded"]
        if not succeeded:  # After an error, the leases expire instead, because the outcome may be unknown.
            for lease in granted.values():
                yield from self.revoke(lease)
        return succeeded

    # -- leases -----------------------------------------------------------------------------------------------------

    def grant(self, ttl: float, write: WriteIdentity | None = None) -> Steps[str]:
        response = yield from self.send(
            "POST", "/v1/leases", to_json({"ttl_seconds": ttl}), JSON, write=write or WriteIdentity()
        )
        lease: str = check_response(response).json()["lease"]
        return lease

    def keep_alive(self, lease: str, ttl: float | None = None, cluster: str = "") -> Steps[float]:
        """Renews a lease, and returns the monotonic time at which the successful request was sent.

        The lease is valid for at least its TTL from that time.
        """
        path = f"{lease_path(lease)}/keepalive"
        if not ttl:
            return sent_at(check_response((yield from self.send("POST", path))))
        timeout = min(self.timeout, max(ttl, ELECTION_SECONDS))
        steps = self.send("POST", path, b"", only_in(cluster), longest=ttl / ATTEMPTS_PER_TTL, timeout=timeout)
        return sent_at(check_response((yield from steps)))

    def revoke(
        self, lease: str, write: WriteIdentity | None = None, ttl: float = inf, cluster: str = ""
    ) -> Steps[bool]:
        """Revokes a lease. Returns False if the lease had already expired or been revoked."""
        response = yield from self.send(
            "DELETE",
            lease_path(lease),
            b"",
            only_in(cluster),
            write=write or WriteIdentity(),
            longest=ttl / ATTEMPTS_PER_TTL,
        )
        return was_found(response, "lease_not_found")

    def leases(self) -> Steps[list[dict[str, Any]]]:
        leases: list[dict[str, Any]] = []
        path = "/v1/leases"
        while path:
            body = check_response((yield from self.send("GET", path))).json()
            leases += body["leases"]
            path = body.get("next", "")
        return leases

    # -- locks and elections ----------------------------------------------------------------------------------------

    def leave(self, kind: str, entry: LockEntry, write: WriteIdentity, ttl: float) -> Steps[bool]:
        """Releases a lock, or resigns from an election. `entry` is this client's entry in the queue.

        Returns False if the client is no longer the holder.
        """
        response = yield from self.send(
            "DELETE", lock_path(kind, entry.name), b"", _if_token(entry), write=write, longest=ttl / ATTEMPTS_PER_TTL
        )
        return was_found(response, "stale_fence")

    def proclaim(self, entry: LockEntry, value: str) -> Steps[None]:
        content, headers = to_json({"value": value}), _if_token(entry) | JSON
        check_response(
            (yield from self.send("PUT", lock_path("elections", entry.name), content, headers, write=WriteIdentity()))
        )

    def leader(self, name: str) -> Steps[str | None]:
        response = yield from self.send("GET", lock_path("elections", name))
        return text_in(response.json(), "value") if was_found(response, "not_elected") else None

    # -- state machines ---------------------------------------------------------------------------------------------

    def do(
        self, command: Method, named: dict[str, Any], arguments: tuple[Any, ...] = (), wait_seconds: float = 0.0
    ) -> Steps[Any]:
        call = encode_call("command", command, arguments, named)
        return (yield from CommandCall(self._retrier, call, wait_seconds).run())

    def query(self, query: Method, named: dict[str, Any], arguments: tuple[Any, ...] = ()) -> Steps[Any]:
        call = encode_call("query", query, arguments, named)
        started_at, may_be_slow = time.monotonic(), call.path not in self._quick_queries
        self._quick_queries.discard(call.path)
        steps = self.send("POST", call.path, call.body, call.headers, may_be_slow=may_be_slow)
        if len(self.endpoints.urls) > 1:  # A single URL may be a load balancer, which could pass a probe to any member.
            steps = wait_while_responsive(steps, call.path)
        result = result_of((yield from steps))
        if time.monotonic() - started_at < QUICK_SECONDS:
            self._quick_queries.add(call.path)
        return call.result(*result)

    @cached_property
    def _quick_queries(self) -> set[str]:
        """The paths of the queries whose latest call has succeeded quickly."""
        return set()


def conditions(if_revision: int | None, fence: FenceSource | None) -> dict[str, str]:
    """Returns the headers of a conditional write. An `if_revision` of 0 requires that the key does not exist."""
    headers: dict[str, str] = {}
    if if_revision is not None:
        headers = {"if-match": f'"{if_revision}"'} if if_revision else {"if-none-match": "*"}
    if fence is not None:
        if not getattr(fence, "token", 0):
            raise TypeError("fence must be a lock that is held; use the lock within its `with` block")
        headers["oarlock-fence"] = f"{quoted_name(fence.name)};{fence.token}"
        headers |= only_in(fence.cluster if isinstance(fence, LockEntry) else "")
    return headers


def _if_token(entry: LockEntry) -> dict[str, str]:
    return {"if-match": f'"{entry.token}"'} | only_in(entry.cluster)


def _revision_parameters(revision: int | None) -> dict[str, str]:
    """Returns the query parameters for a read at `revision`.

    The parameter `min_revision` makes a lagging member wait until it has applied that revision, instead of rejecting
    the read.
    """
    return {} if revision is None else {"revision": str(revision), "min_revision": str(revision)}
