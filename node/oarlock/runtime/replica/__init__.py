"""The part of a member that does no I/O: it tracks proposals, reads and reports around the Raft core."""
