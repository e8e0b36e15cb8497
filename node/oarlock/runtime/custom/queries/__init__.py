"""Runs the queries of a custom state machine in threads, so that a slow query does not block Raft.

The service passes a `QueryJob` to `QueryRunner.submit` on the event loop. `WaitingJobs` selects the next batch, and
`QueryThreads` runs it while the event loop waits briefly. A batch that takes longer continues in the background, where
`Preemption` pauses it regularly, because a thread that only computes would take the GIL from the event loop.
After the time limit, `AbortPoints` chooses where the query gets its exception.

Invariants:
* A query reads one transaction, which starts after the query was submitted.
* At the time limit, the transaction is closed and the caller gets an error, even if the query is still running. See
  safety rule 25 (short read transactions).
* Callers get equal shares of the time. See safety rule 53 (fair sharing).
"""
