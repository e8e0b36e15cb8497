"""Owns the state file of a running member: its content, its checkpoint and its integrity.

Start reading at `StateFile`. It holds the open file, and consists of three parts. `Applier` applies committed entries.
`Checkpointer` makes the file durable without copying it, using the steps of `DurableState`. `Integrity` collects the
reports of damage, and determines what the member may still serve. `Scrubber` searches for damage in the background,
with the checks of `oarlock.machine.integrity`. `files.py` names, copies and deletes state files.
`DiskUsage` measures the disk, and `disk_space.py` decides what the measurements allow.

LMDB commits are not synced. Instead, a read transaction, called the pin, keeps LMDB from overwriting the pages of the
last checkpoint. After a crash, the member rolls the file back to the checkpoint and replays the log.

Invariants (safety rules 46, checkpoints, and 51, damage never spreads):
* A checkpoint record is stored only after the state file is synced and the member's own log is durable up to its index.
  The previous pin is released only after that.
* A state file is never deleted while a copy of the record may name it.
* A new or received copy of the state is verified before it is published or used (see `StateFile.verify_copy`).
* A member with a damaged state keeps voting and acknowledging entries, because its log is not affected.
"""
