"""Serves live queries, which send the result of a custom state machine's query again whenever that result changes.

A protocol handler passes a `QuerySubscriber` to `LiveQueryHub.subscribe`. Subscriptions with the same query and
arguments share one evaluation. `Evaluator` records the keys that each evaluation has read, so that a change marks only
the affected queries as outdated. The hub runs on the event loop, and the queries themselves run in threads.

Invariants:
* A subscriber never receives an older result after a newer result, nor the same result twice in a row.
* A slow subscriber skips to the latest result, so results never queue up. See safety rule 33 (bounded resources).
* The hub does not wait for a read barrier. For a linearizable first result, the caller must wait before it subscribes.
"""
