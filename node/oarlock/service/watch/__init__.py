"""Delivers the changes of keys to the watchers of both the HTTP API and etcd's API.

`WatchHub` is the entry point, and a protocol receives events by implementing `Subscriber`. A `Watcher` stores only its
position in the store's history, and equal watchers share a `Topic`. After entries are applied, `LiveFeed` records the
matching changes in the topics and notifies their watchers. Each `Stream` then sends the events at the pace of its
client. A watcher that needs older matches gets them from a `CatchUpFeed`. Waiting lock requests and long polls also use
the hub. The work runs on the event loop, in steps of the scheduler. See safety rule 53 (fair sharing).

Invariants:
* A watcher receives each matching change exactly once, in order, and grouped by revision.
* A feed never waits for a stream, and a stream buffers nothing for a client that is not reading. Matches can be dropped
  at any time, because they can be found in the history again. See safety rule 33 (bounded resources).
* A progress response never covers an event that has not been sent. See safety rule 42 (watch progress).
"""
