"""Reads and writes the rows of a custom state machine as bytes.

All rows are in one LMDB tree. A key starts with the prefix of its table, which is a name followed by a zero byte. The
names of Oarlock's own tables, such as those of timers and indexes, start with an exclamation mark.

Reads go through layers that implement `RowSource`. `StoredRows` reads LMDB, `Overlay` adds changes that are not applied
yet, and `RecordingRows` records the reads of a waiting command or a live query. On top of these layers, `Rows` decodes
the values for one command and buffers its writes. `RowWriter` stores the changes when their entry is applied.

Invariants:
* A command's writes stay in memory until the command has succeeded, and no decoded object outlives its command.
* A storage error fails the command even if user code catches the error. See safety rule 50 (record checks).
"""
