"""Runs the commands of a custom state machine on the leader. See safety rule 40 (execution on the leader).

This package decides when commands run, and the state machine's `Executor` runs them. The driver calls
`ExecutionCoordinator.step` in each iteration. For each term of leadership, a `Pipeline` passes batches of queued
commands, called rounds, to the command thread, and appends the resulting entries. Followers have a coordinator too,
because every member tracks its own waiting commands (`Tickets`) and estimates the cluster time (`ClusterClock`).

Invariants:
* A new leader executes nothing until it has applied all entries of earlier terms, and only one round runs at a time.
* A command that is in the log is executed again only if applying its entry has shown that it did not take effect.
* A result that is not logged is returned only after a quorum has confirmed the leadership, and after the earlier
  commands have taken effect.
"""
