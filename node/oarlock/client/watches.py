"""Tracks the revision of a watch across connections, and decides what to do when a stream ends. It does no I/O.

* If no member has ever responded to the client, a watch fails after the timeout. Once any member has responded, the
  watch keeps retrying for as long as an outage lasts.
* If a stream's token is revoked, the stream is opened again, because the client may have a new token.
* If the cluster has been replaced, a watch never resumes from its old revision in the new cluster.
"""

import logging
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator
from typing import Any

import httpx
import msgspec

from oarlock.client.calls import Calls, KeyListing
from oarlock.client.cluster_identity import CLUSTER_HEADER
from oarlock.client.encoding import query_of, to_base64, to_bytes
from oarlock.client.responses import (
    Change,
    change_in,
    check_response,
    error_in,
    foreign_response,
    is_from_member,
    is_members_error,
    is_temporary,
    is_wrong_address,
    may_be_outdated,
    unreachable,
    verification_error,
)
from oarlock.client.retries import (
    FIRST_PAUSE_SECONDS,
    HEARTBEAT_SECONDS,
    LAST_PAUSE_SECONDS,
    UNVERIFIED_ROUNDS,
    AttemptStep,
    PauseStep,
    Steps,
    jittered,
    most_informative,
)
from oarlock.errors import Compacted, Error

log = logging.getLogger("oarlock.client")

QUIET_SECONDS = 3.0 * HEARTBEAT_SECONDS  # After this time without data, a stream reconnects.
HEADERS = {"accept": "application/x-ndjson", "oarlock-heartbeat": str(HEARTBEAT_SECONDS)}


class Reconnect(Exception):
    """Raised to close a watch's stream, so that the watch can check the cluster's revision before it reconnects."""


