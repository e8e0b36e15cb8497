"""Evaluates a member's live queries, and determines which of them are affected when the state changes.

Subscriptions with the same query name and arguments share one evaluation.

Invariants:
* Unless a query is marked as outdated, its latest result matches the applied state. This does not hold for a query that
  reads the current time. The result of such a query can lag by up to TIMED_SECONDS.
* The cost of processing a change depends only on the queries that have read the changed keys, not on the total number
  of queries.
* If the recorded reads of all queries are at their limit, a further query depends on one range of keys per table. It is
  then evaluated more often than necessary.
"""

from collections.abc import Callable, Hashable, Iterable
from functools import partial
from typing import Any, Final, NamedTuple, cast

from oarlock.base.event_logging import log
from oarlock.codec import InvalidArguments
from oarlock.errors import Rejected
from oarlock.machine.environment import Environment
from oarlock.runtime.custom.queries.jobs import Group, Outcome, QueryJob
from oarlock.runtime.errors import RequestError
from oarlock.service.errors import RETRY_AFTER_SECONDS, ServiceError, invalid_argument
from oarlock.service.live.subscriptions import QueryFailed, QueryResult, SharedQuery
from oarlock.service.machines.calls import MachineCalls
from oarlock.service.machines.query_views import QueryViews
from oarlock.typed.adapter import TypedMachine
from oarlock.typed.calls import Call
from oarlock.typed.errors import VersionNotActive
from oarlock.typed.rows.changed_keys import ChangedKeys
from oarlock.typed.rows.reads import SMALL_READ_SET_BYTES, RecordingRows, Span, merged_spans, size_of_spans, table_spans
from oarlock.typed.rows.source import table_of
from oarlock.typed.rows.span_index import SpanIndex
from oarlock.typed.user_errors import contained_exits, is_a

MAX_RESULT_BYTES: Final = 8 << 20
TIMED_SECONDS: Final = 1.0  # the interval at which a query that reads the time is evaluated
EXPENSIVE_SECONDS: Final = 0.01
# After an expensive evaluation, the next evaluation of that query is delayed by this multiple of the duration.
REST_FACTOR: Final = 9
MATCH_SECONDS: Final = 0.005  # After this time, the remaining keys of a change are matched only by their tables.
MATCH_KEYS: Final = 16  # the number of keys that are matched between two clock checks
MAX_PENDING_CHANGES: Final = 16
ALL_TABLES: Final = b""


class _Evaluation(NamedTuple):
    value: Any
    data: bytes
    spans: list[Span]
    reads_time: bool
    reads_revision: bool


