"""Implements the part of a member that does no I/O. It tracks proposals, reads and reports around the Raft core."""
