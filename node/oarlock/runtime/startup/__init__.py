"""Reads a data directory at startup. This covers crash recovery, staged restores, and checking the data's origin.

`recover` opens the log, the snapshots and the state, and returns the `StartupState` from which `Node` creates the
driver. The pure function `choose_start` selects the state.

Recovery blocks, so it runs in a thread while the event loop responds to probes. A restore also finishes through this
code, so a crash during a restore needs no separate code path. A frozen or copied member does not run Raft, and only
reports a `LogSummary`.

Invariants:
* Everything that is recovered is durable before the member uses it. See safety rule 4 (rewrite after recovery).
* The state starts from the last checkpoint or from a snapshot. Pages that were written after the checkpoint are never
  trusted. See safety rule 21 (state file reuse).
* The recorded state file is deleted only if a verified snapshot and the log can rebuild it.
"""
