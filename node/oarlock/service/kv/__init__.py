"""Implements the store's operations on keys, leases, locks, elections and the history.

`Store` creates one object for each group of operations, such as `Keys`, `Leases` and `Locks`. Start with `Keys`. These
classes run on the member that received the request, and only propose commands. The state machine in `oarlock.kv`
applies those commands on every member. `Elections` builds on `Locks`, which waits for changes through `WatchHub`.

Invariants:
* A write's conditions are evaluated when its command is applied, so they hold at the write's position in the log.
* A write that needs a newer command first checks the cluster version. See safety rule 34 (mixed versions).
* No read transaction stays open across iterations of the event loop. See safety rule 25 (short read transactions).
"""
