"""Detects damage to the state. See safety rule 51 (damage never spreads).

The driver's `Integrity` collects the reports of damage, and determines what the member may still serve. `Scrubber`
searches for damage in the background, and `check_before_opening` checks the file's pages after repeated crashes. The
checks themselves are in `oarlock.machine.integrity`, and `StateRepair` in `oarlock.runtime.snapshots` repairs a state.

Invariants:
* A new or received copy of the state is verified before it is published or used (see `Integrity.verify_copy`).
* A member with a damaged state keeps voting and acknowledging entries, because its log is not affected.
* A rebuilt state is compared with the state that it replaces. A difference raises an alarm that survives a restart.
"""
