"""Stores a member's durable data: the write-ahead log, the snapshots, and the identity of the data directory.

`DataDirectory.open` locks the directory and loads its identity. `Wal.open` recovers the log after a crash, and
`Wal.append` writes frames, which hold the entries and Raft's hard state. `SnapshotStore` publishes snapshots, and the
`Checkpoint` record selects the state file, whose content belongs to `oarlock.machine`. Most calls block, so
`oarlock.runtime` makes them in threads. File I/O goes through the `FileSystem` interface, so that tests can run the
same code on a simulated disk. The exception is the integrity record, which is never synced.

Invariants:
* Recovery truncates the log at an invalid frame only if no later frame proves that it was durable. Otherwise, recovery
  raises `Corrupt`. See safety rule 2 (torn tail or corruption).
* After a failed write or sync of the log, nothing more is written or acknowledged. A full disk does not count as such a
  failure. See safety rule 5 (disk failures and full disks).
* A segment or a snapshot gets its final name only after its content is durable.
* A reset moves the member's data into a quarantine instead of deleting it. See safety rule 15 (IDs are never reused).
"""
