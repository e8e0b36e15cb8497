"""Implements backups, backup schedules, final backups and restores.

One `BackupReconciler` runs for each namespace, separately from the clusters' loops. `observe_backups` reads the
objects, pure functions such as `plan_backup` and `plan_schedule` choose the next steps, and the reconciler performs
them. The operator does not access the stored backups itself, but creates Jobs for that work (`jobs`). Each Job runs
this package as a program, which uses `worker`. A Job receives a `JobOrder`, and returns a `JobOutcome` in its Pod's
termination message.

Invariants:
* Every step is idempotent, and object names are deterministic. Two operators can therefore take the same step safely.
* A failure of one object does not block any other object.
* A stored backup is deleted only on behalf of the RaftBackup that owns it, and never if the ownership is in doubt.
* A schedule's retention never deletes the newest verified backup of a cluster ID.
"""