def _evaluate(machine: TypedMachine, query: SharedQuery, views: QueryViews) -> _Evaluation:
    """Runs in a query thread. The arguments are decoded each time, because the query may change them."""
    rows, signature = RecordingRows(views.rows), query.call.signature
    view = views.create(rows)
    value = machine.run_query(query.call, view, signature.decode(query.arguments))
    data = signature.value_response(value)
    return _Evaluation(value, data, merged_spans(rows.reads()), view.context._was_timed, view.context._was_counted)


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
        self._running: dict[SharedQuery, QueryJob] = {}  # outdated queries that are being evaluated
        self._changed_at: dict[bytes, int] = {}  # the log index of each table's last change during any evaluation
        self._time_dependent: dict[SharedQuery, float] = {}  # when each query that read the time is due, earliest first
        self._revision_dependent: dict[SharedQuery, None] = {}  # queries that read the number of the last command
        self._changes: list[ChangedKeys] = []
        self._environment: Environment | None = None  # the state that the results were computed from
        self._total_bytes = self._span_bytes = 0
        self._max_bytes = calls.node.settings.tuning.live_query_bytes
        self._max_span_bytes = calls.node.settings.tuning.read_set_bytes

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
                self._calls.machine.runtime.on_changes.append(self._record_changes)
            query = self._queries[call.name, encoded] = SharedQuery(call, encoded)
            self._node.metrics.live_queries_distinct += 1
        if environment is not self._environment:
            self.applied(environment)
        if query.latest is None or query in self._time_dependent or self.is_outdated(query):
            self.expedite(query)
        elif query.latest.revision != environment.revision:
            query.latest = QueryResult(environment.revision, query.latest.data, query.latest.value)
        return query

    def expedite(self, query: SharedQuery) -> None:
        """Makes a query due without a rest, unless it is being evaluated."""
        if query not in self._running:
            self._throttled.pop(query, None)
            self._mark_due(query)

    def remove(self, query: SharedQuery) -> None:
        if (job := self._running.pop(query, None)) is not None:
            job.is_canceled = True
        del self._queries[query.call.name, query.arguments]
        self._node.metrics.live_queries_distinct -= 1
        self._total_bytes -= query.size_bytes
        query.latest = None  # The connection of a client that does not read can outlive its subscription.
        self._set_spans(query, [])
        for queries in (self._due, self._throttled, self._time_dependent, self._revision_dependent):
            queries.pop(query, None)
        if not self._queries:
            self._calls.machine.runtime.on_changes.remove(self._record_changes)
            self._changes, self._environment, self._changed_at = [], None, {}

    def _reserve(self, size_bytes: int) -> None:
        if self._total_bytes + size_bytes > self._max_bytes:
            message = (
                f"the live queries on this member have reached the limit of {self._max_bytes >> 20} MiB for their"
                " arguments and results; use another member, or watch queries with smaller results"
            )
            raise ServiceError("overloaded", message, retryable=True, retry_after_seconds=RETRY_AFTER_SECONDS)
        self._total_bytes += size_bytes

    # -- finding outdated queries -----------------------------------------------------------------------------------

    def is_outdated(self, query: SharedQuery) -> bool:
        return query in self._due or query in self._throttled or query in self._running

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
            self._changed_at = {ALL_TABLES: environment.applied.index}
            self._mark_outdated(self._queries.values())
            return
        self._mark_outdated(self._revision_dependent)
        for changed in changes:
            self._match_changes(changed)
            if self._running:  # The keys that these queries read are not known yet.
                tables = changed.tables.union(map(table_of, changed.keys))
                self._changed_at.update(dict.fromkeys(tables, environment.applied.index))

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
            if not self.is_outdated(query):
                if query.throttled_until > now:
                    self._throttled[query] = None
                else:
                    self._mark_due(query)

    # -- evaluating -------------------------------------------------------------------------------------------------

    def start(self, query: SharedQuery, caller: Hashable, on_done: Callable[[Outcome], None]) -> None:
        """Starts to evaluate a due query. Unless the query is removed first, `on_done` must call `finish`."""
        del self._due[query]
        group = Group(caller, query.call.name, is_live=True)
        evaluate = partial(_evaluate, self._calls.machine, query)
        self._running[query] = QueryJob(group, self._calls.query_views, evaluate, on_done)
        self._node.queries.submit(self._running[query])

    def finish(self, query: SharedQuery, outcome: Outcome) -> Exception | None:
        """Stores a query's new result, or returns a RequestError, Rejected or VersionNotActive.

        After an error, the caller must remove or expedite the query.
        """
        del self._running[query]
        self._node.metrics.live_query_evaluations += 1
        self._node.metrics.live_query_seconds += outcome.seconds
        if (error := outcome.error) is not None:
            if is_a(error, RequestError, Rejected, VersionNotActive):
                return cast(Exception, error)
            log.error("query_failed", query=query.call.name, exc_info=error)
            return QueryFailed(query.call.name, error)
        if (size_bytes := len(outcome.value.data)) > MAX_RESULT_BYTES:
            message = f"the result of a live query is limited to {MAX_RESULT_BYTES >> 20} MiB; return less from"
            return Rejected(f"{message} {query.call.name}, or run it as an ordinary query", code="result_too_large")
        try:
            self._reserve(len(query.arguments) + size_bytes - query.size_bytes)
        except RequestError as overloaded:
            return overloaded
        self._store(query, outcome.value, outcome)
        return None

    def _store(self, query: SharedQuery, evaluation: _Evaluation, outcome: Outcome) -> None:
        now, revision, data = self._node.loop.time(), self._node.revision, evaluation.data
        self._set_spans(query, evaluation.spans)
        self._time_dependent.pop(query, None)
        self._revision_dependent.pop(query, None)
        if evaluation.reads_time:
            self._time_dependent[query] = now + TIMED_SECONDS
        if evaluation.reads_revision:
            self._revision_dependent[query] = None
        if outcome.seconds > EXPENSIVE_SECONDS:
            query.throttled_until = now + REST_FACTOR * outcome.seconds
        if self._missed_change(query, outcome.applied_index):
            revision = outcome.revision
            self._mark_outdated([query])
        if query.latest is not None and query.latest.data == data:
            data = query.latest.data  # The subscriptions refer to these bytes, and compare them by identity first.
        query.latest = QueryResult(revision, data, evaluation.value if self._keeps_values else None)

    def _missed_change(self, query: SharedQuery, applied_index: int) -> bool:
        """Returns True if an entry after `applied_index` may have changed the query's result."""
        assert self._environment is not None
        if query in self._revision_dependent:
            return self._environment.applied.index > applied_index
        return any(self._changed_at.get(table, 0) > applied_index for table in (ALL_TABLES, *query.tables))

    def _set_spans(self, query: SharedQuery, spans: list[Span]) -> None:
        if spans == query.spans:
            return
        self._span_bytes -= size_of_spans(query.spans)
        if size_of_spans(spans) > max(SMALL_READ_SET_BYTES, self._max_span_bytes - self._span_bytes):
            spans = table_spans(spans)
        self._span_bytes += size_of_spans(spans)
        before, now = set(query.spans), set(spans)
        for span in query.spans:
            if span not in now:
                self._index.remove(span, query)
        for span in spans:
            if span not in before:
                self._index.add(span, query)
        query.spans, query.tables = spans, frozenset(table_of(low) for low, _ in spans)
