"""Sends each subscriber of a live query the current result, and then each new result.

    entries applied --> the evaluator marks the affected queries --> the hub has them evaluated --> subscribers

Invariants:
* A subscriber never receives an older result after a newer result, nor the same result twice in a row.
* Results are not queued for a slow subscriber. Such a subscriber skips to the latest result (safety rule 33, bounded
  resources).
* The work runs in steps of the scheduler, which callers share equally, and takes at most LOOP_SHARE of the event loop's
  time. The queries themselves run in threads, so the state can change during an evaluation.

If a query raises an exception, all subscriptions to that query end. Like a key-value watch, a subscription receives
heartbeats. A subscription also ends if its client's token expires, its client stops reading, or the member has no
leader for too long.
"""

import asyncio
from collections.abc import Iterable
from functools import partial
from math import inf
from typing import Any, Final

from oarlock.runtime.auth_gate import UNKNOWN
from oarlock.runtime.custom.queries.jobs import Outcome
from oarlock.runtime.errors import RequestError, no_leader
from oarlock.runtime.lifecycle.client_lifecycle import NO_LEADER_SECONDS, Kind
from oarlock.runtime.request_failures import request_error
from oarlock.runtime.sharing.fair_queue import Flow
from oarlock.runtime.sharing.scheduler import STEP_SECONDS, WATCHES
from oarlock.service.auth import Caller, check_still_valid, invalidation_error, is_invalidated
from oarlock.service.errors import RETRY_AFTER_SECONDS, ServiceError
from oarlock.service.live.evaluator import Evaluator
from oarlock.service.live.subscriptions import QuerySubscriber, SharedQuery, Subscription, beyond_outdated_bytes
from oarlock.service.machines.calls import MachineCalls
from oarlock.service.watch.hub import SLOW_SECONDS, TICK_SECONDS
from oarlock.service.watch.workers import HOUSEKEEPING
from oarlock.typed.calls import Call

MAX_SUBSCRIPTIONS: Final = 10_000
PROGRESS_SECONDS: Final = 9.5  # the interval of progress messages, unless the subscriber asks for a shorter heartbeat
LOOP_SHARE: Final = 1 / 3
# Shorter pauses are accumulated, because the event loop's timers are not precise enough for them.
SHORTEST_PAUSE_SECONDS: Final = 0.002
CREDIT_SECONDS: Final = 0.015  # This much idle time counts as a pause, so an occasional result is sent at once.


