"""Implements the part of a member that does no I/O. It wraps the Raft core, and tracks writes, reads and reports.

The driver passes requests and peer messages to `Replica`, and carries out the `IterationWork` that `Replica.iterate`
returns. `Proposals` batches writes into log entries, or forwards them to the leader. `Reads` tracks linearizable reads,
and `PeerReports` exchanges the members' disk space, state hashes and wall times.

Invariants:
* The package never waits, accesses a file or reads a clock that it was not given, so tests need no driver.
* Each request has a waiter, which is an opaque object that identifies it. Each local waiter is returned exactly once.
* A write is reported as `not_applied` only if it can never take effect, and a write with an unknown outcome is never
  sent again. See safety rule 8 (write outcomes).
"""
