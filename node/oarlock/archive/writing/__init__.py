"""Implements the archiver, which `oarlock archive run` starts as a process that is separate from the members.

`Archiver.run` runs three tasks. `Follower` reads applied entries from any member's peer port, and passes them to the
`Spool` in chunks. A second task uploads those chunks. `Maintenance` takes bases, reads objects back and applies the
retention, without delaying the log. A restarted archiver finds its position from the names in the store. Until it can
list them, it saves the log in a `Backlog`.

Invariants:
* The status has no problem only if the current key restores the latest point, as far as the last checks can tell.
* Chunks are uploaded in order, so a killed archiver leaves no gap.
* Only a member with a quorum can make the archiver change its timeline or skip entries. See safety rule 54 (archives).
* A base is verified before it is stored, and read back before older objects are deleted.
* The archiver does not write to an archive that has a different owner. See safety rule 38 (copy isolation).
"""
