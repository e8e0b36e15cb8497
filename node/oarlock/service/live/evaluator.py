"""Evaluates a member's live queries, and determines which of them are affected when the state changes.

Subscriptions with the same query name and arguments share one evaluation.

Invariants:
* Unless a query is marked as outdated, its latest result matches the applied state. This does not hold for a query that
  reads the current time. The result of such a query can lag by up to TIMED_SECONDS.
* The cost of processing a change depends only on the queries that have read the changed keys, not on the total number
  of queries.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, Final

from oarlock.codec import InvalidArguments
from oarlock.errors import Rejected
from oarlock.event_logging import log
from oarlock.machine.environment import Environment
from oarlock.runtime.errors import RequestError
from oarlock.service.errors import RETRY_AFTER_SECONDS, ServiceError, invalid_argument
from oarlock.service.live.subscriptions import QueryFailed, QueryResult, SharedQuery
from oarlock.service.machine_calls import MachineCalls
from oarlock.typed.calls import Call
from oarlock.typed.errors import VersionNotActive
from oarlock.typed.rows.changed_keys import ChangedKeys
from oarlock.typed.rows.reads import RecordingRows, Span, merged_spans
from oarlock.typed.rows.source import table_of
from oarlock.typed.rows.span_index import SpanIndex
from oarlock.typed.rows.stored import StoredRows
from oarlock.typed.user_errors import contained_exits, is_a, is_ctrl_c

MAX_RESULT_BYTES: Final = 8 << 20
MAX_TOTAL_BYTES: Final = 128 << 20  # the arguments and the latest results of all queries
TIMED_SECONDS: Final = 1.0  # the interval at which a query that reads the time is evaluated
EXPENSIVE_SECONDS: Final = 0.01
# After an expensive evaluation, the next evaluation of that query is delayed by this multiple of the duration.
REST_FACTOR: Final = 9
MATCH_SECONDS: Final = 0.005  # After this time, the remaining keys of a change are matched only by their tables.
MATCH_KEYS: Final = 16  # the number of keys that are matched between two clock checks
MAX_PENDING_CHANGES: Final = 16


class Evaluator:
    """Evaluates live queries. `on_due` is called for each query that must be evaluated.

    If `keeps_values` is True, each result holds the Python object that the query returned, as well as its encoding.
    """

    def __init__(self, calls: MachineCalls, on_due: Callable[[SharedQuery], None], *, keeps_values: bool) -> None:
        self._on_due = on_due
        self._calls, self._node, self._keeps_values = calls, calls.node, keeps_values
        self._queries: dict[tuple[str, bytes], SharedQuery] = {}
        self._index: SpanIndex[SharedQuery] = SpanIndex()
        self._due: dict[SharedQuery, None] = {}  # outdated queries that may be evaluated now
        self._throttled: dict[SharedQuery, None] = {}  # outdated queries that must not be evaluated yet
        self._time_dependent: dict[SharedQuery, float] = {}  # when each query that read the time is due, earliest first
        self._revision_dependent: dict[SharedQuery, None] = {}  # queries that read the number of the last command
        self._changes: list[ChangedKeys] = []
        self._environment: Environment | None = None  # the state that the results were computed from
        self._total_bytes = 0

    # -- adding and removing ----------------------------------------------------------------------------------------

    def join(self, call: Call, arguments: dict[str, Any]) -> SharedQuery:
        """Returns the SharedQuery for this query and these arguments, and creates it if necessary. Raises RequestError.

        If the SharedQuery has no up-to-date result, it is scheduled for evaluation.
        """
        environment = self._node.environment
        try:
            with contained_exits:
                encoded = call.signature.encode(dict(sorted(arguments.items())))
        except InvalidArguments as error:
            raise invalid_argument(f"invalid arguments for {call.name}: {error}") from None
        query = self._queries.get((call.name, encoded))
        if query is None:
            self._reserve(len(encoded))
            if not self._queries:
                self._environment = environment
                self._calls.machine.on_changes.append(self._record_changes)
            query = self._queries[call.name, encoded] = SharedQuery(call, encoded)
            self._node.metrics.live_queries_distinct += 1
        if environment is not self._environment:
            self.applied(environment)
        if query.latest is None or query in self._time_dependent or self.is_outdated(query):
            self._throttled.pop(query, None)
            self._mark_due(query)
        elif query.latest.revision != environment.revision:
            query.latest = QueryResult(environment.revision, query.latest.data, query.latest.value)
        return query

    def remove(self, query: SharedQuery) -> None:
        del self._queries[query.call.name, query.arguments]
        self._node.metrics.live_queries_distinct -= 1
        self._total_bytes -= query.size_bytes
        self._set_spans(query, [])
        for queries in (self._due, self._throttled, self._time_dependent, self._revision_dependent):
            queries.pop(query, None)
        if not self._queries:
            self._calls.machine.on_changes.remove(self._record_changes)
            self._changes, self._environment = [], None

    def _reserve(self, size_bytes: int) -> None:
        if self._total_bytes + size_bytes > MAX_TOTAL_BYTES:
            message = (
                f"the live queries on this member have reached the limit of {MAX_TOTAL_BYTES >> 20} MiB for their"
                " arguments and results; use another member, or watch queries with smaller results"
            )
            raise ServiceError("overloaded", message, retryable=True, retry_after_seconds=RETRY_AFTER_SECONDS)
        self._total_bytes += size_bytes

    # -- finding outdated queries -----------------------------------------------------------------------------------

    def is_outdated(self, query: SharedQuery) -> bool:
        return query in self._due or query in self._throttled

    def is_due(self, query: SharedQuery) -> bool:
        return query in self._due

    def _mark_due(self, query: SharedQuery) -> None:
        self._due[query] = None
        self._on_due(query)

    def _record_changes(self, changed: ChangedKeys) -> None:
        """Records which keys were changed by one write transaction on the state file.

        The state machine calls this method just before the commit.
        """
        if len(self._changes) < MAX_PENDING_CHANGES:
            self._changes.append(changed)
        else:  # Transactions accumulate only while a replacement for the state is being prepared.
            self._changes[-1].everything = True

    def applied(self, environment: Environment) -> None:
        """Marks queries as outdated if a committed transaction or an installed snapshot may have affected them."""
        changes, self._changes = self._changes, []
        if environment is not self._environment or any(changed.everything for changed in changes):
            self._environment = environment
            self._mark_outdated(self._queries.values())
            return
        self._mark_outdated(self._revision_dependent)
        for changed in changes:
            self._match_changes(changed)

    def _match_changes(self, changed: ChangedKeys) -> None:
        keys, tables, clock = changed.keys, changed.tables, self._node.host.work_clock
        deadline = clock() + MATCH_SECONDS
        for start in range(0, len(keys), MATCH_KEYS):
            if start and clock() > deadline:
                tables = tables.union(map(table_of, keys[start:]))
                break
            self._mark_outdated(self._index.matching(keys[start : start + MATCH_KEYS]))
        if tables:
            self._mark_outdated(query for query in self._queries.values() if not tables.isdisjoint(query.tables))

    def tick(self) -> None:
        """Marks the queries that must be evaluated again because time has passed."""
        now = self._node.loop.time()
        while self._time_dependent and self._time_dependent[query := next(iter(self._time_dependent))] <= now:
            del self._time_dependent[query]
            self._mark_outdated([query])
        for query in [throttled for throttled in self._throttled if throttled.throttled_until <= now]:
            del self._throttled[query]
            self._mark_due(query)

    def _mark_outdated(self, queries: Iterable[SharedQuery]) -> None:
        now = self._node.loop.time()
        for query in queries:
            if query not in self._due and query not in self._throttled:
                if query.throttled_until > now:
                    self._throttled[query] = None
                else:
                    self._mark_due(query)

    # -- evaluating -------------------------------------------------------------------------------------------------

    def evaluate(self, query: SharedQuery) -> None:
        """Runs an outdated query again, and stores its new result. Raises RequestError, Rejected or VersionNotActive.

        After an error, the caller must remove the query.
        """
        node = self._node
        work_started_at = node.host.work_clock()
        try:
            result = self._run(query)
        except BaseException as error:  # SystemExit would stop the event loop.
            if is_a(error, RequestError, Rejected, VersionNotActive) or is_ctrl_c(error):
                raise
            log.error("query_failed", query=query.call.name, exc_info=error)
            raise QueryFailed(query.call.name, error) from error
        finally:
            seconds = node.host.work_clock() - work_started_at
            node.metrics.live_query_evaluations += 1
            node.metrics.live_query_seconds += seconds
        if len(result.data) > MAX_RESULT_BYTES:
            message = f"the result of a live query is limited to {MAX_RESULT_BYTES >> 20} MiB; return less from"
            raise Rejected(f"{message} {query.call.name}, or run it as an ordinary query", code="result_too_large")
        self._reserve(len(query.arguments) + len(result.data) - query.size_bytes)
        del self._due[query]
        query.latest = result
        if seconds > EXPENSIVE_SECONDS:
            query.throttled_until = node.loop.time() + REST_FACTOR * seconds

    def _run(self, query: SharedQuery) -> QueryResult:
        environment, signature = self._node.environment, query.call.signature
        with environment.reader() as trees:
            rows = RecordingRows(StoredRows(trees))
            view = self._calls.view(trees, rows)
            # The arguments are decoded each time, because the query may change them.
            value = query.call.run_query(view, signature.decode(query.arguments))
            data = signature.value_json(value)
        self._set_spans(query, merged_spans(rows.reads()))
        self._time_dependent.pop(query, None)
        self._revision_dependent.pop(query, None)
        if view.context._was_timed:
            self._time_dependent[query] = self._node.loop.time() + TIMED_SECONDS
        if view.context._was_counted:
            self._revision_dependent[query] = None
        if query.latest is not None and query.latest.data == data:
            data = query.latest.data  # The subscriptions refer to these bytes, and compare them by identity first.
        return QueryResult(environment.revision, data, value if self._keeps_values else None)

    def _set_spans(self, query: SharedQuery, spans: list[Span]) -> None:
        if spans == query.spans:
            return
        before, now = set(query.spans), set(spans)
        for span in query.spans:
            if span not in now:
                self._index.remove(span, query)
        for span in spans:
            if span not in before:
                self._index.add(span, query)
        query.spans, query.tables = spans, frozenset(table_of(low) for low, _ in spans)
