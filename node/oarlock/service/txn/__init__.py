"""Runs the transactions of both the HTTP API and etcd's API.

`plan_transaction` checks and encodes a request without I/O, and `Transactions.run` runs the resulting plan. The two
APIs write different commands to the log (`LogFormat`), because `/v1` must keep working at cluster version 2.

Invariants:
* The checks cover both branches of every nested transaction, because the outcome of the comparisons is not known yet.
* The log holds only comparisons and writes. The receiving member serves the reads from its history afterward. It pins
  that history before it proposes the command, so that a compaction cannot make the reads fail.
* A transaction without writes, an idempotency key or a fencing token has no log entry.
"""
