"""Makes the state file durable without copying it. See safety rule 46 (checkpoints).

LMDB commits are not synced. Instead, a read transaction, called the pin, keeps LMDB from overwriting the pages of the
last checkpoint. `DurableState` implements the steps of a checkpoint, and `Checkpointer` runs them while the member
continues to apply entries. After a crash, the member rolls the file back to the checkpoint and replays the log.

Invariants:
* A checkpoint record is stored only after the state file is synced and the member's own log is durable up to its index.
* The previous pin is released only after the new record is stored.
* A state file is never deleted while a copy of the record may name it.
"""