class StreamState[T](ABC):
    """Chooses the member for each connection of a watch or a live query, and splits the stream into messages.

    For each connection, the caller first runs `prepare`, and then sends the HTTP request that the method `request`
    returns. It then passes the response to `opened` and each chunk of the body to `take`. Finally, it calls `ended`.
    """

    def __init__(self, calls: Calls) -> None:
        self._calls = calls
        self._cluster = ""
        self._urls, self._is_open = calls.endpoints.urls, False
        self._url, self._partial, self._lines = "", bytearray(), 0
        self._idle_seconds, self._pause = QUIET_SECONDS, 0.0
        self._errors: dict[str, Error] = {}  # the latest error of each endpoint since the last message
        self._failing_since: float | None = time.monotonic()
        self._reached_cluster = self._warned = False
        self._unverified = 0  # the number of consecutive connections that failed to verify the server's certificate

    @abstractmethod
    def request(self) -> AttemptStep:
        """Returns the request that opens the stream."""

    @abstractmethod
    def _items(self, message: dict[str, Any]) -> list[T]:
        """Converts one JSON message from the stream to the key changes or query results to yield to the user."""

    @abstractmethod
    def _cluster_replaced(self, evidence: str) -> None:
        """Handles the discovery that the endpoints now belong to a different cluster, for example after a restore.

        A subclass may raise Error here to end the stream. `evidence` describes how the replacement was detected.
        """

    # -- before a connection ----------------------------------------------------------------------------------------

    def prepare(self) -> Steps[list[T]]:
        """Prepares the next connection. Before a reconnect, it pauses with exponential backoff.

        Returns the items to yield to the user before the stream is opened, such as the current keys of a watch.
        """
        self._url, self._urls, self._is_open = "", self._calls.endpoints.urls, False
        if self._pause:
            yield PauseStep(jittered(self._pause))
        self._pause = min(2 * self._pause, LAST_PAUSE_SECONDS) or FIRST_PAUSE_SECONDS
        yield from self._calls.survey()
        return []

    def _choose_endpoint(self) -> float:
        """Sets `_url` for the next connection, and returns how long that connection may be silent, in seconds."""
        urls = self._calls.endpoints.in_order()
        if not urls:
            raise most_informative([])
        self._url = next((url for url in urls if url not in self._errors), urls[0])
        self._partial, self._lines = bytearray(), 0
        seconds = self._idle_seconds
        if not self._reached_cluster and not self._warned and self._failing_since is not None:
            remaining = self._failing_since + self._calls.timeout - time.monotonic()
            share = self._calls.timeout / 3 * (1 + len(self._errors))
            seconds = max(FIRST_PAUSE_SECONDS, min(seconds, share, remaining))
        return seconds

    # -- during a connection ----------------------------------------------------------------------------------------

    def opened(self, response: httpx.Response) -> None:
        """Checks the HTTP status and the headers of a new stream.

        If the response has an error status, the caller must read its body before calling this method.
        """
        own, cluster = self._calls.endpoints.cluster, response.headers.get(CLUSTER_HEADER, "")
        own.observe(self._url, cluster, has_served=response.is_success)
        if cluster and own.id not in ("", cluster):
            raise own.mismatch(self._url, cluster, own.id)
        if not is_from_member(check_response(response)):
            raise foreign_response(response)
        self._calls.endpoints.responded(self._url, response.headers)
        self._is_open = True
        if cluster and self._cluster and cluster != self._cluster:
            self._cluster_replaced(f"its ID changed from {self._cluster} to {cluster}")
        self._cluster = cluster or self._cluster

    def take(self, data: bytes) -> Iterator[T]:
        """Buffers a chunk of the response body, and yields the items from each line that the chunk completes.

        Each byte is copied and searched for a line break only once, even if a line spans many chunks.
        """
        *line_ends, rest = data.split(b"\n")
        for end in line_ends:
            line, self._partial = self._partial, bytearray()
            line += end
            if line:
                yield from self._items(self._decode_line(line))
        self._partial += rest

    def _decode_line(self, line: bytearray) -> dict[str, Any]:
        try:
            message = msgspec.json.decode(line, type=dict[str, Any])
        except msgspec.DecodeError, UnicodeDecodeError:
            raise httpx.RemoteProtocolError("the stream contains a line that is not JSON") from None
        if "code" in message:
            raise error_in(message, message.get("status", 500))
        return message

    def _record_recovery(self) -> None:
        self._errors.clear()
        self._failing_since, self._pause, self._warned = None, FIRST_PAUSE_SECONDS, False
        self._idle_seconds = QUIET_SECONDS

    # -- after a connection -----------------------------------------------------------------------------------------

    def ended(self, cause: Exception | None) -> None:
        """Handles the end of a connection. Returns normally if the watch should reconnect, and raises Error if not.

        `cause` is the exception that ended the connection, or None if there was no exception.
        """
        if isinstance(cause, Reconnect):
            return
        timed_out = isinstance(cause, httpx.TimeoutException)
        self._unverified = self._unverified + 1 if verification_error(cause) else 0
        if not isinstance(cause, Error):
            self._calls.endpoints.cluster.observe(self._url, "")
            closed = httpx.RemoteProtocolError("the stream was closed")
            cause = unreachable(self._url, cause if isinstance(cause, httpx.HTTPError) else closed)
        cause.outcome = "not_applied"
        if self._is_open and cause.code == "unauthenticated":
            return
        if self._calls.endpoints.changed_since(self._urls) and may_be_outdated(cause):
            self._errors.clear()
            return
        if not (is_temporary(cause) or is_wrong_address(cause) or cause.retryable):
            raise cause
        if self._url:
            self._calls.endpoints.failed(self._url, timed_out=timed_out)
        self._record_failure(cause)

    def _record_failure(self, error: Error) -> None:
        self._errors.pop(self._url, None)
        self._errors[self._url] = error
        self._reached_cluster = self._reached_cluster or (is_members_error(error) and is_temporary(error))
        if self._failing_since is None:
            self._failing_since = time.monotonic()
        errors = list(self._errors.values())
        tried_all = len(errors) >= len(self._calls.endpoints.urls) or not self._url
        overdue = time.monotonic() + self._pause >= self._failing_since + self._calls.timeout
        error = most_informative(errors)
        if not self._reached_cluster:
            if tried_all and all(map(is_wrong_address, errors)):
                raise error from None
            has_wrong_ca = tried_all and self._unverified >= UNVERIFIED_ROUNDS * len(errors)
            if (overdue or has_wrong_ca or not self._url) and (
                is_wrong_address(error) or not self._calls.endpoints.confirmed
            ):
                raise error from None
        if overdue and not self._warned:
            self._warned = True
            log.warning("The watch keeps retrying, but the cluster is unavailable: %s", error)
        if not tried_all:
            self._pause = 0.0


