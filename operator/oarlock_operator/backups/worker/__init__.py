"""Runs inside the Jobs that take, find, list, delete and restore backups.

`execute_order` in the parent package selects a function such as `take_backup`, `restore` or `delete_backup`. This code
accesses the store and the members, but never the Kubernetes API. It verifies and restores backups in child processes,
because the operator's code must not import the member's state machines.

Invariants:
* The manifest is written after the snapshot has been stored and read back. An interrupted attempt is therefore never
  mistaken for a backup, and a repeated Job finds a finished backup instead of taking a new one.
* Only a Job of the RaftBackup that owns a backup may delete that backup or write to its directory.
"""
