"""Shares a member's event loop, memory and log among its callers, and records who uses them.

`Scheduler` runs long work in steps, within one time budget for each event loop iteration. `MemoryBudget` charges
requests and responses to the `Account` of their connection. An `Upload` admits a large request, or lets it wait.
`Capacity` limits the open connections, calls and watches. `WriteAdmission` limits the estimated apply time of
unfinished writes. A `RequestUsage` accompanies each request, and `LoadTable` adds up the usage by caller.

Invariants, from safety rule 53 (fair sharing):
* Resources are divided among callers first, and then among the connections of each caller.
* Raft messages, keepalives and a member's own commands need no admission.
* Admission rejects only writes that were never proposed, so the outcome of such a rejection is `not_applied`.
* Admission reorders only concurrent writes.
"""