class WatchState(StreamState[Change]):
    """The state of a watch on a key or a prefix."""

    def __init__(
        self, calls: Calls, key: str | None, prefix: str | None, since: int | None, previous: bool, current: bool
    ) -> None:
        if (key is None) == (prefix is None):
            raise TypeError("watch needs either a key or a prefix")
        if current and since is not None:
            raise TypeError("pass either since or current=True, because the current keys do not show past deletions")
        super().__init__(calls)
        self._previous = previous
        self._is_prefix, self._key = prefix is not None, prefix or key or ""
        self._next = since
        self._seen = 0  # the highest revision that a member has reported
        self._known: dict[str, int] | None = {} if current else None  # the mod revision of each reported key
        self._must_list, self._must_verify = current, False
        self._checked_start = False
        self._last: Change | None = None  # the last change of the stream's latest revision

    def continues_after(self, change: Change) -> bool:
        """Returns True if the stream has delivered further changes with the revision of the change just yielded."""
        return self._last is not None and change is not self._last

    def prepare(self) -> Steps[list[Change]]:
        self._last = None
        yield from super().prepare()
        if self._must_verify:
            self._verify((yield from self._calls.listing(self._key, only_first=True)))
        if not self._must_list:
            return []
        return self._changes_from_listing((yield from self._calls.listing(self._key, only_first=not self._is_prefix)))

    def _verify(self, listing: KeyListing) -> None:
        """Finds out why a member has reported an old revision: either that member lags, or the cluster was replaced.

        The argument `listing` comes from a linearizable read, so it has the cluster's current revision. If the watch
        has seen a higher revision, or was told to resume after one, the cluster was replaced, and this method raises
        Compacted.
        """
        self._must_verify = False
        if listing.revision < self._seen:
            raise self._cluster_changed_error(f"its revision went back from {self._seen} to {listing.revision}")
        if not self._checked_start and self._next is not None and self._next > listing.revision + 1:
            raise self._cluster_changed_error(f"the watch starts at {self._next}, but it is only at {listing.revision}")
        self._checked_start = True

    def _cluster_changed_error(self, evidence: str) -> Compacted:
        self._forget_revisions()
        reason = f"the watched cluster was replaced by a different one ({evidence})"
        if self._known is not None:
            log.warning("The watch reads its keys again, because %s", reason)
        return Compacted(f"{reason}; read the keys again and start a new watch", code="cluster_changed")

    def _forget_revisions(self) -> None:
        """Forgets the revision of each key, so that the watch reports all keys again.

        This is necessary if the cluster was replaced. In the new cluster, a key may have the same revision as before
        but a different value.
        """
        if self._known is not None:
            self._known = dict.fromkeys(self._known, 0)

    def _changes_from_listing(self, listing: KeyListing) -> list[Change]:
        """Compares a fresh listing of the keys with what the watch has reported so far.

        Returns a delete event for each key that is gone, and a put event for each key that is new or modified.
        """
        if listing.cluster != self._cluster and self._cluster:
            self._forget_revisions()
        assert self._known is not None
        items = [item for item in listing.items if self._is_prefix or to_bytes(item.key) == to_bytes(self._key)]
        revisions = {item.key: item.revision for item in items}
        changes = [Change("delete", key, b"", listing.revision) for key in self._known if key not in revisions]
        for item in items:
            if self._known.get(item.key) != item.revision:
                changes.append(Change("put", item.key, item.value, item.revision, item.version, item.lease))
        self._known, self._seen, self._next, self._cluster = (
            revisions,
            listing.revision,
            listing.revision + 1,
            listing.cluster,
        )
        self._must_list, self._reached_cluster = False, True
        return changes

    def request(self) -> AttemptStep:
        seconds = self._choose_endpoint()
        parameters = {"prefix_b64" if self._is_prefix else "key_b64": to_base64(to_bytes(self._key))}
        if self._next is not None:
            parameters["from"] = str(self._next)
        if self._previous:
            parameters["prev"] = "true"
        return AttemptStep("GET", f"{self._url}/v1/watch{query_of(parameters)}", HEADERS, b"", seconds)

    def _cluster_replaced(self, evidence: str) -> None:
        raise self._cluster_changed_error(evidence)

    def _items(self, message: dict[str, Any]) -> list[Change]:
        revision, is_first = message["revision"], self._lines == 0
        self._lines += 1
        self._reached_cluster = True
        if is_first and revision + 1 < (self._next or 0) and (revision < self._seen or not self._checked_start):
            self._must_verify = True
            raise Reconnect
        if not is_first:  # the first line does not prove recovery, because even a member without a leader sends it
            self._record_recovery()
        changes = [change_in(event) for event in message.get("events", ())]
        self._last = changes[-1] if changes else None
        if self._known is not None:
            for change in changes:
                if change.type == "put":
                    self._known[change.key] = change.revision
                else:
                    self._known.pop(change.key, None)
        self._seen, self._next = max(self._seen, revision), max(self._next or 0, revision + 1)
        return changes

    def ended(self, cause: Exception | None) -> None:
        if isinstance(cause, Compacted) and self._known is not None:
            self._must_list = True
            return
        super().ended(cause)
