"""Defines the types for live queries: results, subscribers, subscriptions and shared queries."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, Protocol

from oarlock.runtime.sharing.fair_queue import Flow
from oarlock.service.auth import Caller
from oarlock.service.errors import ServiceError
from oarlock.typed.calls import Call
from oarlock.typed.rows.reads import Span


@dataclass(frozen=True, slots=True, eq=False)
class QueryResult:
    """The result of a query at `revision`. Two results count as equal if their `data` is equal."""

    revision: int
    data: bytes  # the encoded result, as in the response to an ordinary query
    value: Any  # the returned object, if the hub keeps values; subscribers share it, so they must not change it


class QueryFailed(ServiceError):
    """A query raised an unexpected exception, which is this error's `__cause__`."""

    def __init__(self, name: str, cause: BaseException) -> None:
        super().__init__("machine_error", f"the query {name} failed; see this member's log for the cause")
        self.cause = self.__cause__ = cause


class QuerySubscriber(Protocol):
    """The receiver of a live query's results. Its methods must not raise, block or call the hub."""

    @property
    def paused(self) -> bool:
        """True while the subscriber cannot accept more data. It is always False before the first `send`."""

    def on_resume(self, callback: Callable[[], None]) -> None:
        """Sets the function to call when the subscriber is no longer paused."""

    def send(self, result: QueryResult) -> bool:
        """Sends a result, or the next part of a large result.

        Returns False if parts remain. The method must then be called again with the same result.
        """

    def send_progress(self, revision: int) -> None:
        """Reports that the most recently sent result is still correct at `revision`."""

    def fail(self, error: Exception) -> None:
        """Ends the live query. `error` is a RequestError, or a `Rejected` or `VersionNotActive` from the query."""


@dataclass(slots=True, eq=False)
class SharedQuery:
    """A query with its encoded arguments. It is evaluated once for all of its subscriptions."""

    call: Call
    arguments: bytes
    subscriptions: dict[Subscription, None] = field(default_factory=dict)
    flows: Counter[Flow] = field(default_factory=Counter)  # the number of subscriptions of each caller
    latest: QueryResult | None = None
    spans: list[Span] = field(default_factory=list)  # the keys that the latest evaluation read
    tables: frozenset[bytes] = frozenset()  # the tables of these keys
    throttled_until: float = 0.0  # An expensive query is not evaluated again before this time of the event loop.

    @property
    def size_bytes(self) -> int:
        return len(self.arguments) + (len(self.latest.data) if self.latest else 0)


@dataclass(slots=True, eq=False)
class Subscription:
    """Tracks which result of a live query one subscriber has received.

    Results are not queued. A subscription holds only the result that it is currently sending, or else the last result
    that it has sent.
    """

    query: SharedQuery
    subscriber: QuerySubscriber
    caller: Caller
    flow: Flow
    heartbeat_seconds: float
    min_index: int  # the applied index at the start of the subscription, which must not receive an older result
    sent: bytes | None = None  # the data of the last result that was sent completely
    sending: QueryResult | None = None  # a result that is partly sent
    revision: int = 0  # the highest revision that the subscriber has received
    heartbeat: asyncio.TimerHandle | None = None


def beyond_outdated_bytes(subscriptions: Iterable[Subscription], max_bytes: int) -> list[Subscription]:
    """Returns the subscriptions that must end, so that the outdated results of the others fit into `max_bytes`.

    Earlier subscriptions take precedence. A result that several subscriptions hold counts once.
    """
    counted: set[int] = set()
    excess = []
    for subscription in subscriptions:
        latest, sending = subscription.query.latest, subscription.sending
        data = subscription.sent if sending is None else sending.data
        if data is None or id(data) in counted or (latest is not None and data is latest.data):
            continue
        if len(data) > max_bytes:
            excess.append(subscription)
        else:
            counted.add(id(data))
            max_bytes -= len(data)
    return excess
