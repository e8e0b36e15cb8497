"""Replaces the state file of a running member, while the current file keeps serving.

`Replacer.replace` is the only procedure that does so. A `StateSource` fills the new file, and adds its own checks:

    source          module              purpose
    Installation    installation.py     a snapshot from the leader, for a member that is far behind or has diverged
    Rebuild         rebuild.py          the member's own snapshot and log, or a peer's copy, for a damaged state
    LiveCopy        defragmenter.py     a compact copy of the current state

`StateRepair`, `DivergenceRepair` and `Defragmenter` decide when a replacement starts. The Raft core decides that for a
member that is far behind.

Invariants (safety rules 18, snapshot installation, 51, damage never spreads, and 52, defragmentation):
* A new state is always a new file, so it never overwrites a file that readers have open.
* The member switches only to a verified file that is not behind the current state, and that a durable checkpoint names.
* A rebuilt state is compared with the state that it replaces. A difference raises an alarm that survives a restart.
"""
