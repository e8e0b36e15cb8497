"""Finds damage in a state file, and salvages the readable records of a damaged file.

`inspect` and `run_check` verify a whole file, such as a backup or a received snapshot. `Scrub` checks the records of
the live state in short steps, between which entries can be applied. `salvage_state` builds a new state offline,
from the records that `PageReader` finds. `oarlock.runtime.state` schedules a member's checks and reacts to their
results. `find_fence` locates the damaged pages that transactions must avoid.

Invariants, from safety rule 51 (damage never spreads):
* No check or salvage modifies the file that it reads.
* A file's pages are verified before LMDB opens it, because a damaged page could kill the process.
* A salvage reports every record that it leaves out.
"""