class LiveQueryHub:
    """Manages the live queries of one member.

    If `keeps_values` is True, each result holds the Python object that the query returned, as well as its encoding.
    """

    def __init__(self, calls: MachineCalls, *, keeps_values: bool = False) -> None:
        self._node = calls.node
        self._evaluator = Evaluator(calls, self._on_due, keeps_values=keeps_values)
        self._subscriptions: dict[Subscription, None] = {}
        self._sending: dict[Subscription, None] = {}  # subscriptions that may lack the latest result
        self._stalled: dict[Subscription, float] = {}  # the time at which each subscription stalled, oldest first
        self._work: dict[Flow, dict[SharedQuery | Subscription, None]] = {}  # what to evaluate or send, in order
        self._pause_until = 0.0
        self._unchecked_bytes = 0  # the size of the results since the last check in `_limit_outdated_results`
        self._tick: asyncio.TimerHandle | None = None
        self._leader_seen_at = 0.0
        self._auth = self._node.auth.state
        self._expires_ms: float = inf  # No subscriber's token expires before this wall time.

    # -- opening and closing ----------------------------------------------------------------------------------------

    def subscribe(
        self,
        caller: Caller,
        call: Call,
        arguments: dict[str, Any],
        subscriber: QuerySubscriber,
        heartbeat_seconds: float | None = None,
        caller_name: object = "",
    ) -> Subscription:
        """Starts a live query, which the caller must `close`. Raises RequestError.

        The subscriber later receives an error or a first result. That result is at least as new as the state at the
        time of this call. To get a linearizable first result, wait for a read barrier before calling this method.
        """
        node = self._node
        if (error := node.clients.rejection(Kind.STREAM)) is not None:
            raise error
        caller.check_call(call.name)
        check_still_valid(node, caller)
        if len(self._subscriptions) >= MAX_SUBSCRIPTIONS:
            message = f"this member has reached the limit of {MAX_SUBSCRIPTIONS:,} live queries; use another member"
            raise ServiceError("overloaded", message, retryable=True, retry_after_seconds=RETRY_AFTER_SECONDS)
        query = self._evaluator.join(call, arguments)
        flow = WATCHES, caller_name, "live queries"  # Each subscription has its own connection.
        query.flows[flow] += 1
        heartbeat_seconds = min(heartbeat_seconds or inf, PROGRESS_SECONDS)
        subscription = Subscription(query, subscriber, caller, flow, heartbeat_seconds, node.environment.applied.index)
        if not self._subscriptions:
            node.subscribe(self._on_applied)
            self._leader_seen_at = node.loop.time()
            self._tick = node.loop.call_later(TICK_SECONDS, self._on_tick)
        self._subscriptions[subscription] = query.subscriptions[subscription] = None
        node.metrics.live_queries += 1
        self._track_token_expiry(subscription)
        if not self._evaluator.is_outdated(query):
            self._send_later(subscription)
        else:
            self._enqueue(flow, query)
        return subscription

    def close(self, subscription: Subscription) -> None:
        """Closes a subscription. Closing it again has no effect."""
        if subscription not in self._subscriptions:
            return
        query = subscription.query
        del self._subscriptions[subscription], query.subscriptions[subscription]
        self._sending.pop(subscription, None)
        self._stalled.pop(subscription, None)
        subscription.sent = subscription.sending = None
        query.flows[subscription.flow] -= 1
        if not query.flows[subscription.flow]:
            del query.flows[subscription.flow]
        self._node.metrics.live_queries -= 1
        if subscription.heartbeat is not None:
            subscription.heartbeat.cancel()
        if not query.subscriptions:
            self._evaluator.remove(query)
        if not self._subscriptions:
            self._node.unsubscribe(self._on_applied)
            assert self._tick is not None
            self._tick.cancel()

    def _fail(self, subscriptions: Iterable[Subscription], error: Exception | None) -> None:
        """Ends subscriptions. If `error` is None, their tokens must be invalid."""
        failed = list(subscriptions)
        for subscription in failed:
            self.close(subscription)
        self._node.scheduler.for_each(HOUSEKEEPING, failed, partial(self._report_error, error))

    def _report_error(self, error: Exception | None, subscription: Subscription) -> None:
        # The token is checked first, because a query's error can reveal as much data as its result.
        if error is None or is_invalidated(self._node, subscription.caller):
            error = invalidation_error(self._node, subscription.caller)
        subscription.subscriber.fail(error)

    # -- evaluation and delivery ------------------------------------------------------------------------------------

    def _on_applied(self) -> None:
        # This reads the driver directly, so that no change is missed while the member rejects requests.
        if (driver := self._node.driver) is not None:
            try:
                self._evaluator.applied(driver.environment)
            except Exception as error:  # Any result may now be outdated, so the clients must subscribe again.
                self._fail(self._subscriptions, request_error(error))

    def _on_due(self, query: SharedQuery) -> None:
        for flow in query.flows:  # The first caller whose turn comes evaluates the query for all of them.
            self._enqueue(flow, query)

    def _send_later(self, subscription: Subscription) -> None:
        self._sending[subscription] = None
        self._enqueue(subscription.flow, subscription)

    def _enqueue(self, flow: Flow, item: SharedQuery | Subscription) -> None:
        if flow not in self._work:
            self._work[flow] = {}
            self._schedule(flow)
        self._work[flow][item] = None

    def _schedule(self, flow: Flow) -> None:
        node, step = self._node, partial(self._evaluate_and_send, flow)
        pause = self._pause_until - node.loop.time()
        if pause < SHORTEST_PAUSE_SECONDS:
            node.scheduler.submit(flow, step)
        else:
            node.loop.call_later(pause, node.scheduler.submit, flow, step)

    def _evaluate_and_send(self, flow: Flow) -> None:
        """Does one step of a caller's work. Evaluating and sending share one queue, so neither can starve."""
        scheduler, work = self._node.scheduler, self._work[flow]
        work_started_at, started_at = scheduler.clock(), self._node.loop.time()
        query_seconds = 0.0  # how long the event loop is expected to wait for the evaluations that this step starts
        try:
            while work:
                del work[item := next(iter(work))]
                if isinstance(item, SharedQuery):
                    if self._evaluator.is_due(item):
                        self._evaluator.start(item, flow[1], partial(self._on_evaluated, item))
                        query_seconds += self._node.queries.waiting.expected_seconds(item.call.name)
                elif item in self._sending:
                    try:
                        self._send(item)
                    except Exception as error:
                        self._fail([item], request_error(error))
                if query_seconds >= STEP_SECONDS or not scheduler.has_time():
                    break
        finally:
            seconds = scheduler.clock() - work_started_at + query_seconds
            self._pause_until = max(self._pause_until, started_at - CREDIT_SECONDS) + seconds / LOOP_SHARE
            if work:
                self._schedule(flow)
            else:
                del self._work[flow]

    def _on_evaluated(self, query: SharedQuery, outcome: Outcome) -> None:
        error, subscriptions = self._evaluator.finish(query, outcome), list(query.subscriptions)
        if outcome.applied_index and (error is not None or self._evaluator.is_outdated(query)):
            subscriptions = [one for one in subscriptions if one.min_index <= outcome.applied_index]
            if len(subscriptions) < len(query.subscriptions):  # The others have subscribed after a change.
                self._evaluator.expedite(query)
        if error is not None:
            self._fail(subscriptions, error)
            return
        assert query.latest is not None
        for subscription in subscriptions:
            if subscription.sent is not query.latest.data and subscription not in self._stalled:
                self._send_later(subscription)
        self._limit_outdated_results(len(query.latest.data))

    def _limit_outdated_results(self, new_bytes: int) -> None:
        """Ends the subscriptions that have stalled longest, because each of them can hold a different large result."""
        max_bytes = self._node.settings.tuning.live_query_bytes
        self._unchecked_bytes += new_bytes
        if self._unchecked_bytes < max_bytes // 8:
            return
        self._unchecked_bytes = 0
        if excess := beyond_outdated_bytes(reversed(self._stalled), max_bytes):
            self._node.metrics.live_queries_cut_off += len(excess)
            message = (
                f"the live query was closed because slow clients hold more than {max_bytes >> 20} MiB of outdated"
                " results; start it again"
            )
            self._fail(excess, ServiceError("too_slow", message, retryable=True))

    def _send(self, subscription: Subscription) -> None:
        """Sends the latest result, or one piece of a large result."""
        del self._sending[subscription]
        subscriber, latest = subscription.subscriber, subscription.query.latest
        assert latest is not None
        if subscription.sending is None and subscription.sent == latest.data:
            return
        if is_invalidated(self._node, subscription.caller):
            self._fail([subscription], None)
            return
        if subscriber.paused:
            self._mark_stalled(subscription)
            return
        result = subscription.sending = subscription.sending or latest
        subscription.sent = None
        if subscriber.send(result):
            subscription.sending, subscription.sent, subscription.revision = None, result.data, result.revision
            self._node.metrics.live_query_results += 1
            if subscription.heartbeat is None:
                self._schedule_progress(subscription)
        if subscription.sending is not None or result is not latest:
            self._send_later(subscription)

    def _mark_stalled(self, subscription: Subscription) -> None:
        self._stalled[subscription] = self._node.loop.time()
        subscription.subscriber.on_resume(partial(self._on_resume, subscription))

    def _on_resume(self, subscription: Subscription) -> None:
        if self._stalled.pop(subscription, None) is not None:
            self._send_later(subscription)

    # -- timers -----------------------------------------------------------------------------------------------------

    def _on_tick(self) -> None:
        node, now = self._node, self._node.loop.time()
        self._tick = node.loop.call_later(TICK_SECONDS, self._on_tick)
        self._fail_unauthorized()
        if too_slow := [subscription for subscription, since in self._stalled.items() if now - since > SLOW_SECONDS]:
            node.metrics.live_queries_cut_off += len(too_slow)
            message = (
                f"the live query was closed because the client read nothing for {SLOW_SECONDS:g} s; start it again"
            )
            self._fail(too_slow, ServiceError("too_slow", message, retryable=True))
        if node.leader:
            self._leader_seen_at = now
        try:
            self._check_member(now)
        except RequestError as error:
            self._fail(self._subscriptions, error)
        self._evaluator.tick()

    def _check_member(self, now: float) -> None:
        """Raises RequestError if this member can no longer keep its results up to date."""
        if (error := self._node.clients.rejection(Kind.STREAM)) is not None:
            raise error
        self._node.active_driver()
        if now - self._leader_seen_at > NO_LEADER_SECONDS:
            raise no_leader("this member has no leader, so its results may be out of date; use another member")

    def _schedule_progress(self, subscription: Subscription) -> None:
        seconds = subscription.heartbeat_seconds
        subscription.heartbeat = self._node.loop.call_later(seconds, self._on_progress_due, subscription)

    def _on_progress_due(self, subscription: Subscription) -> None:
        self._schedule_progress(subscription)
        if subscription.sending is not None or subscription in self._stalled:
            return
        if subscription.subscriber.paused:
            self._sending.pop(subscription, None)
            self._mark_stalled(subscription)
            return
        if subscription not in self._sending and not self._evaluator.is_outdated(subscription.query):
            subscription.revision = max(subscription.revision, self._node.revision)
        subscription.subscriber.send_progress(subscription.revision)

    # -- tokens -----------------------------------------------------------------------------------------------------

    def _fail_unauthorized(self) -> None:
        """Ends the subscriptions whose tokens are invalid.

        The tokens are checked only if the authentication state has changed, or if a token may have expired.
        """
        node = self._node
        expired = self._expires_ms != inf and self._expires_ms <= node.host.wall_ms()
        if node.auth.state is UNKNOWN or (node.auth.state is self._auth and not expired):
            return
        self._auth, self._expires_ms = node.auth.state, inf
        self._fail([one for one in self._subscriptions if is_invalidated(node, one.caller)], None)
        for subscription in self._subscriptions:
            self._track_token_expiry(subscription)

    def _track_token_expiry(self, subscription: Subscription) -> None:
        token = self._node.auth.state.tokens.get(subscription.caller.name)
        if token is not None and token.expires_ms:
            self._expires_ms = min(self._expires_ms, token.expires_ms)
