"""Returns the free pages of the state file to the file system. See safety rule 52 (defragmentation).

`Defragmenter` writes a compact copy, replays the log into it, and switches to it, while the old file keeps serving.
`Defragmenter.run` serves an administrator's request. `Defragmenter.tick` starts an automatic run, for which the leader
grants one member at a time a turn.

Invariants:
* The member switches only to a verified copy that has the index and the hash of the current state.
* Until the copy's checkpoint starts, any obstacle cancels the run and deletes the copy. From then on, the run is never
  canceled, because the checkpoint record may already name the copy.
"""
