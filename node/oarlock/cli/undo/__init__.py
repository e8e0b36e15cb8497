"""Plans and applies an undo, for `oarlock diff` and `oarlock undo` (safety rule 55, undo).

`compared` lists the differences between the running cluster and an earlier state from its history, a backup or an
archive. The command `undo` stores them in a `Plan`, which is a private SQLite file, and asks for confirmation.
`execute` then writes the old values as new revisions. A large undo needs several transactions, so it is not atomic.

Invariants:
* An undo never overwrites a change that was made after its plan.
* An undo skips keys that have a lease in either state, so it never revives a lock.
* Only a confirmed plan is saved, and a saved plan can be resumed after an interruption.

Details of safety rule 55 (undo):

* A plan that has been paused for 10 minutes needs `--resume`, because the same command can refer to a later accident.
* Each Kubernetes object gets its own revision, because Kubernetes' watches cannot resume within a revision.
* Recorded times can decrease, so a time is compared with all retained revisions, and is rejected if it is ambiguous.
"""
