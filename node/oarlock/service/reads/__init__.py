"""Reads ranges of keys for both the HTTP API and etcd's API. A prefix is a range.

`Ranges.begin` is the entry point. It checks the permission, waits until the state is fresh enough, and returns a
`PinnedReader` and a `Selection`. The caller iterates over the selection's pages inside a `with` block of the reader.
Transactions use the same classes for their reads.

Invariants:
* A read pins its revision, so its pages stay consistent while writes and compactions continue.
* Each page has its own read transaction and its own step of the scheduler. See safety rule 25 (short read
  transactions) and safety rule 53 (fair sharing).
"""
