"""Replays an archive offline, to extract a backup, to list changes, or to verify it.

`open_archive` returns the `Reader` that `extract`, `list_changes` and `verify` take. A `Replay` applies chunks to a
private copy of a base, with the members' apply code and without user code. `find_time` first converts a requested time
to a log index. All functions block, and the reader runs its own event loop for the downloads.

Invariants:
* A replay produces the state after a prefix of one timeline's log, or fails. See safety rule 54 (archives).
* A replay compares every recorded state hash on its way. An extraction also compares the next one.
* An extraction for a time fails if wrong clocks make that time's position in the log uncertain.
"""
